//! Moves the [names that collectors send](model::schema::sent_names) out of the comments in which they arrive.

use std::sync::Arc;

use model::catalog::{CatalogChange, Database, RelationChange};
use model::schema::Relation;
use model::schema::sent_names::{SentNames, parse_comment};
use model::{Catalog, DatabaseId, Result, feature_level};

/// Returns whether the sent names of a database belong in a property. A standby copies its source as it is.
fn stores_names(catalog: &Catalog, database: DatabaseId) -> bool {
    catalog.database_level(database) >= feature_level::RELEASE_2_0 && !catalog.is_standby()
}

/// Moves the names of the tables that have changed, or of all tables of a database that could not store them before.
pub(super) fn after_change(old: &Catalog, catalog: &mut Catalog) {
    let mut settled = Vec::new();
    for database in catalog.databases.values().filter(|database| stores_names(catalog, database.id)) {
        let before = old.database(&database.name).filter(|before| before.id == database.id);
        let was_settled = stores_names(old, database.id);
        if was_settled && before.is_some_and(|before| Arc::ptr_eq(before, database)) {
            continue;
        }
        let known = before.filter(|_| was_settled).map(|before| before.relations.clone()).unwrap_or_default();
        let changes = known.differences_by(&database.relations, Arc::ptr_eq);
        for table in changes.iter().filter_map(|change| change.new).filter(|table| table.is_time_series()) {
            settled.extend(settle_names(before, table).map(|table| (database.name.clone(), table)));
        }
    }
    for (name, table) in settled {
        if let Some(database) = catalog.databases.get_mut(&name) {
            Arc::make_mut(database).relations.insert(table.name.clone(), Arc::new(table));
        }
    }
}

/// Returns the table with all its names in the property, unless they are there already.
fn settle_names(before: Option<&Arc<Database>>, table: &Relation) -> Option<Relation> {
    let mut names = table.list_sent_names();
    // Moving the names does not raise the version, so a session may have edited a definition that lacks the property.
    if let Some(old) = before.and_then(|before| before.relations.get_by_suid(table.suid)) {
        names.fill_from(old.list_sent_names());
    }
    if names == SentNames::default() {
        return None;
    }
    let mut settled = table.clone();
    settled.remove_name_comments();
    settled.store_sent_names(names);
    (settled != *table).then_some(settled)
}

