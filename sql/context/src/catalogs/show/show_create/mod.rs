//! SHOW CREATE: generates the statement that recreates a table, view or database, in the dialect of the current
//! session.

mod constraints;

use std::fmt::Write as _;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use arrow::datatypes::{DataType as Arrow, Field, Schema};
use model::catalog::presets::Lifetime;
use model::catalog::{Database, View};
use model::quote::{double_quote, quote_literal, quote_with_backticks};
use model::schema::namespace::split_name;
use model::schema::sequence::{Identity, SequenceOptions, serial_default};
use model::schema::{Column, Relation, RelationKind, Table, final_window, sent_names};
use model::{DataType, Error, Result, Value};

use crate::catalogs::names::quote_ident;
use crate::catalogs::tdengine::format_minutes;
use syntax::parser::from_stored_text;
use syntax::statement::ParserOptions;

/// Generates CREATE statements in the dialect of one session.
#[derive(Clone, Copy, Default)]
pub struct DefinitionWriter {
    /// The session's rules for quotes and backslashes.
    pub parser_options: ParserOptions,
    /// Whether names, tags and durations are formatted as TDengine prints them.
    pub tdengine_results: bool,
    /// Whether the session makes a time series of a table whose first column is a TIMESTAMP.
    pub is_tdengine_dialect: bool,
}

impl DefinitionWriter {
    /// Returns the result of SHOW CREATE TABLE: one row with the columns `Table` and `Create Table`. `lifetime` is the
    /// TTL or KEEP option to print. It is ignored for a child table, which carries its own TTL.
    pub fn show_table(self, database: &Database, table: &Table, lifetime: Option<Lifetime>) -> Result<RecordBatch> {
        let (name, text) = match table {
            Table::Relation(relation) => (&relation.name, self.create_relation(database, relation)?),
            Table::Child(child) => {
                let tags: Vec<_> = child.parent.tags.iter().map(|tag| self.quote_name(&tag.name)).collect();
                let pairs = child.parent.tags.iter().zip(&child.tags);
                let precision = database.options.precision;
                let values: Vec<_> =
                    pairs.map(|(tag, value)| self.format_tag(tag.data_type, value, precision)).collect();
                let mut text = format!(
                    "CREATE TABLE {} USING {} ({}) TAGS ({})",
                    self.quote_name(&child.name),
                    self.quote_name(&child.parent.name),
                    tags.join(", "),
                    values.join(", ")
                );
                if let Some(comment) = final_window::dump_comment(child.comment.as_deref(), child.final_window) {
                    let _ = write!(text, " COMMENT {}", quote_literal(&comment));
                }
                (&child.name, text)
            }
        };
        let lifetime = if let Table::Child(child) = table { child.ttl.map(Lifetime::Ttl) } else { lifetime };
        let text = append_lifetime(text, lifetime);
        let text = match table {
            Table::Relation(relation) => {
                text + &self.format_indexes(relation)?
                    + &self.format_own_comment(relation)
                    + &self.format_nullable_time(relation)
            }
            Table::Child(_) => text,
        };
        definition_batch("Table", "Create Table", name, text)
    }

