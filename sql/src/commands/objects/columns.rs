//! Connects the columns of a new or altered table to sequences: SERIAL, identity, and defaults that call `nextval`.

use std::sync::Arc;

use model::catalog::Database;
use model::schema::namespace::{is_temporary_schema, split_name, stored_name};
use model::schema::sequence::{Identity, Sequence, SequenceDefinition, sequence_reference, serial_default};
use model::schema::{Column, Relation};
use model::{Result, error, fail};

use super::sequences::{alter_options, resolve_options, restart};
use super::{check_name_free, qualify_new_name};
use crate::statement::{StatementContext, notice_skipped};
use sql_context::catalogs::names::parse_ident;
use sql_context::catalogs::namespaces::{SequenceValues, find_sequence};
use syntax::parser::map_sequence_names;
use syntax::pgtype::PgType;
use syntax::statement::{ColumnSequence, SequenceClauses};

/// Changes the default or the sequence of one column in the new definition of a table.
pub(crate) struct SequenceBinder<'a> {
    pub(crate) context: &'a mut StatementContext,
    pub(crate) database: &'a Database,
    pub(crate) table: &'a mut Relation,
    /// The position of the column.
    pub(crate) at: usize,
}

impl SequenceBinder<'_> {
    fn column(&self) -> &Column {
        &self.table.columns[self.at]
    }

    fn describe_column(&self) -> String {
        format!("column \"{}\" of relation \"{}\"", self.column().name, self.table.local_name())
    }

    /// Completes a new column. `declared` is its SERIAL type or its identity clause.
    pub(crate) fn define(&mut self, declared: Option<&ColumnSequence>) -> Result<()> {
        let default = self.table.columns[self.at].default.take();
        match declared {
            Some(change) => self.change(change),
            None => self.set_default(default),
        }
    }

    /// Sets the default to a text that a user wrote, with the sequences in it resolved by the search path.
    pub(crate) fn set_default(&mut self, default: Option<String>) -> Result<()> {
        if self.table.identity(self.column().id).is_some() {
            fail!(SyntaxError, "{} is an identity column", self.describe_column());
        }
        // The column's own sequence outlives the default that implied it.
        if let Some(sequence) = self.table.sequence_of(self.column()) {
            self.table.put_sequence(sequence);
        }
        let (pg_type, _) = PgType::from_column_type(self.column().data_type);
        let column_type = super::binding::find_time_type(pg_type);
        let default = default.map(|text| super::binding::bind_default(self.context, &text, column_type)).transpose()?;
        self.table.columns[self.at].default.clone_from(&default);
        let Some(default) = default else { return Ok(()) };
        // The defaults of this column and of later ones are not bound yet, and may only look like a SERIAL's.
        let earlier = self.table.columns[..self.at].iter().filter_map(|column| self.table.sequence_of(column));
        let own: Vec<_> = earlier.map(|definition| self.to_sequence(definition).name).collect();
        let bound = bind_sequences(self.context, self.database, self.table.schema_name(), &own, &default)?;
        self.table.columns[self.at].default = Some(bound);
        Ok(())
    }

    /// Gives a column that LIKE has copied from `source` the same identity, or else the use of the same sequence.
    pub(crate) fn copy_from(&mut self, source: &Relation, with_identity: bool) {
        let Some((original, definition)) =
            source.column(&self.column().name).and_then(|column| Some((column, source.sequence_of(column)?)))
        else {
            return;
        };
        let column = self.column().id;
        let name = self.choose_name();
        if definition.identity.is_some() {
            self.table.columns[self.at].default = with_identity.then(|| serial_default(&name));
            if with_identity {
                self.table.put_sequence(SequenceDefinition { column, name: Some(name), comment: None, ..definition });
            }
        } else if self.column().serial_name().is_some() {
            let shared = super::own_sequence(self.database, source, original)
                .filter(|_| !is_temporary_schema(source.schema_name()));
            self.table.columns[self.at].default =
                Some(serial_default(&shared.map_or(name, |sequence| sequence_reference(&sequence.name))));
        }
    }

    /// Carries the counter of the column's sequence over to `successor`, which is about to replace the column.
    pub(crate) async fn pass_counter_to(&self, successor: model::ColumnId) -> Result<()> {
        let Some(definition) = self.table.sequence_of(self.column()) else { return Ok(()) };
        let state = self.context.sequences.state(&self.to_sequence(definition.clone()));
        if !state.is_called && state.last == definition.options.start {
            return Ok(());
        }
        let moved = self.to_sequence(SequenceDefinition { column: successor, ..definition });
        self.context.sequences.set_value(&moved, state.last, state.is_called).await
    }

    /// Adds, alters or drops the column's own sequence.
    pub(crate) fn change(&mut self, change: &ColumnSequence) -> Result<()> {
        let identity = self.table.sequence_of(self.column()).filter(|sequence| sequence.identity.is_some());
        match (change, identity) {
            (ColumnSequence::Serial, _) => {
                self.table.columns[self.at].default = Some(serial_default(&self.choose_name()))
            }
            (ColumnSequence::AddIdentity(kind, clauses), None) => self.add_identity(*kind, clauses)?,
            (ColumnSequence::AddIdentity(..), Some(_)) => {
                fail!(ObjectNotInPrerequisiteState, "{} is already an identity column", self.describe_column())
            }
            (ColumnSequence::SetIdentity(kind, clauses), Some(definition)) => {
                if clauses.data_type.is_some() || clauses.owned_by.is_some() || clauses.name.is_some() {
                    fail!(SyntaxError, "AS, OWNED BY and SEQUENCE NAME cannot be set for an identity column");
                }
                let (altered, value) = alter_options(self.context, &self.to_sequence(definition), clauses)?;
                value.map_or(Ok(()), |value| restart(self.context, self.database, &altered, value))?;
                self.table
                    .put_sequence(SequenceDefinition { identity: kind.or(altered.identity), ..altered.definition });
            }
            (ColumnSequence::DropIdentity { .. }, Some(definition)) => self.table.remove_sequence(definition.column),
            (ColumnSequence::DropIdentity { if_exists: true }, None) => {
                let message = format!("{} is not an identity column", self.describe_column());
                notice_skipped(self.context, "00000", &message);
            }
            (_, None) => fail!(ObjectNotInPrerequisiteState, "{} is not an identity column", self.describe_column()),
        }
        Ok(())
    }

    fn add_identity(&mut self, kind: Identity, clauses: &SequenceClauses) -> Result<()> {
        let column = self.column();
        let described = self.describe_column();
        if column.nullable {
            fail!(ObjectNotInPrerequisiteState, "{described} must be declared NOT NULL before identity can be added");
        }
        if column.default.is_some() {
            fail!(ObjectNotInPrerequisiteState, "{described} already has a default value");
        }
        if self.table.sequence_of(column).is_some() {
            return Err(
                error!(FeatureNotSupported, "{described} still has its SERIAL sequence").with_hint("Drop it first.")
            );
        }
        if clauses.data_type.is_some() || clauses.owned_by.is_some() || clauses.restart.is_some() {
            fail!(SyntaxError, "AS, OWNED BY and RESTART cannot be given for a new identity column");
        }
        let schema = self.table.schema_name();
        if clauses.name.as_ref().and_then(|name| name.qualifier.last()).is_some_and(|given| given != schema) {
            fail!(ObjectNotInPrerequisiteState, "sequence must be in same schema as table it is linked to");
        }
        let name = clauses.name.as_ref().map_or_else(|| self.choose_name(), |given| given.name.clone());
        check_name_free(self.database, &qualify_new_name(schema, &name)?)?;
        let options = resolve_options(None, &SequenceClauses { data_type: Some(column.data_type), ..clauses.clone() })?;
        let definition =
            SequenceDefinition { options, identity: Some(kind), ..SequenceDefinition::new(column, Some(name.clone())) };
        // The column may still have the counter of an earlier sequence.
        if self.context.plane().catalog().serials.contains_key(&(self.table.suid, column.id)) {
            restart(self.context, self.database, &self.to_sequence(definition.clone()), options.start)?;
        }
        self.table.columns[self.at].default = Some(serial_default(&name));
        self.table.put_sequence(definition);
        Ok(())
    }

    fn to_sequence(&self, definition: SequenceDefinition) -> Sequence {
        Sequence::new(&Arc::new(self.table.clone()), definition)
    }

    /// Returns `table_column_seq`, with a number appended if that name is taken.
    fn choose_name(&self) -> String {
        let stem = format!("{}_{}_seq", self.table.local_name(), self.column().name.replace('.', "_"));
        let mut candidates = [stem.clone()].into_iter().chain((1..u32::MAX).map(|number| format!("{stem}{number}")));
        let is_free =
            |name: &String| check_name_free(self.database, &stored_name(self.table.schema_name(), name)).is_ok();
        candidates.find(is_free).unwrap_or_default()
    }
}

