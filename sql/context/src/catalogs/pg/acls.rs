//! Presents owners and grants as PostgreSQL's access control lists, and generates the catalogs that list them.
//!
//! pg_dump turns these lists into GRANT statements, so they never include a grant with a condition on tags.

use std::collections::BTreeMap;

use model::DatabaseId;
use model::access::{Acl, EVERYONE, Object, Privileges, ROOT};
use model::quote::double_quote;

use super::attributes::list_attributes;
use super::information_schema::{name_cells, table_cells, yes_or_no};
use super::{dump, roles};
use crate::catalogs::objects::{Class, ClassKind};
use crate::catalogs::rows::{Cell, RowsBuilder};
use crate::catalogs::{CatalogContext, names};

/// The privileges that PostgreSQL has for one kind of object, with their letters in an `aclitem`.
pub type PrivilegeLetters = &'static [(Privileges, char)];

/// The privileges on a table.
pub const TABLE: PrivilegeLetters = &[
    (Privileges::INSERT, 'a'),
    (Privileges::SELECT, 'r'),
    (Privileges::UPDATE, 'w'),
    (Privileges::DELETE, 'd'),
    (Privileges::TRUNCATE, 'D'),
    (Privileges::REFERENCES, 'x'),
    (Privileges::TRIGGER, 't'),
];
/// The privileges on a column.
pub const COLUMN: PrivilegeLetters =
    &[(Privileges::INSERT, 'a'), (Privileges::SELECT, 'r'), (Privileges::UPDATE, 'w'), (Privileges::REFERENCES, 'x')];
/// The privileges on a sequence.
pub const SEQUENCE: PrivilegeLetters =
    &[(Privileges::SELECT, 'r'), (Privileges::UPDATE, 'w'), (Privileges::USAGE, 'U')];
/// The privileges on a schema.
pub const SCHEMA: PrivilegeLetters = &[(Privileges::USAGE, 'U'), (Privileges::CREATE, 'C')];
/// The privileges on a database.
pub const DATABASE: PrivilegeLetters =
    &[(Privileges::CREATE, 'C'), (Privileges::TEMPORARY, 'T'), (Privileges::CONNECT, 'c')];

/// Returns all privileges of a kind of object.
pub fn all_privileges(letters: PrivilegeLetters) -> Privileges {
    letters.iter().fold(Privileges::NONE, |union, (privilege, _)| union.with(*privilege))
}

/// The owner of an object and the unconditional privileges of other roles on it.
pub(crate) struct ListedAcl<'a> {
    pub(crate) owner: &'a str,
    letters: PrivilegeLetters,
    grants: BTreeMap<&'a str, Privileges>,
    /// Whether initial privileges were revoked from everyone, so that even a list without grants is not the default.
    is_narrowed: bool,
}

impl<'a> ListedAcl<'a> {
    fn new(owner: &'a str, letters: PrivilegeLetters) -> Self {
        Self { owner, letters, grants: BTreeMap::new(), is_narrowed: false }
    }

    /// Returns the list of a table, view, sequence or index. It includes the grants on `database.*`.
    pub(crate) fn of_class(context: &'a CatalogContext, class: &Class) -> Self {
        let Some(database) = context.current_database() else { return Self::new(ROOT, TABLE) };
        let access = &context.catalog.access;
        let object = class.object();
        let mut list = Self::new(access.owner(database.id, &object), TABLE);
        match &class.kind {
            ClassKind::Index(..) => return list,
            ClassKind::Sequence(sequence) => {
                list.letters = SEQUENCE;
                // PostgreSQL restores OWNED BY only if the sequence and the table have the same owner.
                if let Some((table, _)) = database.sequence_owner(sequence).filter(|_| dump::is_dumping(context)) {
                    list.owner = access.owner(database.id, &Object::Relation(table.suid));
                }
                list.add_grants(access.acl(database.id, &Object::Relation(sequence.key().0)), Privileges::USAGE);
            }
            ClassKind::Table(_) | ClassKind::View(_) => {}
        }
        let object_acl = access.acl(database.id, &object);
        list.add_grants(object_acl, Privileges::ALL);
        // A condition narrows a grant on the database, but would not narrow the same grant on the table.
        let conditional =
            object_acl.into_iter().flat_map(|acl| acl.grants.values()).flat_map(|grant| &grant.conditional);
        let never_narrowed = conditional.fold(Privileges::ALL, |rest, (_, held)| rest.without(*held));
        list.add_grants(access.acl(database.id, &Object::Contents), never_narrowed);
        list
    }

