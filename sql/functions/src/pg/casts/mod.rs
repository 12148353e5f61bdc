//! Casts that Arrow lacks, or whose results differ from PostgreSQL's.

pub(crate) mod convert;
pub mod enums;
pub(crate) mod text;
pub(crate) mod text_casts;
pub mod type_label;
