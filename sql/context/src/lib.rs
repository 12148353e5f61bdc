//! What SQL functions and queries know about their session: settings, privileges, locks, memory and system catalogs.
//!
//! This is the lowest of the crates that use DataFusion. It neither plans nor runs queries. Start reading at
//! [`catalogs::CatalogContext`].

pub mod access;
pub mod asynchronous;
pub mod catalogs;
pub mod error;
pub mod locks;
pub mod memory;
pub mod notifier;
pub mod plain_table;
pub mod settings;