    /// Returns the list of a schema of the current database.
    pub(crate) fn of_schema(context: &'a CatalogContext, name: &str) -> Self {
        let database = context.current_database().filter(|_| !crate::catalogs::is_system_schema(name));
        let found = database.and_then(|database| Some((database.id, Object::schema(database, name)?)));
        let Some((database, object)) = found else { return Self::new(ROOT, SCHEMA) };
        let access = &context.catalog.access;
        let is_public = object == Object::Schema(None);
        let object_acl = access.acl(database, &object);
        let follows_database = is_public && object_acl.is_none_or(|acl| acl.owner.is_none());
        let mut list =
            Self::new(if follows_database { roles::DATABASE_OWNER } else { access.owner(database, &object) }, SCHEMA);
        list.add_grants(object_acl, Privileges::ALL);
        list.add_grants(access.acl(database, &Object::Contents), Privileges::ALL);
        // pg_dump writes a REVOKE unless `public` has this initial privilege.
        list.add_initial(access, database, &object, dump::is_dumping(context));
        list
    }

    /// Returns the list of a database.
    pub(crate) fn of_database(context: &'a CatalogContext, database: DatabaseId) -> Self {
        let access = &context.catalog.access;
        let mut list = Self::new(access.owner(database, &Object::Database), DATABASE);
        list.add_grants(access.acl(database, &Object::Database), Privileges::ALL);
        list.add_grants(access.acl(database, &Object::Contents), Privileges::ALL);
        list.add_initial(access, database, &Object::Database, false);
        list
    }

    /// Adds what everyone still has of the initial privileges. A default list stays empty, unless `always` is set.
    fn add_initial(&mut self, access: &model::access::Access, database: DatabaseId, object: &Object, always: bool) {
        let remaining = access.remaining_initial_privileges(database, object);
        self.is_narrowed = remaining != object.initial_privileges();
        if always || self.is_narrowed || !self.grants.is_empty() {
            self.add(EVERYONE, remaining);
        }
    }

    fn add_grants(&mut self, acl: Option<&'a Acl>, mask: Privileges) {
        for (grantee, grant) in acl.into_iter().flat_map(|acl| &acl.grants) {
            self.add(grantee, grant.privileges.within(mask));
        }
    }

    fn add(&mut self, grantee: &'a str, privileges: Privileges) {
        if grantee != self.owner && privileges.overlaps(all_privileges(self.letters)) {
            let held = self.grants.entry(grantee).or_default();
            *held = held.with(privileges);
        }
    }

    /// Returns each role with its privileges, the owner first.
    fn entries(&self) -> impl Iterator<Item = (&'a str, Privileges)> {
        std::iter::once((self.owner, Privileges::ALL)).chain(self.grants.iter().map(|(name, held)| (*name, *held)))
    }

    fn format_items(&self) -> impl Iterator<Item = String> {
        self.entries().map(|(grantee, held)| {
            let letters = self.letters.iter().filter(|(privilege, _)| held.overlaps(*privilege));
            format_item(grantee, &letters.map(|(_, letter)| *letter).collect::<String>(), self.owner)
        })
    }

    /// Returns the oid of the owner.
    pub(crate) fn owner_cell(&self) -> Cell {
        names::user_oid(self.owner).into()
    }

    /// Returns the `aclitem[]`, which is NULL if nothing is granted.
    pub(crate) fn items_cell(&self) -> Cell {
        if self.grants.is_empty() && !self.is_narrowed {
            Cell::Null
        } else {
            Cell::Texts(self.format_items().collect())
        }
    }
}

/// Formats an `aclitem`.
pub fn format_item(grantee: &str, letters: &str, grantor: &str) -> String {
    let quote = |name: &str| match name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        true => name.to_owned(),
        false => double_quote(name),
    };
    format!("{}={letters}/{}", quote(grantee), quote(grantor))
}

