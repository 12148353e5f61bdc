//! Resolves the table names in a query, at any depth.
//!
//! This is the only asynchronous part of planning, because child tables are looked up in the vgroups that own their
//! names. An unknown name causes one [`DataPlane::refresh`] and a second attempt. If it is still unknown, lowering
//! reports 42P01, because only lowering knows which names are CTEs.
//!
//! Start reading at [`resolve`].

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};

use model::catalog::{Catalog, Database, View};
use model::quote::quote_standard_literal;
use model::schema::namespace::{PUBLIC, SearchPath, split_name};
use model::schema::sequence::Sequence;
use model::schema::{ChildTable, Relation, Table};
use model::{DataPlane, DatabaseId, Result};
use sqlparser::ast::Query;

use super::PlanContext;
use super::context::TablePrecision;
use super::query_size::{QuerySize, ReferenceCounts, TableReferences, collect_references};
use super::used_definitions::UsedDefinitions;
use crate::tables::real_time;
use sql_context::catalogs::names::quote_ident;
use sql_context::catalogs::namespaces::qualified_name;
use sql_context::catalogs::{hypertables, is_system_schema};

/// The object that a table name refers to.
#[derive(Clone, Debug)]
pub enum ResolvedTable {
    /// A super, normal or plain table.
    Relation(Arc<Database>, Arc<Relation>),
    /// A child table.
    Child(Arc<Database>, Box<ChildTable>),
    /// A view with its parsed query.
    View(Arc<Database>, Arc<View>, Box<Query>),
    /// A system table, by schema and name.
    System(String, String),
}

impl ResolvedTable {
    /// Returns the names of the object's database and schema. The database of a system table is empty.
    pub fn location(&self) -> (String, String) {
        let (database, stored) = match self {
            Self::Relation(database, relation) => (database, relation.name.as_str()),
            Self::Child(database, child) => (database, child.parent.name.as_str()),
            Self::View(database, view, _) => (database, view.name.as_str()),
            Self::System(schema, _) => return (String::new(), schema.clone()),
        };
        (database.name.clone(), split_name(stored).0.to_owned())
    }
}

/// The scope of the names in the statement itself, which are resolved with the session's database and search path.
pub const SESSION_SCOPE: &str = "";

/// A table name with the context needed to resolve it: `(scope, dot-separated parts of the name)`. Inside a view's
/// definition, the scope is the name of the view's database. Elsewhere it is [`SESSION_SCOPE`].
pub(crate) type ScopedName = (String, Vec<String>);

/// The resolved table names of a statement.
#[derive(Debug)]
pub struct ResolvedNames {
    /// The catalog version in which the names were resolved.
    pub catalog: Arc<Catalog>,
    tables: HashMap<ScopedName, ResolvedTable>,
    /// The child table names that were looked up in vgroups, with the results. A cached plan repeats these lookups
    /// before it is reused.
    pub(crate) lookups: Vec<TableLookup>,
    /// The size of the query with its views expanded.
    pub(crate) size: QuerySize,
    /// The columns of views, if the statement reads a system catalog that lists them.
    pub(crate) views: Arc<sql_context::catalogs::ViewColumns>,
    definitions: OnceLock<Arc<UsedDefinitions>>,
}

/// Names that were looked up in vgroups, with the results. These can change without a new catalog version, so a cached
/// plan must check them again.
#[derive(Clone, Debug)]
pub(crate) struct TableLookup {
    database: DatabaseId,
    names: Vec<String>,
    found: Vec<Option<Table>>,
}

impl TableLookup {
    /// Repeats the lookup and returns whether the names still resolve to the same tables.
    ///
    /// # Errors
    ///
    /// Fails as [`DataPlane::lookup`] does.
    pub(crate) async fn revalidate(&self, plane: &dyn DataPlane) -> Result<bool> {
        let found = plane.lookup(self.database, &self.names).await?;
        let same = |(old, new): (&Option<Table>, &Option<Table>)| match (old, new) {
            (Some(Table::Relation(old)), Some(Table::Relation(new))) => old == new,
            (Some(Table::Child(old)), Some(Table::Child(new))) => {
                old.uid == new.uid && old.vgroup == new.vgroup && old.tags == new.tags && old.parent == new.parent
            }
            (None, None) => true,
            _ => false,
        };
        Ok(found.len() == self.found.len() && self.found.iter().zip(&found).all(same))
    }
}

