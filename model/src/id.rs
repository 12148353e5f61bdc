//! Identifiers. Each is a separate type, so that a vgroup id can never be passed where a dnode id is expected.

/// Declares a newtype over an unsigned integer that prints with a short prefix and does no arithmetic.
macro_rules! id {
    ($(#[$meta:meta])* $name:ident($int:ty) as $prefix:literal) => {
        $(#[$meta])*
        #[derive(
            Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, serde::Serialize, serde::Deserialize,
        )]
        pub struct $name(pub $int);

        impl $name {
            /// Returns the identifier after this one.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(self, f)
            }
        }
    };
}

id! {
    /// The id of a dnode (server process). Assigned by the mnode group and never reused.
    DnodeId(u32) as "d"
}
id! {
    /// The id of a Raft group: a shard of one database, or the mnode group, which is [`VgroupId::MNODE`]. Assigned by
    /// the mnode group and never reused.
    VgroupId(u32) as "vg"
}
id! {
    /// The id of a database. A name can be reused after a DROP, but an id cannot.
    DatabaseId(u32) as "db"
}
id! {
    /// The id of a relation: a super table, a normal table or a plain table. Unique in the cluster and never reused.
    Suid(u32) as "st"
}
id! {
    /// The id of a series within one vnode. Sids are dense, are assigned when the entry that creates the table is
    /// applied, and are never reused.
    Sid(u32) as "s"
}
id! {
    /// The id of a column or tag, never reused within its relation. [`ColumnId::KEY`] is reserved for the timestamp or
    /// row id.
    ColumnId(u16) as "c"
}

impl VgroupId {
    /// The id of the Raft group that replicates the catalog (the mnode group).
    pub const MNODE: Self = Self(0);
}

impl Suid {
    /// The id of a relation or view that is not in the catalog yet.
    pub const NEW: Self = Self(0);
}

impl ColumnId {
    /// The id of the column that identifies a row: the timestamp of a time series, or the hidden row id of a plain
    /// table.
    pub const KEY: Self = Self(0);

    /// The id of the second column of a composite key.
    pub const SECOND_KEY: Self = Self(u16::MAX);
}
