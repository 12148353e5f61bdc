//! What SQL functions and queries know about their session: settings, privileges, locks, memory and system catalogs.
//!
//! This is the lowest of the crates that use DataFusion. It neither plans nor runs queries. Start reading at
//! [`catalogs::CatalogContext`].

pub(crate) mod access;
mod asynchronous;
pub mod catalogs;
pub mod error;
pub(crate) mod locks;
pub mod memory;
pub mod notifier;
pub mod settings;