impl ResolvedNames {
    /// Returns each part of the names in the statement, and the names of the tables and views that they stand for.
    pub(crate) fn list_name_parts(&self) -> std::collections::BTreeSet<String> {
        let found = self.tables.values().map(|table| match table {
            ResolvedTable::Relation(_, relation) => &relation.name,
            ResolvedTable::Child(_, child) => &child.parent.name,
            ResolvedTable::View(_, view, _) => &view.name,
            ResolvedTable::System(_, name) => name,
        });
        let written = self.tables.keys().flat_map(|(_, parts)| parts).cloned();
        found.map(|name| model::schema::namespace::split_name(name).1.to_owned()).chain(written).collect()
    }

    /// Returns the definitions that must still hold when the statement's scans start.
    pub(crate) fn used_definitions(&self, context: &PlanContext) -> &Arc<UsedDefinitions> {
        self.definitions.get_or_init(|| Arc::new(UsedDefinitions::from_tables(self.tables.values(), context)))
    }

    /// Returns the timestamp precision of the statement's tables.
    pub(crate) fn table_precision(&self) -> TablePrecision {
        let precisions = self.tables.values().filter_map(|found| match found {
            ResolvedTable::Relation(database, relation) => {
                Some(TablePrecision::new(relation, database.options.precision))
            }
            ResolvedTable::Child(database, child) => {
                Some(TablePrecision::new(&child.parent, database.options.precision))
            }
            ResolvedTable::View(..) | ResolvedTable::System(..) => None,
        });
        precisions.reduce(TablePrecision::merge).unwrap_or_default()
    }

    /// Returns the object that the name `parts` refers to in a scope; see [`ScopedName`].
    #[must_use]
    pub fn get(&self, scope: &str, parts: &[String]) -> Option<&ResolvedTable> {
        self.tables.get(&(scope.to_owned(), parts.to_vec()))
    }

    /// Returns the plain tables that the statement reads, also through views.
    pub fn plain_tables(&self) -> impl Iterator<Item = sql_context::plain_table::PlainTable> {
        self.tables.values().filter_map(|found| match found {
            ResolvedTable::Relation(database, relation) => {
                sql_context::plain_table::PlainTable::new(database, relation)
            }
            _ => None,
        })
    }

    /// Returns the views that the statement itself names, each with that name.
    pub(crate) fn list_named_views(&self) -> impl Iterator<Item = (&[String], model::Suid)> {
        self.tables.iter().filter_map(|((scope, name), found)| match found {
            ResolvedTable::View(_, view, _) if scope == SESSION_SCOPE => Some((&name[..], view.suid)),
            _ => None,
        })
    }

    /// Returns the name of a time series that the statement reads, also through a view.
    #[must_use]
    pub fn find_time_series(&self) -> Option<&str> {
        self.tables.values().find_map(|found| match found {
            ResolvedTable::Relation(_, relation) if relation.is_time_series() => Some(relation.name.as_str()),
            ResolvedTable::Child(_, child) => Some(child.name.as_str()),
            _ => None,
        })
    }

    /// Returns whether the statement itself names the relation `suid` or one of its child tables.
    pub(crate) fn names_relation(&self, suid: model::Suid) -> bool {
        self.tables.iter().filter(|((scope, _), _)| scope == SESSION_SCOPE).any(|(_, found)| match found {
            ResolvedTable::Relation(_, relation) => relation.suid == suid,
            ResolvedTable::Child(_, child) => child.parent.suid == suid,
            ResolvedTable::View(_, view, _) => view.suid == suid,
            ResolvedTable::System(..) => false,
        })
    }

    /// Returns whether the statement itself reads or changes an [old](model::catalog::conversion) table with a
    /// `char(n)` column. Its clients have always read those values without padding.
    pub(crate) fn names_old_char_table(&self, context: &PlanContext) -> bool {
        let is_old_char_table = |table: &model::schema::Relation| {
            table.columns.iter().any(|column| matches!(column.data_type, model::DataType::Char(_)))
                && self
                    .catalog
                    .relation(table.suid)
                    .is_some_and(|(database, _)| self.catalog.is_old_relation(database.id, table))
        };
        let mut changed = context.changed_rows.iter().filter_map(|rows| rows.target.as_ref());
        changed.any(|(_, table)| is_old_char_table(table))
            || self
                .plain_tables()
                .any(|table| is_old_char_table(&table.relation) && self.names_relation(table.relation.suid))
    }

    /// Returns whether the statement reads a system table that lists the columns of views.
    pub(crate) fn lists_columns(&self) -> bool {
        self.tables.values().any(|found| match found {
            ResolvedTable::System(schema, name) => {
                matches!(
                    (schema.as_str(), name.as_str()),
                    ("pg_catalog", "pg_class" | "pg_attribute")
                        | (_, "columns" | "column_privileges" | "role_column_grants")
                )
            }
            _ => false,
        })
    }
}

