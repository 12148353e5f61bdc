//! Resolves the table names in a query, at any depth.
//!
//! This is the only asynchronous part of planning, because child tables are looked up in the vgroups that own their
//! names. An unknown name causes one [`DataPlane::refresh`] and a second attempt. If it is still unknown, lowering
//! reports 42P01, because only lowering knows which names are CTEs.
//!
//! Start reading at [`resolve`].

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use model::catalog::{Catalog, Database, View};
use model::schema::{ChildTable, Relation, Table};
use model::{DataPlane, DatabaseId, Result};
use sqlparser::ast::{ObjectName, Query};

use super::PlanContext;
use super::extent::{Collected, Counts, Extent, collect};
use syntax::build::parts_of;

/// The object that a table name refers to.
#[derive(Clone, Debug)]
pub enum Resolved {
    /// A super, normal or plain table.
    Relation(Arc<Database>, Arc<Relation>),
    /// A child table.
    Child(Arc<Database>, Box<ChildTable>),
    /// A view with its parsed query.
    View(Arc<Database>, Arc<View>, Box<Query>),
    /// A system table, by schema and name.
    System(String, String),
}

/// A table name as written: the database that is current at that point, and the parts of the name. Inside a view, the
/// view's own database is current.
pub(crate) type Written = (String, Vec<String>);

/// The resolved table names of a statement.
#[derive(Debug)]
pub struct Names {
    /// The catalog version in which the names were resolved.
    pub catalog: Arc<Catalog>,
    found: HashMap<Written, Resolved>,
    /// The lookups that were sent to vgroups.
    pub(crate) lookups: Vec<Lookup>,
    /// The size of the query with its views expanded.
    pub(crate) extent: Extent,
    /// The columns of views, if the statement reads a system catalog that lists them.
    pub(crate) views: Arc<crate::catalogs::ViewColumns>,
}

/// Names that were looked up in vgroups, with the results. These can change without a new catalog version, so a cached
/// plan must check them again.
#[derive(Clone, Debug)]
pub(crate) struct Lookup {
    database: DatabaseId,
    names: Vec<String>,
    found: Vec<Option<Table>>,
}

