//! Schemas, and the search path that finds unqualified names in them.
//!
//! The catalog has one namespace per database. An object `t` of the schema `s` is stored there as `s.t`, and an object
//! of `public` under its bare name. These names cannot contain dots, so the two never collide. The schema itself is a
//! plain table without rows that is stored as `s.`, which lets backups and replication carry it like any other table.

use std::borrow::Cow;
use std::ops::Bound;
use std::sync::{Arc, LazyLock};

use crate::catalog::relations::RelationGroup;
use crate::catalog::{Catalog, Database, View};
use crate::schema::Relation;
use crate::{Result, error, fail};

/// The schema that every database has. It holds all time series.
pub const PUBLIC: &str = "public";

/// The name by which a session refers to its own temporary schema.
pub const TEMPORARY_ALIAS: &str = "pg_temp";

/// Splits the stored name of a relation, view or sequence into its schema and its unqualified name.
#[must_use]
pub fn split_name(stored: &str) -> (&str, &str) {
    stored.split_once('.').unwrap_or((PUBLIC, stored))
}

/// Returns the name under which the catalog stores the object `name` of `schema`.
#[must_use]
pub fn stored_name<'a>(schema: &str, name: &'a str) -> Cow<'a, str> {
    if schema == PUBLIC { Cow::Borrowed(name) } else { Cow::Owned(format!("{schema}.{name}")) }
}

/// Returns whether `schema` holds the temporary objects of a session.
#[must_use]
pub fn is_temporary_schema(schema: &str) -> bool {
    schema.starts_with("pg_temp_")
}

impl Relation {
    /// Returns the name of the relation's schema. For the record of a schema, that is its own name.
    #[must_use]
    pub fn schema_name(&self) -> &str {
        split_name(&self.name).0
    }

    /// Returns the relation's name without its schema.
    #[must_use]
    pub fn local_name(&self) -> &str {
        split_name(&self.name).1
    }

    /// Returns whether this is the record of a schema.
    #[must_use]
    pub fn is_schema(&self) -> bool {
        self.name.ends_with('.')
    }

    /// Returns whether this is a table, rather than the record of a schema or sequence.
    #[must_use]
    pub fn is_table(&self) -> bool {
        !self.is_schema() && !self.is_sequence() && self.topic().is_none() && self.definition().is_none()
    }
}

impl Database {
    /// Returns the super, normal and plain tables of all schemas.
    pub fn tables(&self) -> impl Iterator<Item = &Arc<Relation>> {
        self.relations.values().filter(|relation| relation.is_table() && !relation.is_hidden())
    }

    /// Returns those of [`Self::tables`] that are in `group`.
    pub fn tables_of(&self, group: RelationGroup) -> impl Iterator<Item = &Arc<Relation>> {
        self.relations.group(group).filter(|relation| relation.is_table() && !relation.is_hidden())
    }

    /// Returns the views, followed by the queries of the tables that a refresh fills.
    pub fn all_views(&self) -> impl Iterator<Item = Arc<View>> {
        let materialized = self.tables_of(RelationGroup::Materialized).filter_map(|table| table.as_view());
        self.views.values().cloned().chain(materialized)
    }

    /// Returns the records of all schemas except `public`, which has none.
    pub fn schemas(&self) -> impl Iterator<Item = &Arc<Relation>> {
        self.relations.group(RelationGroup::Schemas).filter(|relation| !relation.is_hidden())
    }

    /// Returns the record of a schema other than `public`.
    #[must_use]
    pub fn schema(&self, name: &str) -> Option<&Arc<Relation>> {
        self.relations.get(&format!("{name}."))
    }

    /// Returns whether the database has this schema.
    #[must_use]
    pub fn has_schema(&self, name: &str) -> bool {
        name == PUBLIC || self.schema(name).is_some()
    }

    /// Returns the tables and standalone sequences of a schema other than `public`.
    pub fn relations_in(&self, schema: &str) -> impl Iterator<Item = &Arc<Relation>> + use<'_> {
        self.relations.range(member_range(schema)).map(|(_, relation)| relation)
    }

    /// Returns the views of a schema other than `public`.
    pub fn views_in(&self, schema: &str) -> impl Iterator<Item = &Arc<View>> + use<'_> {
        self.views.range(member_range(schema)).map(|(_, view)| view)
    }

    /// Returns whether a relation or view has this stored name.
    #[must_use]
    pub fn has_object(&self, stored: &str) -> bool {
        self.relations.contains_key(stored) || self.views.contains_key(stored)
    }
}

/// Returns the range of the stored names in `schema`. The slash is the character that follows the dot.
fn member_range(schema: &str) -> (Bound<String>, Bound<String>) {
    (Bound::Excluded(format!("{schema}.")), Bound::Excluded(format!("{schema}/")))
}

