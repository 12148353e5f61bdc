//! The serialized form of a [`Relation`].
//!
//! A stored struct cannot get new fields, so properties travel in a fourth variant of `kind`. A relation without
//! properties has the same bytes as in earlier releases. One with properties fails to decode there, instead of losing
//! its constraints.

use std::borrow::Cow;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::property::Property;
use super::{Column, Relation, RelationKind};
use crate::id::{ColumnId, Suid};

#[derive(Serialize, Deserialize)]
enum StoredKind<'a> {
    Super,
    Normal,
    Plain,
    WithProperties(RelationKind, Cow<'a, [Property]>),
}

#[derive(Serialize, Deserialize)]
struct StoredRelation<'a> {
    suid: Suid,
    name: Cow<'a, str>,
    kind: StoredKind<'a>,
    version: u32,
    columns: Cow<'a, [Column]>,
    tags: Cow<'a, [Column]>,
    next_column: ColumnId,
    primary_key: Cow<'a, [ColumnId]>,
    comment: Option<Cow<'a, str>>,
    created_ms: i64,
    altered_ms: i64,
}

impl Serialize for Relation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let kind = match self.kind {
            kind if !self.properties.is_empty() => StoredKind::WithProperties(kind, Cow::from(&self.properties)),
            RelationKind::Super => StoredKind::Super,
            RelationKind::Normal => StoredKind::Normal,
            RelationKind::Plain => StoredKind::Plain,
        };
        let stored = StoredRelation {
            suid: self.suid,
            name: Cow::from(&self.name),
            kind,
            version: self.version,
            columns: Cow::from(&self.columns),
            tags: Cow::from(&self.tags),
            next_column: self.next_column,
            primary_key: Cow::from(&self.primary_key),
            comment: self.comment.as_ref().map(Cow::from),
            created_ms: self.created_ms,
            altered_ms: self.altered_ms,
        };
        stored.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Relation {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let stored = StoredRelation::deserialize(deserializer)?;
        let (kind, properties) = match stored.kind {
            StoredKind::Super => (RelationKind::Super, Vec::new()),
            StoredKind::Normal => (RelationKind::Normal, Vec::new()),
            StoredKind::Plain => (RelationKind::Plain, Vec::new()),
            StoredKind::WithProperties(kind, properties) => (kind, properties.into_owned()),
        };
        Ok(Self {
            suid: stored.suid,
            name: stored.name.into_owned(),
            kind,
            version: stored.version,
            columns: stored.columns.into_owned(),
            tags: stored.tags.into_owned(),
            next_column: stored.next_column,
            primary_key: stored.primary_key.into_owned(),
            comment: stored.comment.map(Cow::into_owned),
            created_ms: stored.created_ms,
            altered_ms: stored.altered_ms,
            properties,
        })
    }
}
