//! Generates `pg_sequence`, `pg_sequences` and `information_schema.sequences`.

use model::access::Privileges;

use super::acls::ListedAcl;
use super::information_schema::{name_cells, yes_or_no};
use crate::catalogs::objects::ClassKind;
use crate::catalogs::rows::RowsBuilder;
use crate::catalogs::{CatalogContext, names, visibility};

/// Generates the relation that `rows.relation()` selects.
pub(crate) fn add_rows(context: &CatalogContext, rows: &mut RowsBuilder) {
    for class in context.database_objects().select_classes(rows) {
        let ClassKind::Sequence(sequence) = &class.kind else { continue };
        let options = sequence.options;
        let (pg_type, _) = names::column_type(sequence.options.data_type);

        match rows.relation().name {
            "pg_sequence" => rows.add([
                ("seqrelid", class.oid.into()),
                ("seqtypid", pg_type.oid.into()),
                ("seqstart", options.start.into()),
                ("seqincrement", options.increment.into()),
                ("seqmax", options.max.into()),
                ("seqmin", options.min.into()),
                ("seqcache", options.cache.into()),
                ("seqcycle", options.cycle.into()),
            ]),
            _ if context.search_path.is_foreign_temporary(&class.schema) => {}
            "pg_sequences" => {
                let is_readable =
                    visibility::has_privilege(context, Privileges::SELECT.with(Privileges::USAGE), &class.object());
                let state = context.sequences.as_ref().filter(|_| is_readable).map(|values| values.state(sequence));
                rows.add([
                    ("schemaname", (&class.schema).into()),
                    ("sequencename", (&class.name).into()),
                    ("sequenceowner", ListedAcl::of_class(context, class).owner.into()),
                    ("data_type", pg_type.oid.into()),
                    ("start_value", options.start.into()),
                    ("min_value", options.min.into()),
                    ("max_value", options.max.into()),
                    ("increment_by", options.increment.into()),
                    ("cycle", options.cycle.into()),
                    ("cache_size", options.cache.into()),
                    ("last_value", state.filter(|state| state.is_called).map(|state| state.last).into()),
                ]);
            }
            // The remaining arms are for `information_schema.sequences`, which leaves out those of identity columns.
            _ if sequence.identity.is_some() || !visibility::is_listed(context, &class.object()) => {}
            _ => {
                let columns = ["sequence_catalog", "sequence_schema", "sequence_name"];
                rows.add(name_cells(context, columns, &class.schema, &class.name).into_iter().chain([
                    ("data_type", names::format_type(pg_type.oid, None).into()),
                    ("numeric_precision", (pg_type.len * 8).into()),
                    ("numeric_precision_radix", 2.into()),
                    ("numeric_scale", 0.into()),
                    ("start_value", options.start.to_string().into()),
                    ("minimum_value", options.min.to_string().into()),
                    ("maximum_value", options.max.to_string().into()),
                    ("increment", options.increment.to_string().into()),
                    ("cycle_option", yes_or_no(options.cycle)),
                ]));
            }
        }
    }
}
