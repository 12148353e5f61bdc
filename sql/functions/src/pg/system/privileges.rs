//! The functions that ask for a user's rights: `has_table_privilege` and its relatives, and `pg_has_role`.

use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::access::{EVERYONE, Object, Permission, Privileges};
use model::schema::Table;
use model::{DatabaseId, error};
use syntax::pgtype::PgType;

use super::sequences::wait_for;
use crate::pg::scalar::{Call, Cell, RowFunction, text};
use sql_context::access::tags;
use sql_context::catalogs::pg::acls::{self, PrivilegeLetters};
use sql_context::catalogs::pg::roles;
use sql_context::catalogs::relations::{self, SystemRelation};
use sql_context::catalogs::{CatalogContext, is_system_schema, names, namespaces, visibility};
use sql_context::error::to_datafusion;

/// Returns the functions that ask for rights.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    let functions = [
        RowFunction::new("has_table_privilege", "oo?o", PgType::BOOL, |call, args| {
            Inquiry::new(call, args, 2)?.test_class(acls::TABLE)
        }),
        RowFunction::new("has_sequence_privilege", "oo?o", PgType::BOOL, |call, args| {
            Inquiry::new(call, args, 2)?.test_class(acls::SEQUENCE)
        }),
        RowFunction::new("has_any_column_privilege", "oo?o", PgType::BOOL, |call, args| {
            Inquiry::new(call, args, 2)?.test_class(acls::COLUMN)
        }),
        RowFunction::new("has_column_privilege", "ooo?o", PgType::BOOL, |call, args| {
            Inquiry::new(call, args, 3)?.test_column(text(&args[args.len() - 2])?)
        }),
        RowFunction::new("has_schema_privilege", "oo?o", PgType::BOOL, |call, args| {
            Inquiry::new(call, args, 2)?.test_schema()
        }),
        RowFunction::new("has_database_privilege", "oo?o", PgType::BOOL, |call, args| {
            Inquiry::new(call, args, 2)?.test_database()
        }),
        RowFunction::new("pg_has_role", "oo?o", PgType::BOOL, |call, args| Inquiry::new(call, args, 2)?.test_role()),
        // These objects are all built in, and open to every user.
        RowFunction::new("has_function_privilege", "aa?a", PgType::BOOL, |_, _| Ok(true.into())).aliased_as(&[
            "has_type_privilege",
            "has_tablespace_privilege",
            "has_language_privilege",
        ]),
        RowFunction::new("row_security_active", "o", PgType::BOOL, |call, args| {
            let context = call.context()?;
            let Some(Target::Stored(database, object)) = find_class(context, text(&args[0])?)? else {
                return Ok(false.into());
            };
            Ok(matches!(
                context.principal().permission(Privileges::SELECT, database, &object),
                Permission::Conditional(_)
            )
            .into())
        }),
    ];

    functions.map(RowFunction::udf).into()
}

/// The object of an inquiry.
enum Target {
    Stored(DatabaseId, Object),
    /// A table that was looked up in its vgroup.
    Fetched(DatabaseId, Table),
    SystemTable(&'static SystemRelation),
    SystemSchema,
}

/// The arguments of one call. An unknown name is an error, and an unknown oid gives NULL.
struct Inquiry<'a> {
    context: &'a CatalogContext,
    user: String,
    /// The name or oid of the object.
    object: &'a str,
    /// A list of privileges, of which one is enough.
    privileges: &'a str,
}

impl<'a> Inquiry<'a> {
    /// Reads `required` arguments, which the user may precede.
    fn new(call: &'a Call<'_>, args: &'a [Cell], required: usize) -> Result<Self> {
        let context = call.context()?.as_ref();
        let (user, rest) = args.split_at(args.len() - required);
        let user = match user.first().map(text).transpose()? {
            None => context.user.clone(),
            Some("public") => EVERYONE.to_owned(),
            Some(given) => find_role(context, given)?.unwrap_or_default(),
        };
        Ok(Self { context, user, object: text(&rest[0])?, privileges: text(&rest[required - 1])? })
    }