    /// Returns the result of SHOW CREATE DATABASE: one row with the columns `Database` and `Create Database`.
    pub fn show_database(self, database: &Database, catalog: &model::Catalog, shows_urls: bool) -> Result<RecordBatch> {
        let options = &database.options;
        let keep = options.keep_minutes.map(|minutes| format_minutes(minutes, self.tdengine_results)).join(",");
        let mut text = format!(
            "CREATE DATABASE {} BUFFER {} CACHESIZE {} CACHEMODEL '{}' COMP {} DURATION {} WAL_FSYNC_PERIOD {} MAXROWS \
             {} MINROWS {} STT_TRIGGER {} KEEP {keep} PAGES {} PAGESIZE {} PRECISION '{}' REPLICA {} WAL_LEVEL {} \
             VGROUPS {} SINGLE_STABLE {} WAL_RETENTION_PERIOD {} WAL_RETENTION_SIZE {}",
            self.quote_name(&database.name),
            options.buffer_mb,
            options.cachesize_mb,
            options.cachemodel.name(),
            options.comp,
            // ALTER DATABASE may have made KEEP shorter than CREATE DATABASE accepts with this DURATION.
            format_minutes(options.duration_minutes.min(options.keep_minutes[0] / 3), self.tdengine_results),
            options.wal_fsync_period_ms,
            options.maxrows,
            options.minrows,
            options.stt_trigger,
            options.pages,
            options.pagesize_kb,
            options.precision.name(),
            options.replica,
            options.wal_level,
            options.vgroups,
            u8::from(options.single_stable),
            options.wal_retention_period_s,
            options.wal_retention_size_kb,
        );

        if let Some(comment) = &options.comment {
            let _ = write!(text, " COMMENT {}", quote_literal(comment));
        }
        for option in model::catalog::attributes::Attribute::CARDINALITY {
            if let Some(value) = catalog.database_attribute(database.id, option) {
                let _ = write!(text, " {} {value}", option.keyword());
            }
        }
        if let Some(zone) = catalog.work.leader_zones.get(&database.id) {
            let _ = write!(text, " LEADER_ZONE {}", quote_literal(zone));
        }

        if let Some(archive) = catalog.recovery.archives.get(&database.id).filter(|_| shows_urls) {
            let _ = match catalog.remote_wals.get(&database.id) {
                Some(linger_ms) => write!(text, " WAL_REMOTE {} LINGER {linger_ms}", quote_literal(&archive.url)),
                None => {
                    write!(text, " WAL_ARCHIVE {} ARCHIVE_INTERVAL {}", quote_literal(&archive.url), archive.interval_s)
                }
            };
            if let Some(topic) = catalog.remote_wals.get(&database.id).and(catalog.wal_topics.get(&archive.url)) {
                let _ = write!(text, " VIA {}", quote_literal(topic));
            }
        }
        if let Some(cold) = catalog.cold.databases.get(&database.id).filter(|_| shows_urls) {
            let _ = write!(text, " COLD_STORAGE {} COLD_AFTER {}m", quote_literal(&cold.url), cold.after_minutes);
        }

        definition_batch("Database", "Create Database", &database.name, text)
    }

    /// Returns the result of SHOW CREATE DATABASE for a system database, which has no options.
    pub fn show_system_database(self, name: &str) -> Result<RecordBatch> {
        definition_batch("Database", "Create Database", name, format!("CREATE DATABASE {}", self.quote_name(name)))
    }

    /// Returns the result of SHOW CREATE VIEW: one row with the columns `View` and `Create View`.
    pub fn show_view(self, view: &View) -> Result<RecordBatch> {
        definition_batch(
            "View",
            "Create View",
            &view.name,
            format!(
                "CREATE VIEW {} AS {}",
                self.quote_stored_name(&view.name),
                from_stored_text(&view.query, self.parser_options)?
            ),
        )
    }

    pub(crate) fn create_relation(self, database: &Database, relation: &Relation) -> Result<String> {
        let word = if relation.kind == RelationKind::Super { "STABLE" } else { "TABLE" };
        let mut columns: Vec<_> = relation
            .columns
            .iter()
            .map(|column| self.create_column(database, relation, column))
            .collect::<Result<_>>()?;
        columns.extend(self.format_constraints(database, relation)?);
        let mut text = format!("CREATE {word} {} ({})", self.quote_stored_name(&relation.name), columns.join(", "));
        if !relation.tags.is_empty() {
            let tags: Vec<_> =
                relation.tags.iter().map(|tag| self.create_column(database, relation, tag)).collect::<Result<_>>()?;
            let _ = write!(text, " TAGS ({})", tags.join(", "));
        }

        let first_is_time = relation.columns.first().is_some_and(|column| column.data_type.is_timestamp());
        // State the kind of table where the columns and the session's dialect could imply another one.
        let mut options = Vec::new();
        if relation.series().starts_with('.') {
            options.push("kind = 'plain', placement = 'spread'".to_owned());
        } else if relation.kind == RelationKind::Plain && relation.primary_key.is_empty() && first_is_time {
            options.push("kind = 'plain'".to_owned());
        } else if relation.kind == RelationKind::Normal && !self.is_tdengine_dialect {
            options.push("kind = 'series'".to_owned());
        }
        if let Some(hypertable) = relation.hypertable().filter(|hypertable| hypertable.bucket_width.is_none())
            && let Some(time) = relation.columns.iter().find(|column| column.id == hypertable.time)
        {
            options.push(format!("tsdb.hypertable, tsdb.partition_column = {}", quote_literal(&time.name)));
            let segments = crate::catalogs::hypertables::format_segments(relation);
            options.extend(segments.map(|names| format!("tsdb.segmentby = {}", quote_literal(&names))));
            let interval = relation.hypertable_options().interval.map(|length| format_chunk_interval(length, time));
            options.extend(interval.map(|interval| format!("tsdb.chunk_interval = {interval}")));
            options.extend(relation.is_sharded().then(|| "placement = 'sharded'".to_owned()));
        }
        if !options.is_empty() {
            let _ = write!(text, " WITH ({})", options.join(", "));
        }

        let policies = crate::catalogs::jobs::describe_policies(relation);
        if !policies.is_empty() {
            let _ = write!(text, " /* policies: {} */", policies.join(", "));
        }
        let sent_name = relation.stored_sent_names().and_then(|names| names.table.as_deref());
        if let Some(comment) = sent_name.map(sent_names::format_comment).or_else(|| relation.comment.clone()) {
            let _ = write!(text, " COMMENT {}", quote_literal(&comment));
        }
        Ok(text)
    }