/// Rejects a change that would overwrite a name which its database can only keep in a comment.
pub(super) fn check_comments(catalog: &Catalog, change: &CatalogChange) -> Result<()> {
    let find_unsettled = |suid| catalog.relation(suid).filter(|(database, _)| !stores_names(catalog, database.id));
    let is_lost = |old: &Option<String>, new: &Option<String>| {
        parse_comment(old.as_deref()).is_some() && parse_comment(new.as_deref()).is_none()
    };
    let loses_name = |new: &Relation| {
        let Some((_, old)) = find_unsettled(new.suid).filter(|_| new.is_time_series()) else { return false };
        let named = old.list_names_in_comments().columns;
        let mut columns = new.columns.iter().chain(&new.tags).filter(|column| named.contains_key(&column.id));
        is_lost(&old.comment, &new.comment) || columns.any(|column| parse_comment(column.comment.as_deref()).is_none())
    };
    let is_refused = match change {
        CatalogChange::AlterRelation { suid, change: RelationChange::Comment(comment), .. } => {
            find_unsettled(*suid).is_some_and(|(_, old)| old.is_time_series() && is_lost(&old.comment, comment))
        }
        CatalogChange::PutRelations { edit, .. } => edit.relations.iter().any(loses_name),
        _ => false,
    };
    if is_refused {
        return Err(feature_level::upgrade_required("keeps the name that collectors send in this comment")
            .with_detail("The dnodes of a cluster that replicates this database count too."));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use model::feature_level::{RELEASE_1_2, RELEASE_2_0};
    use model::options::DatabaseOptions;
    use model::schema::property::Property;
    use model::schema::sent_names::format_comment;
    use model::schema::{Column, RelationKind};
    use model::{ColumnId, DataType};

    use super::*;

    fn apply(catalog: &Catalog, change: &CatalogChange) -> Catalog {
        check_comments(catalog, change).unwrap();
        crate::catalog::apply(catalog, change, 1).unwrap().0
    }

    /// Returns a catalog of level 1.2 with the table that the line `m.n,host=a host=1.5` creates.
    fn create_catalog() -> Catalog {
        let found = CatalogChange::Found { cluster_id: 1, endpoint: "a:1".to_owned(), support_vnodes: 8 };
        let mut catalog = apply(&Catalog::default(), &found);
        catalog.level = RELEASE_1_2;
        let options = DatabaseOptions::default();
        let catalog =
            apply(&catalog, &CatalogChange::CreateDatabase { name: "d".to_owned(), options, if_not_exists: false });
        let column = |id, name, data_type| Column::new(ColumnId(id), name, data_type);
        let table = Relation {
            columns: vec![column(0, "_ts", DataType::Timestamp), column(1, "host", DataType::Double)],
            tags: vec![
                Column { comment: Some(format_comment("host")), ..column(2, "host_tag", DataType::Text) },
                column(3, "rack", DataType::Text),
            ],
            next_column: ColumnId(4),
            comment: Some(format_comment("m.n")),
            ..Relation::new("m_n", RelationKind::Super)
        };
        apply(&catalog, &put(&catalog, table))
    }

    fn raise_level(old: &Catalog) -> Catalog {
        let mut catalog = old.clone();
        catalog.level = RELEASE_2_0;
        after_change(old, &mut catalog);
        catalog
    }

    fn read_table(catalog: &Catalog) -> Relation {
        Relation::clone(&catalog.databases["d"].relations["m_n"])
    }

    fn put(catalog: &Catalog, table: Relation) -> CatalogChange {
        CatalogChange::put_relation(catalog.databases["d"].id, table)
    }

    fn alter(catalog: &Catalog, change: RelationChange) -> CatalogChange {
        let Relation { suid, version, .. } = read_table(catalog);
        CatalogChange::AlterRelation { suid, version, change }
    }

    fn comment_on_tag(catalog: &Catalog, index: usize) -> CatalogChange {
        let mut table = read_table(catalog);
        table.tags[index].comment = Some("mine".to_owned());
        put(catalog, table)
    }

    #[test]
    fn names_stay_in_protected_comments_until_the_level_rises() {
        let catalog = create_catalog();
        assert!(read_table(&catalog).properties.is_empty());
        assert!(check_comments(&catalog, &comment_on_tag(&catalog, 0)).is_err());
        assert!(check_comments(&catalog, &alter(&catalog, RelationChange::Comment(None))).is_err());
        apply(&catalog, &comment_on_tag(&catalog, 1));
        apply(&catalog, &alter(&catalog, RelationChange::DropTag(ColumnId(2))));

        let table = read_table(&raise_level(&catalog));
        assert_eq!(table.list_names_in_comments(), SentNames::default());
        assert_eq!((table.sent_name(), table.sent_column_name(&table.tags[0])), ("m.n", "host"));
    }

    #[test]
    fn an_edit_from_before_the_move_keeps_the_names() {
        let old = create_catalog();
        let table = read_table(&apply(&raise_level(&old), &comment_on_tag(&old, 0)));
        assert_eq!((table.sent_column_name(&table.tags[0]), table.tags[0].comment.as_deref()), ("host", Some("mine")));
    }

    #[test]
    fn a_dropped_tag_takes_its_name_along() {
        let catalog = raise_level(&create_catalog());
        let table = read_table(&apply(&catalog, &alter(&catalog, RelationChange::DropTag(ColumnId(2)))));
        let names = SentNames { table: Some("m.n".to_owned()), ..SentNames::default() };
        assert_eq!(table.properties, [Property::SentNames(names)]);
    }
}
