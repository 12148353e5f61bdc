//! Generates the rows of `pg_catalog` that derive from the cluster's catalog: databases, users, relations, columns and
//! indexes.
//!
//! A system relation that has neither a case in [`add_rows`] nor a list in [`super::static_rows`] is empty, because
//! this server has no such objects.

pub mod acls;
pub(crate) mod attributes;
pub(crate) mod classes;
pub(crate) mod constraints;
pub mod definitions;
pub(crate) mod dependencies;
pub mod dump;
pub mod expressions;
pub mod information_schema;
pub(crate) mod role_settings;
pub mod roles;
pub(crate) mod sequences;
pub mod user_objects;

use model::catalog::User;
use model::catalog::attributes::Attribute;
use model::connection::{Connection, State};

use super::relations::{self, SystemRelation};
use super::rows::{Cell, RowsBuilder, timestamp_cell};
use super::static_rows::OWNER;
use super::{CatalogContext, names};
use syntax::kill;

/// Generates the contents of one `pg_catalog` relation into `rows`. `rows.relation()` selects the relation.
pub(super) fn add_rows(context: &CatalogContext, rows: &mut RowsBuilder) {
    match rows.relation().name {
        "pg_class" => classes::add_classes(context, rows),
        "pg_attribute" => attributes::add_attributes(context, rows),
        "pg_attrdef" => attributes::add_defaults(context, rows),
        "pg_namespace" => classes::add_namespaces(context, rows),
        "pg_database" => databases(context, rows),
        "pg_description" => classes::add_descriptions(context, rows),
        "pg_proc" | "pg_type" | "pg_enum" | "pg_extension" => user_objects::add_rows(context, rows),
        "pg_language" => user_objects::add_languages(rows),
        "pg_available_extensions" => user_objects::add_available_extensions(context, rows),
        "pg_index" => constraints::add_indexes(context, rows),
        "pg_constraint" => constraints::add_constraints(context, rows),
        "pg_rewrite" => dependencies::add_rules(context, rows),
        "pg_depend" => dependencies::add_dependencies(context, rows),
        "pg_sequence" | "pg_sequences" => sequences::add_rows(context, rows),
        "pg_roles" | "pg_authid" => roles(context, rows),
        "pg_auth_members" => roles::add_members(context, rows),
        "pg_default_acl" => acls::add_default_acls(context, rows),
        "pg_policy" | "pg_policies" => super::tdengine::grants::add_policies(context, rows),
        "pg_user" | "pg_shadow" => users(context, rows),
        "pg_db_role_setting" => role_settings::add_rows(context, rows),
        "pg_cursors" => super::session_objects::list_cursors(context, rows),
        "pg_prepared_statements" => super::session_objects::list_statements(context, rows),
        "pg_tables" => classes::add_tables(context, rows),
        "pg_matviews" => super::tdengine::streams::add_materialized_views(context, rows),
        "pg_views" => classes::add_views(context, rows),
        "pg_indexes" => constraints::add_index_definitions(context, rows),
        "pg_stat_all_tables" | "pg_stat_user_tables" => classes::add_table_statistics(context, rows),
        "pg_statio_all_tables" | "pg_statio_user_tables" => classes::add_table_statistics(context, rows),
        "pg_stat_all_indexes" | "pg_stat_user_indexes" | "pg_statio_all_indexes" | "pg_statio_user_indexes" => {
            classes::add_index_statistics(context, rows)
        }
        "pg_stat_bgwriter" => background_writer(rows),
        "pg_stat_database" => database_statistics(context, rows),
        "pg_stat_activity" => activity(context, rows),
        "pg_stat_gssapi" | "pg_stat_ssl" => encryption(context, rows),
        "pg_tablespace" => tablespaces(rows),
        "pg_timezone_names" => timezones(context, rows),
        _ => {}
    }
}

/// Adds the row of `pg_stat_bgwriter`. There is no such process, but exporters fail on NULL.
fn background_writer(rows: &mut RowsBuilder) {
    let counters = "checkpoints_timed checkpoints_req buffers_checkpoint buffers_clean maxwritten_clean \
        buffers_backend buffers_backend_fsync buffers_alloc stats_reset";
    let durations = ["checkpoint_write_time", "checkpoint_sync_time"].map(|name| (name, super::rows::Cell::Float(0.0)));
    rows.add(counters.split(' ').map(|name| (name, super::rows::Cell::Int(0))).chain(durations));
}

/// Returns the system relations that the catalogs list, each with the oid of its schema. `performance_schema` is left
/// out because PostgreSQL has no such schema.
pub(super) fn system_relations() -> impl Iterator<Item = (&'static SystemRelation, u32)> {
    relations::all().iter().filter_map(|relation| Some((relation, names::builtin_schema_oid(relation.schema)?)))
}

fn databases(context: &CatalogContext, rows: &mut RowsBuilder) {
    for database in context.catalog.databases.values() {
        let acl = acls::ListedAcl::of_database(context, database.id);
        let attribute = |attribute| context.catalog.database_attribute(database.id, attribute);
        rows.add([
            ("oid", names::database_oid(database.id).into()),
            ("datname", (&database.name).into()),
            ("datdba", acl.owner_cell()),
            ("datacl", acl.items_cell()),
            ("encoding", 6.into()),
            ("datlocprovider", "c".into()),
            ("datallowconn", attribute(Attribute::RefuseConnections).is_none().into()),
            ("datconnlimit", attribute(Attribute::ConnectionLimit).unwrap_or(-1).into()),
            ("dattablespace", 1663.into()),
            ("datcollate", "C.UTF-8".into()),
            ("datctype", "C.UTF-8".into()),
        ]);
    }
}

