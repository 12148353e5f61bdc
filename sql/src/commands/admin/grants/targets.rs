//! Resolves the objects that GRANT, REVOKE and OWNER TO name.

use std::sync::Arc;

use model::access::Object;
use model::catalog::Database;
use model::schema::Relation;
use model::schema::definition::Definition;
use model::schema::namespace::split_name;
use model::{Result, error, fail};

use crate::commands::objects::{self, SchemaObject};
use crate::statement::{StatementContext, resolve};
use sql_context::access::Need;
use syntax::statement::{ObjectClass, ObjectKind, TableName};

/// An object that has an owner and grants.
pub(super) struct AccessTarget {
    pub(super) database: Arc<Database>,
    pub(super) object: Object,
    /// The word for the object's kind in messages.
    pub(super) noun: &'static str,
    /// The stored name.
    pub(super) name: String,
}

impl AccessTarget {
    pub(super) fn of_database(database: Arc<Database>, object: Object) -> Self {
        Self { name: database.name.clone(), database, object, noun: "database" }
    }

    pub(super) fn of_schema(database: Arc<Database>, name: &str) -> Result<Self> {
        if sql_context::catalogs::is_system_schema(name) {
            fail!(FeatureNotSupported, "the owner and privileges of system schema \"{name}\" cannot be changed");
        }
        let object = Object::schema(&database, name).ok_or_else(|| resolve::undefined_schema(name))?;
        Ok(Self { database, object, noun: "schema", name: name.to_owned() })
    }

    /// Looks up a schema of the current database.
    pub(super) async fn find_schema(context: &StatementContext, name: &str) -> Result<Self> {
        Self::of_schema(resolve::database(context.plane(), &context.database).await?, name)
    }

    /// Looks up a schema, table, view or sequence.
    pub(super) async fn find(context: &StatementContext, kind: ObjectKind, name: &TableName) -> Result<Self> {
        if kind == ObjectKind::Schema {
            return Self::find_schema(context, &name.name).await;
        }
        let Some((database, found)) = objects::find(context, name).await? else {
            if let Some(topic) = crate::commands::streams::topics::find(context, name).await? {
                return Ok(Self::of_object(topic.database, &SchemaObject::Table(topic.record)));
            }
            resolve::table(context.plane(), &context.name_scope(), name, Need::Alter).await?;
            return Err(error!(FeatureNotSupported, "a child table has the owner and privileges of its super table")
                .with_hint("To select child tables, use GRANT … ON super_table WITH tag = value TO …."));
        };
        let is_view = matches!(&found, SchemaObject::Table(table) if table.materialized_query().is_some());
        if kind != ObjectKind::Table && kind != if is_view { ObjectKind::View } else { found.kind() } {
            fail!(WrongObjectType, "\"{}\" is not a {}", name.name, kind.noun());
        }
        Ok(Self::of_object(database, &found))
    }

    pub(super) fn of_object(database: Arc<Database>, found: &SchemaObject) -> Self {
        Self { database, object: found.access_object(), noun: found.kind().noun(), name: found.name().to_owned() }
    }

    /// Returns the topic, function, enum or extension that a record stands for.
    pub(super) fn of_record(database: &Arc<Database>, record: &Relation) -> Self {
        let noun = match record.definition() {
            Some(Definition::Function(_)) => "function",
            Some(Definition::Enum(_)) => "type",
            Some(Definition::Extension) => "extension",
            None => "topic",
        };
        Self { database: Arc::clone(database), object: Object::Relation(record.suid), noun, name: record.name.clone() }
    }

    /// Returns the objects of one class in this schema.
    pub(super) fn list_contents(&self, class: ObjectClass) -> Vec<Self> {
        let is_inside = |stored: &str| split_name(stored).0 == self.name;
        let records = self.database.relations.values().filter(|record| !record.is_hidden() && is_inside(&record.name));
        let views = self.database.views.values().filter(|view| is_inside(&view.name)).cloned().map(SchemaObject::View);
        let found: Vec<SchemaObject> = match class {
            ObjectClass::Tables => {
                records.filter(|record| record.is_table()).cloned().map(SchemaObject::Table).chain(views).collect()
            }
            ObjectClass::Sequences => {
                records.flat_map(Relation::sequences).map(|sequence| SchemaObject::Sequence(sequence.into())).collect()
            }
            ObjectClass::Functions => Vec::new(),
        };
        found.iter().map(|object| Self::of_object(Arc::clone(&self.database), object)).collect()
    }

    /// Returns the definition of the object, if it is a table.
    pub(super) fn table(&self) -> Option<&Arc<Relation>> {
        let Object::Relation(suid) = self.object else { return None };
        self.database.relations.get_by_suid(suid)
    }

    /// Returns the table with the object's rows, if it is a materialized view.
    pub(super) fn materialized_table(&self) -> Option<Self> {
        let table = self.database.materialized_table(&self.name).filter(|_| self.noun == "view")?;
        Some(Self::of_object(Arc::clone(&self.database), &SchemaObject::Table(Arc::clone(table))))
    }

    pub(super) fn local_name(&self) -> &str {
        split_name(&self.name).1
    }

    /// Returns whether the session's current user may act as the owner.
    pub(super) fn is_owned_by(&self, context: &StatementContext) -> bool {
        context.plane().catalog().principal(&context.current_user()).owns(self.database.id, &self.object)
    }

    pub(super) fn require_ownership(&self, context: &StatementContext) -> Result<()> {
        if !self.is_owned_by(context) {
            fail!(InsufficientPrivilege, "must be owner of {} {}", self.noun, self.local_name());
        }
        Ok(())
    }
}