    /// Applies `test` to each keyword, and to whether the right to grant it is meant. `None` rejects the keyword.
    fn test_keywords(&self, test: impl Fn(&str, bool) -> Option<bool>) -> Result<Cell> {
        let mut is_held = false;
        for given in self.privileges.split(',').map(str::trim) {
            let upper = given.to_ascii_uppercase();
            let grantable = upper.strip_suffix(" WITH GRANT OPTION").or(upper.strip_suffix(" WITH ADMIN OPTION"));
            let unknown = || to_datafusion(error!(InvalidParameterValue, "unrecognized privilege type: \"{given}\""));
            is_held |= test(grantable.unwrap_or(&upper), grantable.is_some()).ok_or_else(unknown)?;
        }
        Ok(is_held.into())
    }

    /// Tests the privileges on `target`. Every user has those in `open`.
    fn test_target(&self, target: &Target, known: PrivilegeLetters, open: Privileges) -> Result<Cell> {
        let catalog = &self.context.catalog;
        let principal = catalog.principal(&self.user);
        self.test_keywords(|keyword, is_to_grant| {
            let keyword = if keyword == "TEMP" { "TEMPORARY" } else { keyword };
            let (privileges, _) = acls::all_privileges(known).iter().find(|(_, name)| *name == keyword)?;
            Some(match target {
                _ if principal.is_superuser() => true,
                Target::Stored(database, object) if is_to_grant => principal.owns(*database, object),
                _ if is_to_grant => false,
                Target::Stored(database, object) if open.overlaps(privileges) => {
                    principal.may_enter(privileges, *database, object)
                }
                _ if open.overlaps(privileges) => true,
                Target::Stored(database, object) => principal.has_any(privileges, *database, object),
                Target::Fetched(database, table) => covers_table(&principal, privileges, *database, table),
                Target::SystemTable(table) => {
                    privileges == Privileges::SELECT
                        && visibility::check_access(catalog, &self.user, table, None).is_ok()
                }
                Target::SystemSchema => false,
            })
        })
    }

    fn test_class(&self, known: PrivilegeLetters) -> Result<Cell> {
        let Some(target) = find_class(self.context, self.object)? else { return Ok(Cell::Null) };
        if known == acls::SEQUENCE && !matches!(target, Target::Stored(_, Object::Sequence(..))) {
            // A query over `pg_class` may evaluate the call before its condition on `relkind`.
            return self.report_unknown(error!(WrongObjectType, "\"{}\" is not a sequence", self.object));
        }
        self.test_target(&target, known, Privileges::NONE)
    }

    fn test_column(&self, column: &str) -> Result<Cell> {
        let oid = self.object.parse().ok().or_else(|| names::resolve_relation_oid(self.context, self.object));
        if let Some(table) = oid.and_then(|oid| names::relation_by_oid(self.context, oid)) {
            let number = column.parse::<i16>().ok();
            let is_known = column == "tbname"
                || names::numbered_columns(table).any(|(at, candidate)| Some(at) == number || candidate.name == column);
            if !is_known {
                let error = error!(
                    UndefinedColumn,
                    "column \"{column}\" of relation \"{}\" does not exist",
                    table.local_name()
                );
                return if number.is_some() { Ok(Cell::Null) } else { Err(to_datafusion(error)) };
            }
        }
        self.test_class(acls::COLUMN)
    }

    fn test_schema(&self) -> Result<Cell> {
        let name =
            self.object.parse().ok().and_then(|oid| names::schema_name(self.context, oid)).unwrap_or(self.object);
        let stored = self
            .context
            .current_database()
            .and_then(|database| Some(Target::Stored(database.id, Object::schema(database, name)?)));
        match is_system_schema(name).then_some(Target::SystemSchema).or(stored) {
            Some(target) => self.test_target(&target, acls::SCHEMA, Privileges::USAGE),
            None => self.report_unknown(error!(InvalidSchemaName, "schema \"{name}\" does not exist")),
        }
    }