    /// Returns a further statement if a hypertable allows rows without a time, which a new one does not.
    fn format_nullable_time(self, relation: &Relation) -> String {
        let time = relation.time_column().filter(|time| time.nullable && !relation.is_continuous_aggregate());
        let Some(time) = time else { return String::new() };
        let table = self.quote_stored_name(&relation.name);
        format!("; ALTER TABLE {table} ALTER COLUMN {} DROP NOT NULL", self.quote_name(&time.name))
    }

    /// Returns a further statement for the comment of a table whose COMMENT clause is taken by its sent name.
    fn format_own_comment(self, relation: &Relation) -> String {
        let has_sent_name = relation.stored_sent_names().is_some_and(|names| names.table.is_some());
        let Some(comment) = relation.comment.as_ref().filter(|_| has_sent_name) else { return String::new() };
        format!("; COMMENT ON TABLE {} IS {}", self.quote_stored_name(&relation.name), quote_literal(comment))
    }

    fn create_column(self, database: &Database, relation: &Relation, column: &Column) -> Result<String> {
        let enum_record = relation.enum_of(column.id).and_then(|found| database.relations.get_by_series(&found.series));
        let data_type = match column.data_type {
            _ if let Some(record) = enum_record => self.quote_stored_name(&record.name),
            // FLOAT would make a double in a new plain table.
            DataType::Float if !relation.is_time_series() => "REAL".to_owned(),
            _ if column.is_serial_key() => "BIGSERIAL".to_owned(),
            other => other.to_string(),
        };
        let mut text = format!("{} {data_type}", self.quote_name(&column.name));

        let compression = &column.compression;
        for (word, value) in
            [("ENCODE", &compression.encode), ("COMPRESS", &compression.compress), ("LEVEL", &compression.level)]
        {
            if let Some(value) = value {
                let _ = write!(text, " {word} {}", quote_literal(value));
            }
        }

        if relation.is_time_series() && column.id == model::ColumnId::SECOND_KEY {
            return Ok(text + " COMPOSITE KEY");
        }
        // Earlier releases stored the NOT NULL and DEFAULT of a tag, and ignored them.
        let is_tag = relation.tags.iter().any(|tag| tag.id == column.id);
        if !column.nullable
            && !is_tag
            && column.id != model::ColumnId::KEY
            && !relation.primary_key.contains(&column.id)
        {
            text.push_str(" NOT NULL");
        }

        if let Some(generated) = relation.generated_columns().find(|generated| generated.column == column.id) {
            let _ = write!(
                text,
                " GENERATED ALWAYS AS ({}) STORED",
                from_stored_text(&generated.expression, self.parser_options)?
            );
        }
        if let Some((kind, options)) =
            relation.sequence_of(column).and_then(|sequence| Some((sequence.identity?, sequence.options)))
        {
            let _ = write!(
                text,
                " GENERATED {} AS IDENTITY",
                if kind == Identity::Always { "ALWAYS" } else { "BY DEFAULT" }
            );
            if options != SequenceOptions::ascending(column.data_type) {
                let SequenceOptions { start, increment, min, max, cache, cycle, .. } = options;
                let cycle = if cycle { " CYCLE" } else { "" };
                let _ = write!(
                    text,
                    " (START {start} INCREMENT {increment} MINVALUE {min} MAXVALUE {max} CACHE {cache}{cycle})"
                );
            }
        } else if let Some(sequence) =
            database.sequences_owned_by(relation).find(|sequence| sequence.key() == (relation.suid, column.id))
            && let (_, name) = split_name(&sequence.name)
            && sequence.definition.name.as_deref() != Some(name)
        {
            // The sequence of a restored copy has another name than its default says.
            let _ = write!(text, " DEFAULT {}", from_stored_text(&serial_default(name), self.parser_options)?);
        } else if let Some(default) = column.default.as_ref().filter(|_| !is_tag) {
            let _ = write!(text, " DEFAULT {}", from_stored_text(default, self.parser_options)?);
        }

        let sent_name = relation.sent_column_name(column);
        if sent_name != column.name {
            let _ = write!(text, " COMMENT {}", quote_literal(&sent_names::format_comment(sent_name)));
        }
        Ok(text)
    }

