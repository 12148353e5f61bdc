//! Replaces asyncpg's type introspection query with an equivalent that can be planned.
//!
//! asyncpg's query follows each type to its component types, using a recursive query inside a scalar subquery. In
//! Marigraph only arrays and ranges have a component type, so a single step is enough. The driver knows the types of
//! the bounds of ranges, so they need no rows.

use sqlparser::ast::Query;

/// The name of the recursive CTE by which asyncpg's query is recognized.
const CTE_NAME: &str = "typeinfo_tree";

/// The SQL that runs in place of the asyncpg driver's type introspection query. It returns the same columns and types.
const REPLACEMENT: &str = "
    SELECT t.oid, n.nspname AS ns, t.typname AS name, t.typtype AS kind, CAST(NULL AS oid) AS basetype,
        t.typelem AS elemtype, e.typdelim AS elemdelim, r.rngsubtype AS range_subtype,
        none.proallargtypes AS attrtypoids, none.proargnames AS attrnames, CAST(t.step AS int) AS depth,
        CAST(NULL AS text) AS basetype_name, t.typelem::regtype::text AS elemtype_name,
        r.rngsubtype::regtype::text AS range_subtype_name
    FROM (
        SELECT oid, typname, typtype, typelem, typnamespace, typlen, 0 AS step
        FROM pg_catalog.pg_type WHERE oid = any($1::oid[])
        UNION ALL
        SELECT e.oid, e.typname, e.typtype, e.typelem, e.typnamespace, e.typlen, 1 AS step
        FROM pg_catalog.pg_type e JOIN pg_catalog.pg_type a ON a.typelem = e.oid AND a.typlen = -1
        WHERE a.oid = any($1::oid[])
    ) t
    JOIN pg_catalog.pg_namespace n ON n.oid = t.typnamespace
    LEFT JOIN pg_catalog.pg_type e ON e.oid = t.typelem AND t.typlen = -1
    LEFT JOIN pg_catalog.pg_range r ON r.rngtypid = t.oid
    LEFT JOIN pg_catalog.pg_proc none ON false
    ORDER BY t.step DESC";

/// Returns the replacement text if `query` is asyncpg's type introspection query.
#[must_use]
pub(super) fn replacement_for(query: &Query) -> Option<&'static str> {
    let with = query.with.as_ref().filter(|with| with.recursive)?;
    let [table] = with.cte_tables.as_slice() else { return None };
    let columns = &table.alias.columns;
    let is_about_types = columns.iter().any(|column| column.name.value == "range_subtype")
        && columns.iter().any(|column| column.name.value == "attrtypoids");
    (table.alias.name.value == CTE_NAME && is_about_types).then_some(REPLACEMENT)
}
