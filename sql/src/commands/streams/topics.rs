//! Creates, finds and drops topics and their consumer groups.

use std::sync::Arc;

use model::access::Object;
use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, Database};
use model::replication::pair::HashRange;
use model::schema::Relation;
use model::schema::namespace::PUBLIC;
use model::schema::property::Property;
use model::stream::{Topic, WATCHERS_PER_TABLE_MAX};
use model::watch::{PollOptions, WatchAction, WatchClient, WatcherId};
use model::{DataPlane, Error, Result, error, fail};

use super::control::skip_or_fail;
use super::source::{BoundSource, parse_select};
use super::{choose_by_database, groups};
use crate::commands::objects;
use crate::statement::txn::series_drops::free_names;
use crate::statement::{StatementContext, resolve};
use sql_context::access::Need;
use syntax::parser::markers::Markers;
use syntax::statement::TableName;
use syntax::statement::streams::QueryText;

/// Runs CREATE TOPIC. A topic is in the database of its source, so that they are restored together.
pub(super) async fn create(
    context: &mut StatementContext,
    name: &TableName,
    if_not_exists: bool,
    query: &QueryText,
) -> Result<()> {
    let source = BoundSource::bind(context, query, "topic").await?;
    if source.query.reads_view {
        return Err(error!(FeatureNotSupported, "a topic cannot read a view")
            .with_hint(format!("Read its table {}.", source.table.name)));
    }
    if source.is_aggregate() || Markers::any(&parse_select(&query.text)?) {
        return Err(error!(FeatureNotSupported, "a topic cannot aggregate or partition its rows")
            .with_hint("Create a stream, and a topic on its target."));
    }
    let database = &source.database;
    let scope = context.name_scope();
    if !name.qualifier.is_empty() {
        let (named, schema) = resolve::locate(context.plane(), &scope, name).await?;
        if (named.id, schema) != (database.id, Some(PUBLIC)) {
            fail!(FeatureNotSupported, "a topic must be in the database and schema of its table");
        }
    }
    objects::authorize_creation(context, database, PUBLIC).await?;
    let name = objects::qualify_new_name(PUBLIC, &name.name)?;
    if database.relations.get(&name).is_some_and(|record| record.topic().is_some()) {
        return skip_or_fail(context, if_not_exists, error!(DuplicateObject, "topic \"{name}\" already exists"));
    }
    objects::check_name_free(database, &name)?;
    free_names(context, database.id, vec![name.clone()]).await?;
    let mut record = objects::new_record(name, "topic");
    record.properties.push(Property::Topic(Arc::new(source.query)));
    let edit = RelationEdit { relations: vec![record], ..RelationEdit::default() };
    context.create_objects(CatalogChange::PutRelations { database: database.id, edit }).await.map(|_| ())
}

pub(crate) async fn find(context: &StatementContext, name: &TableName) -> Result<Option<Topic>> {
    let topics = context.plane().catalog().topics().into_iter().filter(|topic| topic.record.name == name.name);
    let found = topics.map(|topic| (topic.clone(), [Some(topic.database.id), None])).collect();
    choose_by_database(context, name, found).await
}

pub(super) fn undefined_topic(name: &TableName) -> Error {
    error!(UndefinedObject, "topic \"{}\" does not exist", resolve::format_table_name(name))
}

/// Runs DROP TOPIC, or DROP CONSUMER GROUP if `group` is given.
pub(super) async fn drop(
    context: &mut StatementContext,
    name: &TableName,
    group: Option<String>,
    if_exists: bool,
) -> Result<()> {
    let Some(topic) = find(context, name).await? else {
        return skip_or_fail(context, if_exists, undefined_topic(name));
    };
    let plane = Arc::clone(&context.engine.plane);
    let suid = topic.record.suid;
    let catalog = plane.catalog();
    let user = context.current_user();
    let known = group.as_ref().and_then(|group| groups::find(&catalog, &topic, group));
    if !known.iter().flat_map(|group| &group.owner).any(|owner| catalog.principal(&user).is_member_of(owner)) {
        context.authorizer().require(Need::Drop, &topic.database, Object::Relation(suid), &name.name).await?;
    }
    let Some(group) = group else {
        return objects::dependents::drop_relation(context, topic.database.id, suid).await;
    };
    let client = topic.group_client(&plane, &group)?;
    if known.is_none()
        && client.poll(HashRange::ALL, PollOptions::default()).await?.iter().all(|(_, summary)| summary.is_none())
    {
        return skip_or_fail(context, if_exists, error!(UndefinedObject, "consumer group \"{group}\" does not exist"));
    }
    groups::store(&*plane, &topic, &group, None).await?;
    client.send(&[HashRange::ALL], WatchAction::End(0)).await
}

/// Checks that a table can get another stream or consumer group.
pub(super) async fn check_watcher_limit(
    plane: &Arc<dyn DataPlane>,
    database: &Database,
    table: &Relation,
) -> Result<()> {
    let watcher = WatcherId { source: table.suid, owner: model::Suid::NEW, group: None };
    let client = WatchClient { plane: Arc::clone(plane), database: database.id, watcher };
    let catalog = plane.catalog();
    for (_, watchers) in client.list().await? {
        if watchers.iter().filter(|watcher| catalog.has_watcher(&watcher.id)).count() >= WATCHERS_PER_TABLE_MAX {
            return Err(error!(
                ProgramLimitExceeded,
                "table \"{}\" already has {WATCHERS_PER_TABLE_MAX} streams and consumer groups", table.name
            )
            .with_hint("SHOW STREAMS and SHOW SUBSCRIPTIONS list them."));
        }
    }
    Ok(())
}