/// Resolves every table name in `query` and in the views that it reads.
///
/// # Errors
///
/// Fails as [`DataPlane::lookup`] and [`DataPlane::refresh`] do, or if the text of a view is invalid.
pub async fn resolve(plane: &dyn DataPlane, query: &Query, context: &PlanContext) -> Result<ResolvedNames> {
    let first = try_resolve(plane, query, context, Arc::clone(&context.catalog)).await?;
    if first.1.is_empty() {
        return Ok(first.0);
    }
    let refreshed = context.catalog_plane(plane).refresh().await?;
    Ok(try_resolve(plane, query, context, refreshed).await?.0)
}

/// Resolves the names against one catalog version. Also returns the names that are neither tables nor CTEs.
async fn try_resolve(
    plane: &dyn DataPlane,
    query: &Query,
    context: &PlanContext,
    catalog: Arc<Catalog>,
) -> Result<(ResolvedNames, BTreeSet<ScopedName>)> {
    let mut names = ResolvedNames {
        catalog,
        tables: HashMap::new(),
        lookups: Vec::new(),
        size: QuerySize::default(),
        views: Arc::default(),
        definitions: OnceLock::new(),
    };
    let mut missing = BTreeSet::new();
    let mut root = collect_references(query);
    root.tables.retain(|parts| context.find_step_result(parts).is_none());
    let mut views: HashMap<ScopedName, (String, ReferenceCounts)> = HashMap::new();
    let root_counts = root.counts.clone();

    // The query of each view that is found joins the list, and is resolved in the view's own database.
    let mut pending = vec![(SESSION_SCOPE.to_owned(), root)];
    let view_path = context.search_path.for_views();
    while let Some((scope, collected)) = pending.pop() {
        // The scope of a view is the name of its database.
        let (database, path) =
            if scope == SESSION_SCOPE { (&context.database, &context.search_path) } else { (&scope, &view_path) };

        // Look up each name in the catalog. The catalog does not list child tables, so the names that may refer to them
        // are collected by database.
        let mut possible_children: HashMap<String, Vec<(ScopedName, String)>> = HashMap::new();
        for parts in &collected.tables {
            let written = (scope.clone(), parts.clone());
            if names.tables.contains_key(&written) || context.find_changed_rows(parts).is_some() {
                continue;
            }
            let mut add_view = |owner: Arc<Database>, view: Arc<View>, parsed: Query| {
                let collected = collect_references(&parsed);
                views.insert(written.clone(), (owner.name.clone(), collected.counts.clone()));
                pending.push((owner.name.clone(), collected));
                names.tables.insert(written.clone(), ResolvedTable::View(owner, view, Box::new(parsed)));
            };
            match lookup_in_catalog(&names.catalog, database, parts, path)? {
                CatalogMatch::View(owner, view) => add_view(owner, Arc::clone(&view), parse_view(&view)?),
                CatalogMatch::Table(ResolvedTable::Relation(owner, table))
                    if let Some((view, parsed)) =
                        real_time::build_view(&owner, &table, &parts[parts.len() - 1], context)? =>
                {
                    add_view(owner, view, parsed)
                }
                CatalogMatch::Table(resolved) => {
                    names.tables.insert(written, resolved);
                }
                CatalogMatch::MayBeChild(owner, name) => {
                    possible_children.entry(owner).or_default().push((written, name))
                }
                CatalogMatch::NotFound if parts.len() == 1 && collected.ctes.contains(&parts[0]) => {}
                CatalogMatch::NotFound => {
                    missing.insert(written);
                }
            }
        }

        // Only the vgroups know whether these child tables exist.
        for (owner, references) in possible_children {
            resolve_child_tables(context.lookup_plane(plane), &owner, references, &collected, &mut names, &mut missing)
                .await?;
        }
    }

    names.size = QuerySize::measure(SESSION_SCOPE, &root_counts, &views)?;
    Ok((names, missing))
}

/// Looks up `references` in the vgroups of the database `owner`, and adds each to `names` or to `missing`.
async fn resolve_child_tables(
    plane: &dyn DataPlane,
    owner: &str,
    references: Vec<(ScopedName, String)>,
    collected: &TableReferences,
    names: &mut ResolvedNames,
    missing: &mut BTreeSet<ScopedName>,
) -> Result<()> {
    let Some(database) = names.catalog.database(owner).cloned() else { return Ok(()) };
    // A name that is used for a CTE somewhere most likely refers only to that CTE, so skip the lookup.
    let (ctes, references): (Vec<_>, Vec<_>) =
        references.into_iter().partition(|((_, parts), name)| parts.len() == 1 && collected.ctes.contains(name));
    drop(ctes);
    if references.is_empty() {
        return Ok(());
    }

    let table_names: Vec<String> = references.iter().map(|(_, name)| name.clone()).collect();
    let tables = plane.lookup(database.id, &table_names).await?;
    names.lookups.push(TableLookup { database: database.id, names: table_names, found: tables.clone() });
    for ((written, _), table) in references.into_iter().zip(tables) {
        let resolved = match table {
            Some(Table::Relation(relation)) => ResolvedTable::Relation(Arc::clone(&database), relation),
            Some(Table::Child(child)) => ResolvedTable::Child(Arc::clone(&database), Box::new(child)),
            None => {
                missing.insert(written);
                continue;
            }
        };
        names.tables.insert(written, resolved);
    }
    Ok(())
}