    /// Quotes the name of a table or view, with its schema unless that is `public`.
    fn quote_stored_name(self, stored: &str) -> String {
        stored.split('.').map(|part| self.quote_name(part)).collect::<Vec<_>>().join(".")
    }

    fn quote_name(self, name: &str) -> String {
        if self.tdengine_results || self.parser_options.may_have_escapes(name) {
            quote_with_backticks(name)
        } else {
            quote_ident(name)
        }
    }

    fn format_tag(self, data_type: DataType, value: &Value, precision: model::Precision) -> String {
        match value {
            Value::Int(ticks) if data_type == DataType::Timestamp => {
                // Only microseconds can be finer than a number.
                let finer = chrono::DateTime::from_timestamp_micros(*ticks)
                    .filter(|_| ticks % precision.ticks_per_number() != 0);
                finer.map_or_else(
                    || (ticks / precision.ticks_per_number()).to_string(),
                    |time| format!("'{}+00'", time.naive_utc()),
                )
            }
            Value::Text(text) if self.tdengine_results && !text.contains(['"', '\\']) => double_quote(text),
            _ => format_literal(data_type, value),
        }
    }
}

/// Appends the TTL or KEEP option to a CREATE statement.
pub(crate) fn append_lifetime(create: String, lifetime: Option<Lifetime>) -> String {
    match lifetime {
        Some(Lifetime::Ttl(ttl)) => format!("{create} TTL {}", ttl.days),
        Some(Lifetime::KeepMinutes(minutes)) => format!("{create} KEEP {minutes}m"),
        None => create,
    }
}

fn definition_batch(first: &str, second: &str, name: &str, text: String) -> Result<RecordBatch> {
    let fields = [first, second].map(|name| Field::new(name, Arrow::Utf8, false));
    let arrays: Vec<ArrayRef> = vec![Arc::new(StringArray::from(vec![name])), Arc::new(StringArray::from(vec![text]))];
    RecordBatch::try_new(Arc::new(Schema::new(fields.to_vec())), arrays).map_err(Error::internal)
}

/// Formats a tag value as a literal for a TAGS clause.
fn format_literal(data_type: DataType, value: &Value) -> String {
    match value {
        Value::Null => "NULL".into(),
        Value::Bool(value) => value.to_string(),
        Value::Int(days) if data_type == DataType::Date => {
            let midnight = chrono::DateTime::from_timestamp(days * 86_400, 0);
            midnight.map_or_else(|| days.to_string(), |midnight| format!("'{}'", midnight.date_naive()))
        }
        Value::Float(value) if !value.is_finite() => format!("'{value}'"),
        Value::Int(value) => value.to_string(),
        Value::UInt(value) => value.to_string(),
        Value::Float(value) => value.to_string(),
        Value::Decimal(digits) => match data_type {
            DataType::Decimal(_, scale) if scale > 0 => format_decimal(*digits, scale),
            _ => digits.to_string(),
        },
        Value::Text(text) => quote_literal(text),
        Value::Bytes(bytes) => format!("'\\x{}'", hex::encode(bytes)),
    }
}

fn format_decimal(digits: i128, scale: i8) -> String {
    let scale = usize::from(scale.unsigned_abs());
    let text = format!("{:0>width$}", digits.unsigned_abs(), width = scale + 1);
    let (whole, rest) = text.split_at(text.len() - scale);
    format!("{}{whole}.{rest}", if digits < 0 { "-" } else { "" })
}

/// Returns the length of a chunk as an interval if it is a whole number of seconds, and otherwise as a number.
fn format_chunk_interval(length: i64, time: &model::schema::Column) -> String {
    const UNITS: [(&str, i64); 4] =
        [("day", 86_400_000_000), ("hour", 3_600_000_000), ("minute", 60_000_000), ("second", 1_000_000)];
    match UNITS.iter().find(|(_, micros)| length % micros == 0).filter(|_| !time.data_type.is_integer()) {
        Some((unit, micros)) if length == *micros => format!("'1 {unit}'"),
        Some((unit, micros)) => format!("'{} {unit}s'", length / micros),
        None => length.to_string(),
    }
}
