//! The types that all crates of Marigraph share: ids, time, data types, schemas, rows, commands, errors, and the
//! [`DataPlane`] interface.
//!
//! Every crate depends on this one, so nothing here does I/O, reads a clock or starts a task. Start reading at
//! [`DataPlane`]: the `sql` crate calls it, and the `cluster` crate implements it.

pub mod access;
pub mod aggregate;
pub mod alert;
pub mod cardinality;
pub mod catalog;
pub mod chunk;
pub mod cold;
pub mod command;
pub mod connection;
pub mod error;
pub mod fast_hash;
pub mod feature_level;
pub mod float_sum;
pub mod hash;
pub mod id;
pub mod lock;
pub mod multiset;
pub mod notification;
pub mod options;
pub mod plane;
pub mod policy;
pub mod quote;
pub mod recovery;
pub mod redundancy;
pub mod removed_settings;
pub mod replication;
pub mod scan;
pub mod schema;
pub mod second_key;
pub mod shard;
pub mod shared_map;
pub mod snapshot;
pub mod statements;
pub mod stream;
pub mod time;
pub mod types;
pub mod watch;
pub mod write;

pub use alert::AlertKind;
pub use catalog::Catalog;
pub use error::sqlstate::SqlState;
pub use error::{Cause, Error, Result};
pub use id::{ColumnId, DatabaseId, DnodeId, Sid, Suid, VgroupId};
pub use plane::DataPlane;
pub use time::{Precision, TimeRange};
pub use types::{DataType, Value};

/// A table name on the write path. Every row of a batch may name a different table, so names of up to 23 bytes are
/// stored without an allocation.
pub type Name = smol_str::SmolStr;