fn roles(context: &CatalogContext, rows: &mut RowsBuilder) {
    for name in roles::list_built_in(context) {
        rows.add([
            ("oid", names::user_oid(name).into()),
            ("rolname", name.into()),
            ("rolinherit", true.into()),
            ("rolsuper", false.into()),
            ("rolcreaterole", false.into()),
            ("rolcreatedb", false.into()),
            ("rolcanlogin", false.into()),
            ("rolreplication", false.into()),
            ("rolbypassrls", false.into()),
            ("rolconnlimit", (-1).into()),
        ]);
    }
    for user in context.catalog.users.values() {
        let attribute = |attribute| context.catalog.user_attribute(&user.name, attribute);
        let mut cells = vec![
            ("oid", names::user_oid(&user.name).into()),
            ("rolname", (&user.name).into()),
            ("rolsuper", user.superuser.into()),
            ("rolinherit", true.into()),
            ("rolcreaterole", context.catalog.may_create_roles(&user.name).into()),
            ("rolcreatedb", (user.createdb || user.superuser).into()),
            ("rolcanlogin", user.enabled.into()),
            ("rolreplication", user.superuser.into()),
            ("rolconnlimit", attribute(Attribute::ConnectionLimit).unwrap_or(-1).into()),
            ("rolvaliduntil", attribute(Attribute::ValidUntil).map(super::rows::timestamp_cell).into()),
            ("rolbypassrls", user.superuser.into()),
        ];
        if rows.relation().name == "pg_roles" {
            cells.push(("rolconfig", role_settings::user_config(context, &user.name)));
            cells.push(("rolpassword", "********".into()));
        }
        rows.add(cells);
    }
}

fn users(context: &CatalogContext, rows: &mut RowsBuilder) {
    let can_login = |user: &&User| user.enabled;
    for user in context.catalog.users.values().filter(can_login) {
        let mut cells = vec![
            ("usename", (&user.name).into()),
            ("usesysid", names::user_oid(&user.name).into()),
            ("usecreatedb", (user.createdb || user.superuser).into()),
            ("usesuper", user.superuser.into()),
            ("userepl", user.superuser.into()),
            ("usebypassrls", user.superuser.into()),
        ];
        if rows.relation().name == "pg_user" {
            cells.push(("passwd", "********".into()));
        }
        rows.add(cells);
    }
}

fn database_statistics(context: &CatalogContext, rows: &mut RowsBuilder) {
    for database in context.catalog.databases.values() {
        rows.add([("datid", names::database_oid(database.id).into()), ("datname", (&database.name).into())]);
    }
}

/// Returns all sessions of this server, or only the current one if that list is not available.
pub(super) fn connections(context: &CatalogContext) -> Vec<Connection> {
    let known = context.observer.as_ref().map(|observer| observer.connections()).unwrap_or_default();
    if !known.is_empty() {
        return known;
    }
    vec![Connection {
        backend: context.backend,
        user: context.session_user.clone(),
        database: context.database.clone(),
        application: context.setting("application_name").unwrap_or_default(),
        address: context.address.clone(),
        encrypted: false,
        login_ms: context.now_us / 1000,
        query_ms: context.now_us / 1000,
        state: State::Active,
        ..Connection::default()
    }]
}

fn activity(context: &CatalogContext, rows: &mut RowsBuilder) {
    for connection in connections(context) {
        let database = context.catalog.database(&connection.database).map(|database| names::database_oid(database.id));
        let identity = [
            ("datid", Cell::from(database)),
            ("datname", (&connection.database).into()),
            ("pid", connection.backend.into()),
            ("usesysid", names::user_oid(&connection.user).into()),
            ("usename", (&connection.user).into()),
            ("application_name", (&connection.application).into()),
            ("query", kill::visible_query(&context.catalog, &context.user, &connection).into()),
        ];
        let details = [
            (
                "client_addr",
                (!connection.address.is_empty()).then_some(&connection.address).map(Cell::from).unwrap_or(Cell::Null),
            ),
            ("backend_start", timestamp_cell(connection.login_ms)),
            ("query_start", timestamp_cell(connection.query_ms)),
            ("state_change", timestamp_cell(connection.query_ms)),
            ("state", connection.state.name().into()),
            ("backend_type", "client backend".into()),
        ];
        let shows_details =
            super::visibility::can_monitor(context) || context.principal().is_member_of(&connection.user);
        rows.add(identity.into_iter().chain(details.into_iter().filter(|_| shows_details)));
    }
}

fn encryption(context: &CatalogContext, rows: &mut RowsBuilder) {
    let gss = rows.relation().name == "pg_stat_gssapi";
    for connection in connections(context) {
        let flags: &[_] =
            if gss { &[("gss_authenticated", false), ("encrypted", false)] } else { &[("ssl", connection.encrypted)] };
        rows.add(
            flags.iter().map(|(name, holds)| (*name, (*holds).into())).chain([("pid", connection.backend.into())]),
        );
    }
}

fn tablespaces(rows: &mut RowsBuilder) {
    for (oid, name) in [(1663, "pg_default"), (1664, "pg_global")] {
        rows.add([("oid", oid.into()), ("spcname", name.into()), ("spcowner", OWNER.into())]);
    }
}

fn timezones(context: &CatalogContext, rows: &mut RowsBuilder) {
    let now_s = context.now_us.div_euclid(1_000_000);
    for tz in syntax::pgvalue::tzdata::NamedZone::all() {
        let zone = syntax::pgvalue::TimeZone::Named(tz);
        rows.add([
            ("name", tz.name().into()),
            ("abbrev", zone.abbreviation_at(now_s).into()),
            ("utc_offset", (i64::from(zone.offset_at(now_s)) * 1_000_000).into()),
            ("is_dst", tz.is_dst_at(now_s).into()),
        ]);
    }
}