/// The schemas in which a session looks for unqualified names. The default searches only `public`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchPath {
    /// The entries of the setting `search_path`, with `$user` replaced. They need not exist.
    pub listed: Arc<[String]>,
    /// Whether the temporary schema is searched first if it is not listed.
    pub implies_temporary: bool,
    /// The name of the session's temporary schema, once it has used one.
    pub temporary: Option<Arc<str>>,
}

impl Default for SearchPath {
    fn default() -> Self {
        static LISTED: LazyLock<Arc<[String]>> = LazyLock::new(|| Arc::new([PUBLIC.to_owned()]));
        Self { listed: Arc::clone(&LISTED), implies_temporary: false, temporary: None }
    }
}

impl SearchPath {
    /// Returns the path for the stored text of views, in which unqualified names are in `public`.
    #[must_use]
    pub fn for_views(&self) -> Self {
        Self { temporary: self.temporary.clone(), ..Self::default() }
    }

    /// Replaces `pg_temp` with the name of the session's temporary schema.
    #[must_use]
    pub fn expand_alias<'a>(&'a self, schema: &'a str) -> &'a str {
        self.temporary.as_deref().filter(|_| schema == TEMPORARY_ALIAS).unwrap_or(schema)
    }

    /// Returns the schemas whose objects PostgreSQL would find without a qualifier, in order.
    pub fn visible_schemas(&self) -> impl Iterator<Item = &str> {
        let first = self
            .temporary
            .as_deref()
            .filter(|_| self.implies_temporary && !self.listed.iter().any(|name| name == TEMPORARY_ALIAS));
        let listed = self.listed.iter().filter(|schema| !self.is_foreign_temporary(schema));
        first.into_iter().chain(listed.map(|schema| self.expand_alias(schema)))
    }

    /// Returns whether `schema` is the temporary schema of another session.
    #[must_use]
    pub fn is_foreign_temporary(&self, schema: &str) -> bool {
        is_temporary_schema(schema) && self.temporary.as_deref() != Some(schema)
    }

    /// Returns the schema in which an object with an unqualified name is created.
    ///
    /// # Errors
    ///
    /// 3F000 if no schema of the path exists.
    pub fn creation_schema(&self, database: &Database) -> Result<&str> {
        let mut listed = self.listed.iter().map(String::as_str).filter(|schema| !self.is_foreign_temporary(schema));
        let first = listed.find(|schema| *schema == TEMPORARY_ALIAS || database.has_schema(schema));
        first.ok_or_else(|| error!(InvalidSchemaName, "no schema has been selected to create in"))
    }

    /// Returns the database and the schema that the qualifier of a name refers to. In `x.t`, `x` is a schema of the
    /// database `current` if there is one, and otherwise a database. An empty qualifier has no schema.
    ///
    /// # Errors
    ///
    /// 42601 if the qualifier is too long, and 0A000 for the temporary schema of another session.
    pub fn split_qualifier<'a>(
        &'a self,
        catalog: &Catalog,
        current: &'a str,
        qualifier: &'a [String],
    ) -> Result<(&'a str, Option<&'a str>)> {
        let is_schema = |name: &str| {
            [PUBLIC, TEMPORARY_ALIAS].contains(&name)
                || catalog.database(current).is_some_and(|database| database.has_schema(name))
        };
        let (database, schema) = match qualifier {
            [] => return Ok((current, None)),
            [schema] if is_schema(schema) => (current, schema.as_str()),
            [database] => (database.as_str(), PUBLIC),
            [database, schema] => (database.as_str(), schema.as_str()),
            _ => fail!(SyntaxError, "improper qualified name (too many dotted names): {}", qualifier.join(".")),
        };
        if self.is_foreign_temporary(schema) {
            fail!(FeatureNotSupported, "cannot access temporary tables of other sessions");
        }
        Ok((database, Some(self.expand_alias(schema))))
    }

    /// Calls `look_up` with each stored name that `name` may refer to, and returns the first result.
    pub fn find<T>(&self, schema: Option<&str>, name: &str, mut look_up: impl FnMut(&str) -> Option<T>) -> Option<T> {
        match schema {
            _ if name.is_empty() || name.contains('.') => None,
            Some(schema) => look_up(&stored_name(schema, name)),
            None => self.visible_schemas().find_map(|schema| look_up(&stored_name(schema, name))),
        }
    }

    /// Returns whether a name can refer to a child table. These are in `public`, and the catalog does not list them.
    #[must_use]
    pub fn may_be_child(&self, schema: Option<&str>) -> bool {
        let is_public = |schema: &str| schema == PUBLIC;
        schema.map_or_else(|| self.visible_schemas().any(is_public), is_public)
    }
}
