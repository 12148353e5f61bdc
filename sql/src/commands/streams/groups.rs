//! Lists consumer groups in the catalog, for their owners and for the other site of a pair.

use model::access::{Object, Permission, Privileges};
use model::catalog::CatalogChange;
use model::schema::Relation;
use model::schema::property::Property;
use model::stream::{ConsumerGroup, Topic};
use model::{Catalog, DataPlane, Result, SqlState, error};

/// Returns the present record of a group, preferably that of this site.
pub(super) fn find(catalog: &Catalog, topic: &Topic, name: &str) -> Option<ConsumerGroup> {
    catalog
        .relation(topic.record.suid)?
        .1
        .groups()
        .filter(|group| group.name == name)
        .min_by_key(|group| group.is_remote)
        .cloned()
}

/// Checks that a user may take the rows of a group that belongs to `owner`.
pub(super) fn authorize(catalog: &Catalog, user: &str, topic: &Topic, name: &str, owner: Option<&str>) -> Result<()> {
    let principal = catalog.principal(user);
    let database = topic.database.id;
    let object = Object::Relation(topic.record.suid);
    let is_own = match owner {
        Some(owner) => principal.is_member_of(owner),
        None => principal.permission(Privileges::SELECT, database, &object) == Permission::Full,
    };
    if is_own || principal.has_directly(Privileges::SELECT, database, &object) {
        return Ok(());
    }
    Err(error!(InsufficientPrivilege, "consumer group \"{name}\" belongs to another user")
        .with_hint("Choose another name, or ask for SUBSCRIBE on the whole topic."))
}

/// Adds this site's record of a group unless it has one. Without `group`, removes all records with the name.
pub(super) async fn store(
    plane: &dyn DataPlane,
    topic: &Topic,
    name: &str,
    group: Option<ConsumerGroup>,
) -> Result<()> {
    loop {
        let catalog = plane.catalog();
        let database = topic.database.id;
        let Some((_, stored)) = catalog.relation(topic.record.suid) else { return Ok(()) };
        let mut record = Relation::clone(stored);
        match &group {
            Some(_) if find(&catalog, topic, name).is_some_and(|known| !known.is_remote) => {}
            Some(group) => record.properties.push(Property::Group(group.clone())),
            None => {
                record.properties.retain(|property| !matches!(property, Property::Group(known) if known.name == name))
            }
        }
        if record == **stored {
            return Ok(());
        }
        match plane.change_catalog(CatalogChange::put_relation(database, record)).await {
            Err(error) if error.state() == SqlState::SerializationFailure => _ = plane.refresh().await?,
            outcome => return outcome.map(drop),
        }
    }
}