/// Qualifies the sequences in the default or view `text`, which will be stored in `schema`. `own` has the stored names
/// of the sequences that the same statement may be creating.
pub(super) fn bind_sequences(
    context: &StatementContext,
    database: &Database,
    schema: &str,
    own: &[String],
    text: &str,
) -> Result<String> {
    let mut catalogs = context.catalog_context();
    catalogs.database.clone_from(&database.name);
    map_sequence_names(text, |name| {
        let found = find_sequence(&catalogs, name);
        let is_named = |stored: &&String| {
            parse_ident(name)
                .is_some_and(|parts| parts == [split_name(stored).1] || parts == <[_; 2]>::from(split_name(stored)))
        };
        if let Some(stored) = own.iter().find(is_named).filter(|_| found.is_err()) {
            return Ok(Some(sequence_reference(stored)));
        }
        let sequence = found?;
        if catalogs.catalog.relation(sequence.relation.suid).is_some_and(|(owner, _)| owner.id != database.id) {
            fail!(FeatureNotSupported, "a default or view cannot use a sequence of another database");
        }
        if is_temporary_schema(sequence.relation.schema_name()) && !is_temporary_schema(schema) {
            fail!(FeatureNotSupported, "only temporary tables and views can use a temporary sequence");
        }
        Ok(Some(sequence_reference(&sequence.name)))
    })
}
