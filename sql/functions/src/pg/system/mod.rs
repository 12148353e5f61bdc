//! Functions that read or change the state of the session, the catalog or the server.

pub(crate) mod acl;
pub(crate) mod advisory;
pub(crate) mod info;
pub(crate) mod notify;
pub(crate) mod objects;
pub(crate) mod privileges;
pub mod sequences;
pub(crate) mod sleep;
pub(crate) mod statistics_reset;
pub(crate) mod system_values;