/// Splits an `aclitem` into its grantee, letters and grantor.
pub fn parse_item(item: &str) -> Option<(String, &str, String)> {
    let unquote = |name: &str| {
        name.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(name).replace("\"\"", "\"")
    };
    let mut is_quoted = false;
    let (grantee, rest) = item.split_once(|c: char| {
        is_quoted ^= c == '"';
        c == '=' && !is_quoted
    })?;
    let (letters, grantor) = rest.split_once('/').unwrap_or((rest, ""));
    Some((unquote(grantee), letters, unquote(grantor)))
}

/// Generates `pg_default_acl`.
pub(crate) fn add_default_acls(context: &CatalogContext, rows: &mut RowsBuilder) {
    let access = context.current_database().and_then(|database| context.catalog.access.databases.get(&database.id));
    for (object, acl) in access.into_iter().flat_map(|access| &access.acls) {
        let Object::Defaults { creator, schema, sequences } = object else { continue };
        let mut list = ListedAcl::new(creator, if *sequences { SEQUENCE } else { TABLE });
        list.add_grants(Some(acl), Privileges::ALL);
        if list.grants.is_empty() {
            continue;
        }
        // The list of a schema adds to the general one, which alone includes the owner.
        let items = list.format_items().skip(usize::from(schema.is_some())).collect();
        rows.add([
            ("oid", (i64::from(names::FIRST_OID) + rows.count() as i64).into()),
            ("defaclrole", list.owner_cell()),
            ("defaclnamespace", schema.map_or(0, |suid| suid.map_or(names::PUBLIC, names::relation_oid)).into()),
            ("defaclobjtype", if *sequences { "S" } else { "r" }.into()),
            ("defaclacl", Cell::Texts(items)),
        ]);
    }
}

/// Generates one of the views of `information_schema` that list privileges on tables, columns and sequences.
pub(crate) fn add_standard_rows(context: &CatalogContext, rows: &mut RowsBuilder) {
    let view = rows.relation().name;
    let principal = context.principal();
    for class in context.database_objects().select_classes(rows) {
        let (listed, targets) = list_targets(context, view, class);
        let list = ListedAcl::of_class(context, class);
        for (grantee, held) in list.entries() {
            let is_grantee =
                if grantee == EVERYONE { !view.starts_with("role_") } else { principal.is_member_of(grantee) };
            if !is_grantee && !principal.is_member_of(list.owner) {
                continue;
            }
            let is_grantable = context.catalog.principal(grantee).is_member_of(list.owner);
            for (privilege, keyword) in held.within(listed).iter() {
                let mut cells: Vec<(&str, Cell)> = vec![
                    ("grantor", list.owner.into()),
                    ("grantee", if grantee == EVERYONE { "PUBLIC" } else { grantee }.into()),
                    ("privilege_type", keyword.into()),
                    ("is_grantable", yes_or_no(is_grantable)),
                ];
                if matches!(view, "table_privileges" | "role_table_grants") {
                    cells.push(("with_hierarchy", yes_or_no(privilege == Privileges::SELECT)));
                }
                targets.iter().for_each(|target| rows.add(target.iter().chain(&cells).cloned()));
            }
        }
    }
}

/// Returns the privileges that a view lists for a class, and the cells that name the class or each of its columns.
fn list_targets(context: &CatalogContext, view: &str, class: &Class) -> (Privileges, Vec<Vec<(&'static str, Cell)>>) {
    let table = || table_cells(context, &class.schema, &class.name);
    match (view, &class.kind) {
        ("table_privileges" | "role_table_grants", ClassKind::Table(_) | ClassKind::View(_)) => {
            (all_privileges(TABLE), vec![table()])
        }
        ("column_privileges" | "role_column_grants", ClassKind::Table(_) | ClassKind::View(_)) => {
            let columns = list_attributes(context, class).into_iter();
            (
                all_privileges(COLUMN),
                columns.map(|column| [table(), vec![("column_name", column.name.into())]].concat()).collect(),
            )
        }
        ("usage_privileges" | "role_usage_grants", ClassKind::Sequence(_)) => {
            let mut cells =
                name_cells(context, ["object_catalog", "object_schema", "object_name"], &class.schema, &class.name);
            cells.push(("object_type", "SEQUENCE".into()));
            (Privileges::USAGE, vec![cells])
        }
        _ => (Privileges::NONE, Vec::new()),
    }
}