impl Lookup {
    /// Repeats the lookup and returns whether the names still resolve to the same tables.
    ///
    /// # Errors
    ///
    /// Fails as [`DataPlane::lookup`] does.
    pub(crate) async fn holds(&self, plane: &dyn DataPlane) -> Result<bool> {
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

impl Names {
    /// Returns the precision of the tables, if they all have the same one.
    pub(crate) fn common_precision(&self) -> Option<model::Precision> {
        let mut precisions = self.found.values().filter_map(|found| match found {
            Resolved::Relation(database, _) | Resolved::Child(database, _) => Some(database.options.precision),
            Resolved::View(..) | Resolved::System(..) => None,
        });
        precisions.next().filter(|first| precisions.all(|other| other == *first))
    }

    /// Returns the object that the name `parts` refers to when `database` is the current database.
    #[must_use]
    pub fn get(&self, database: &str, parts: &[String]) -> Option<&Resolved> {
        self.found.get(&(database.to_owned(), parts.to_vec()))
    }

    /// Returns whether the statement reads a system table that lists the columns of views.
    pub(crate) fn lists_columns(&self) -> bool {
        self.found.values().any(|found| match found {
            Resolved::System(schema, name) => {
                matches!((schema.as_str(), name.as_str()), ("pg_catalog", "pg_class" | "pg_attribute") | (_, "columns"))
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
pub async fn resolve(plane: &dyn DataPlane, query: &Query, context: &PlanContext) -> Result<Names> {
    let first = attempt(plane, query, context, Arc::clone(&context.catalog)).await?;
    if first.1.is_empty() {
        return Ok(first.0);
    }
    let refreshed = plane.refresh().await?;
    Ok(attempt(plane, query, context, refreshed).await?.0)
}

/// Resolves a single table name. Returns `None` for views, system tables and unknown names, without refreshing the
/// catalog.
///
/// # Errors
///
/// Fails as [`DataPlane::lookup`] does.
pub(crate) async fn table_of(
    plane: &dyn DataPlane,
    name: &ObjectName,
    context: &PlanContext,
) -> Result<Option<(Arc<Database>, Table)>> {
    match known(&context.catalog, &context.database, &parts_of(name), &context.search_path) {
        Known::Is(Resolved::Relation(database, relation)) => Ok(Some((database, Table::Relation(relation)))),
        Known::MayBeChild(owner, name) => {
            let Some(database) = context.catalog.database(&owner).cloned() else { return Ok(None) };
            let found = context.asked(plane).lookup(database.id, &[name]).await?.pop().flatten();
            Ok(found.map(|table| (database, table)))
        }
        _ => Ok(None),
    }
}

/// Resolves the names against one catalog version. Also returns the names that are neither tables nor CTEs.
async fn attempt(
    plane: &dyn DataPlane,
    query: &Query,
    context: &PlanContext,
    catalog: Arc<Catalog>,
) -> Result<(Names, BTreeSet<Written>)> {
    let mut names =
        Names { catalog, found: HashMap::new(), lookups: Vec::new(), extent: Extent::default(), views: Arc::default() };
    let mut missing = BTreeSet::new();
    let root = collect(query);
    let mut views: HashMap<Written, (String, Counts)> = HashMap::new();
    let counts = root.counts.clone();
    let mut open = vec![(context.database.clone(), root)];
    while let Some((database, collected)) = open.pop() {
        let mut unknown: HashMap<String, Vec<(Written, String)>> = HashMap::new();
        for parts in &collected.tables {
            let written = (database.clone(), parts.clone());
            if names.found.contains_key(&written) {
                continue;
            }
            match known(&names.catalog, &database, parts, &context.search_path) {
                Known::IsView(owner, view) => {
                    let parsed = parse_view(&view)?;
                    let collected = collect(&parsed);
                    views.insert(written.clone(), (owner.name.clone(), collected.counts.clone()));
                    open.push((owner.name.clone(), collected));
                    names.found.insert(written, Resolved::View(owner, view, Box::new(parsed)));
                }
                Known::Is(resolved) => {
                    names.found.insert(written, resolved);
                }
                Known::MayBeChild(owner, name) => unknown.entry(owner).or_default().push((written, name)),
                Known::Nothing => {
                    missing.insert(written);
                }
            }
        }
        for (owner, asked) in unknown {
            children(context.asked(plane), &owner, asked, &collected, &mut names, &mut missing).await?;
        }
    }
    names.extent = Extent::of(&context.database, &counts, &views)?;
    Ok((names, missing))
}

async fn children(
    plane: &dyn DataPlane,
    owner: &str,
    asked: Vec<(Written, String)>,
    collected: &Collected,
    names: &mut Names,
    missing: &mut BTreeSet<Written>,
) -> Result<()> {
    let Some(database) = names.catalog.database(owner).cloned() else { return Ok(()) };
    // A name that is used for a CTE somewhere most likely refers only to that CTE, so skip the lookup.
    let (ctes, asked): (Vec<_>, Vec<_>) =
        asked.into_iter().partition(|((_, parts), name)| parts.len() == 1 && collected.ctes.contains(name));
    drop(ctes);
    if asked.is_empty() {
        return Ok(());
    }
    let wanted: Vec<String> = asked.iter().map(|(_, name)| name.clone()).collect();
    let tables = plane.lookup(database.id, &wanted).await?;
    names.lookups.push(Lookup { database: database.id, names: wanted, found: tables.clone() });
    for ((written, _), table) in asked.into_iter().zip(tables) {
        let resolved = match table {
            Some(Table::Relation(relation)) => Resolved::Relation(Arc::clone(&database), relation),
            Some(Table::Child(child)) => Resolved::Child(Arc::clone(&database), Box::new(child)),
            None => {
                missing.insert(written);
                continue;
            }
        };
        names.found.insert(written, resolved);
    }
    Ok(())
}

/// The result of looking up a table name in the catalog alone, without asking a vgroup.
enum Known {
    Is(Resolved),
    IsView(Arc<Database>, Arc<View>),
    MayBeChild(String, String),
    Nothing,
}

const SYSTEM_SCHEMAS: [&str; 3] = ["pg_catalog", "information_schema", "performance_schema"];

/// Looks up a table name in the catalog alone. Child tables are not listed there.
fn known(catalog: &Catalog, current: &str, parts: &[String], search_path: &[String]) -> Known {
    let system = |schema: &str, name: &str| {
        crate::tables::system::exists(schema, name)
            .then(|| Known::Is(Resolved::System(schema.to_owned(), name.to_owned())))
    };
    let is_system = |schema: &String| SYSTEM_SCHEMAS.contains(&schema.as_str());
    match parts {
        [name] => match table(catalog, current, name) {
            found @ (Known::Is(_) | Known::IsView(..)) => found,
            other => {
                let path = search_path.iter().filter(|schema| is_system(schema)).map(String::as_str);
                let mut schemas = ["pg_catalog", current].into_iter().chain(path);
                schemas.find_map(|schema| system(schema, name)).unwrap_or(other)
            }
        },
        [schema, name] if is_system(schema) => system(schema, name).unwrap_or(Known::Nothing),
        [schema, name] if schema == "public" && !catalog.databases.contains_key("public") => {
            table(catalog, current, name)
        }
        [schema, name] if schema == "public" => match table(catalog, current, name) {
            found @ (Known::Is(_) | Known::IsView(..)) => found,
            _ => table(catalog, "public", name),
        },
        [database, name] => table(catalog, database, name),
        [_, schema, name] if is_system(schema) => system(schema, name).unwrap_or(Known::Nothing),
        [database, schema, name] if schema == "public" => table(catalog, database, name),
        _ => Known::Nothing,
    }
}

fn table(catalog: &Catalog, database: &str, name: &str) -> Known {
    let Some(database) = catalog.database(database) else { return Known::Nothing };
    if let Some(relation) = database.relations.get(name) {
        return Known::Is(Resolved::Relation(Arc::clone(database), Arc::clone(relation)));
    }
    if let Some(view) = database.views.get(name) {
        return Known::IsView(Arc::clone(database), Arc::clone(view));
    }
    Known::MayBeChild(database.name.clone(), name.to_owned())
}

/// Parses the stored SQL text of a view.
pub(crate) fn parse_view(view: &View) -> Result<Query> {
    let mut parsed = syntax::message::parse(&view.query, &syntax::statement::ParserOptions::default())?;
    match parsed.pop().map(|parsed| parsed.statement) {
        Some(syntax::statement::Statement::Query(query)) if parsed.is_empty() => Ok(*query),
        _ => model::fail!(InternalError, "definition of view {} is not a query", view.name),
    }
}
