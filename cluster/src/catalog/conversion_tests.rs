//! Tests the conversion to 2.0 where released data cannot: before the level rises, and between two clusters.

use std::sync::Arc;

use model::access::{AccessChange, Object, Privileges};
use model::catalog::{CatalogChange, User};
use model::schema::property::{Check, Property};
use model::schema::{Relation, RelationKind};
use model::{Catalog, DatabaseId, Suid, feature_level};

use super::replication::access::{export, merge};
use super::{ROOT, apply};
use crate::identity::FIRST_DNODE;

fn change(catalog: &Catalog, change: CatalogChange) -> Catalog {
    apply(catalog, &change, catalog.created_ms + 1000).unwrap().0
}

fn raise(catalog: &Catalog, level: u32) -> Catalog {
    change(catalog, CatalogChange::RaiseLevel { level, known_by: [FIRST_DNODE].into() })
}

/// Returns the catalog of a cluster of 1.2.0 with open privileges, one database and one more user.
fn create_open_cluster(cluster_id: u64, user: &str) -> Catalog {
    let found = CatalogChange::Found { cluster_id, endpoint: "a:1".to_owned(), support_vnodes: 8 };
    let catalog = raise(&change(&Catalog::default(), found), feature_level::RELEASE_1_2);
    let database =
        CatalogChange::CreateDatabase { name: "d".to_owned(), options: Default::default(), if_not_exists: false };
    let user = User { name: user.to_owned(), superuser: false, ..catalog.users[ROOT].clone() };
    change(&change(&catalog, database), CatalogChange::PutUser { user, create: true })
}

fn may_read(catalog: &Catalog, user: &str) -> bool {
    catalog.principal(user).has_any(Privileges::SELECT, DatabaseId(1), &Object::Contents)
}

#[test]
fn nothing_is_converted_before_the_level_rises() {
    let before = create_open_cluster(1, "ann");
    assert!(before.presets.databases.is_empty() && before.access.roles.is_empty());
    assert!(may_read(&before, "ann") && before.is_old_object(DatabaseId(1), i64::MAX - 1));
    let restricted = change(&before, CatalogChange::Access(vec![AccessChange::end_default_access("ann")]));
    assert!(!may_read(&raise(&restricted, feature_level::RELEASE_2_0), "ann"));

    let after = raise(&before, feature_level::RELEASE_2_0);
    assert!(after.access.is_strict() && may_read(&after, "ann"));
    assert!(after.is_old_object(DatabaseId(1), 1500) && !after.is_old_object(DatabaseId(1), 2000));
    let later = change(&after, CatalogChange::TakeWriter);
    assert_eq!((&later.access, &later.presets, &later.databases), (&after.access, &after.presets, &after.databases));
}

#[test]
fn open_partner_neither_undoes_the_conversion_nor_becomes_strict() {
    let mut converted = raise(&create_open_cluster(1, "ann"), feature_level::RELEASE_2_0);
    let mut partner = create_open_cluster(2, "bob");
    partner.access_times.enforced_ms = i64::MAX;

    // The last exchange must find nothing new, or the two would never settle.
    for expects_changes in [true, true, false] {
        let mut arriving = export(&partner, 1);
        arriving.convert();
        let merged = [merge(&mut converted, &arriving), merge(&mut partner, &export(&converted, 2))];
        assert!(expects_changes || merged.iter().all(|effect| *effect == Default::default()), "{merged:?}");
    }
    assert!(converted.access.is_strict() && !partner.access.enforced);
    assert!([&converted, &partner].iter().all(|catalog| may_read(catalog, "ann") && may_read(catalog, "bob")));
}

#[test]
fn tables_with_checks_are_validated_after_the_upgrade() {
    let check = Check { id: 1, name: "c".to_owned(), expression: "true".to_owned(), validated: true, comment: None };
    let mut before = create_open_cluster(1, "ann");
    let database = super::database_mut(&mut before, DatabaseId(1)).unwrap();
    for (suid, properties) in [(100, vec![Property::Check(check)]), (101, Vec::new())] {
        let table = Relation::new(format!("t{suid}"), RelationKind::Plain);
        database.relations.insert(table.name.clone(), Arc::new(Relation { suid: Suid(suid), properties, ..table }));
    }

    let after = raise(&before, feature_level::RELEASE_2_0);
    assert_eq!(after.integrity.validations, [(Suid(100), None)].into());
}