/// The result of looking up a table name in the catalog alone, without asking a vgroup.
pub enum CatalogMatch {
    /// A table that the catalog defines.
    Table(ResolvedTable),
    /// A view, with its database.
    View(Arc<Database>, Arc<View>),
    /// The database and the name under which a vgroup may have a child table.
    MayBeChild(String, String),
    /// A name that cannot belong to a child table either.
    NotFound,
}

/// Looks up a table name in the catalog alone. Child tables are not listed there.
pub fn lookup_in_catalog(
    catalog: &Catalog,
    current: &str,
    parts: &[String],
    path: &SearchPath,
) -> Result<CatalogMatch> {
    let Some((name, qualifier)) = parts.split_last().filter(|_| parts.len() <= 3) else {
        return Ok(CatalogMatch::NotFound);
    };
    let system = |schema: &str| {
        (is_system_schema(schema) && crate::tables::system::exists(schema, name))
            .then(|| CatalogMatch::Table(ResolvedTable::System(schema.to_owned(), name.to_owned())))
    };
    if let Some(schema) = qualifier.last().filter(|schema| is_system_schema(schema)) {
        return Ok(system(schema).unwrap_or(CatalogMatch::NotFound));
    }
    let (database, schema) = path.split_qualifier(catalog, current, qualifier)?;
    let look_in = |database: &str| {
        let Some(database) = catalog.database(database) else { return CatalogMatch::NotFound };
        match path.find(schema, name, |stored| lookup_in_database(database, stored)) {
            Some(found) => found,
            None if path.may_be_child(schema) => CatalogMatch::MayBeChild(database.name.clone(), name.clone()),
            None => CatalogMatch::NotFound,
        }
    };
    Ok(match look_in(database) {
        found @ (CatalogMatch::Table(_) | CatalogMatch::View(..)) => found,
        other if qualifier.is_empty() => {
            ["pg_catalog", current].into_iter().chain(path.visible_schemas()).find_map(system).unwrap_or(other)
        }
        _ if qualifier == [PUBLIC] && catalog.databases.contains_key(PUBLIC) => look_in(PUBLIC),
        _ if qualifier == [hypertables::SCHEMA] && crate::tables::system::exists(hypertables::SCHEMA, name) => {
            CatalogMatch::Table(ResolvedTable::System(hypertables::SCHEMA.to_owned(), name.clone()))
        }
        other => other,
    })
}

fn lookup_in_database(database: &Arc<Database>, stored: &str) -> Option<CatalogMatch> {
    if let Some(relation) = database
        .relations
        .get(stored)
        .or_else(|| real_time::find_stored(database, stored))
        .filter(|relation| relation.is_table())
    {
        return Some(CatalogMatch::Table(ResolvedTable::Relation(Arc::clone(database), Arc::clone(relation))));
    }
    let view =
        database.views.get(stored).cloned().or_else(|| Some(sequence_view(database, database.sequence(stored)?)));
    view.map(|view| CatalogMatch::View(Arc::clone(database), view))
}

/// Returns a view of the single row that a query reads from a sequence.
fn sequence_view(database: &Database, sequence: &Sequence) -> Arc<View> {
    let name = quote_standard_literal(&format!("{}.{}", quote_ident(&database.name), qualified_name(&sequence.name)));
    let query = format!(
        "SELECT pg_sequence_value({name}) AS last_value, 0::bigint AS log_cnt, \
         pg_sequence_last_value({name}) IS NOT NULL AS is_called"
    );
    Arc::new(View { suid: sequence.relation.suid, name: sequence.name.clone(), query, created_ms: 0 })
}

/// Parses the stored SQL text of a view.
pub fn parse_view(view: &View) -> Result<Query> {
    let mut parsed = syntax::message::parse(&view.query, &syntax::statement::ParserOptions::default())?;
    match parsed.pop().map(|parsed| parsed.statement) {
        Some(syntax::statement::Statement::Query(query)) if parsed.is_empty() => Ok(*query),
        _ => model::fail!(InternalError, "definition of view {} is not a query", view.name),
    }
}