    fn test_database(&self) -> Result<Cell> {
        let Some(database) = names::find_database(self.context, self.object) else {
            return self.report_unknown(error!(InvalidCatalogName, "database \"{}\" does not exist", self.object));
        };
        self.test_target(
            &Target::Stored(database, Object::Database),
            acls::DATABASE,
            Privileges::CONNECT.with(Privileges::TEMPORARY),
        )
    }

    fn test_role(&self) -> Result<Cell> {
        let is_member =
            find_role(self.context, self.object)?.is_some_and(|role| roles::has_role(self.context, &self.user, &role));
        let is_superuser = self.context.catalog.principal(&self.user).is_superuser();
        self.test_keywords(|keyword, is_to_grant| {
            matches!(keyword, "USAGE" | "MEMBER").then_some(is_superuser || is_member && !is_to_grant)
        })
    }

    fn report_unknown(&self, error: model::Error) -> Result<Cell> {
        if self.object.parse::<u32>().is_ok() { Ok(Cell::Null) } else { Err(to_datafusion(error)) }
    }
}

fn covers_table(
    principal: &model::access::Principal<'_>,
    privileges: Privileges,
    database: DatabaseId,
    table: &Table,
) -> bool {
    let suid = match table {
        Table::Relation(relation) => relation.suid,
        Table::Child(child) => child.parent.suid,
    };
    match (principal.permission(privileges, database, &Object::Relation(suid)), table) {
        (Permission::Conditional(condition), Table::Child(child)) => {
            tags::matches(&condition, &child.parent, &child.tags)
        }
        (permission, _) => permission != Permission::Denied,
    }
}

fn find_role(context: &CatalogContext, given: &str) -> Result<Option<String>> {
    if context.catalog.has_role(given) || roles::list_roles(context).any(|role| role == given) {
        return Ok(Some(given.to_owned()));
    }
    let oid = given.parse().map_err(|_| to_datafusion(error!(UndefinedObject, "role \"{given}\" does not exist")))?;
    Ok(names::user_name_by_oid(context, oid))
}

fn find_class(context: &CatalogContext, given: &str) -> Result<Option<Target>> {
    let Some(oid) = given.parse().ok().or_else(|| names::resolve_relation_oid(context, given)) else {
        return find_child(context, given).map(Some);
    };
    if let Some((database, class)) = context.current_database().zip(context.database_objects().class(oid)) {
        return Ok(Some(Target::Stored(database.id, class.object())));
    }
    let in_other_database = || {
        namespaces::find_named(context, given, |database, _| {
            Some(Target::Stored(database.id, Object::Relation(model::Suid(oid.checked_sub(names::FIRST_OID)?))))
        })
    };
    Ok(relations::all().iter().find(|table| table.oid == oid).map(Target::SystemTable).or_else(in_other_database))
}

/// Looks up a child table. One on which the current user has no right appears not to exist.
fn find_child(context: &CatalogContext, given: &str) -> Result<Target> {
    let unknown = || to_datafusion(error!(UndefinedTable, "relation \"{given}\" does not exist"));
    let in_public = namespaces::find_named(context, given, |database, stored| {
        (model::schema::namespace::split_name(stored).0 == model::schema::namespace::PUBLIC)
            .then(|| (database.id, stored.to_owned()))
    });
    let (database, name) = in_public.ok_or_else(unknown)?;
    let found = wait_for(context.plane.lookup(database, &[name])).map_err(to_datafusion)?.pop().flatten();
    let found = found.filter(|table| covers_table(&context.principal(), Privileges::ALL, database, table));
    Ok(Target::Fetched(database, found.ok_or_else(unknown)?))
}
