//! The alert that lists what the conversion to 2.0 has changed, with the statements that undo it.

use model::catalog::attributes::Attribute;
use model::chunk::DAY_US;
use model::options::DatabaseOptions;
use model::quote::{double_quote, quote_standard_literal};
use model::schema::Relation;
use model::time::DAY_MS;
use model::{AlertKind, Catalog};

use crate::context::{AlertCondition, DnodeContext};

/// Returns the alert for a day after a database was converted, if its options, its retention policies or any user's
/// privileges have changed.
pub(super) fn conversion_alert(context: &DnodeContext, catalog: &Catalog) -> Option<AlertCondition> {
    let since_ms = context.world.clock.now_ms() - DAY_MS;
    let mut changes = Vec::new();
    let mut policies = Vec::new();
    let mut is_recent = false;
    for database in catalog.databases.values() {
        let Some(presets) = catalog.presets.databases.get(&database.id) else { continue };
        if presets.converted_ms() <= Some(since_ms.max(0)) {
            continue;
        }
        is_recent = true;
        let name = double_quote(&database.name);
        let tables = database.tables().filter(|table| Some(table.created_ms) <= presets.converted_ms());
        policies.extend(tables.filter_map(|table| describe_retention(&name, table)));
        // An option that has been set since needs no undoing.
        let recommended = DatabaseOptions::recommended();
        let is_unchanged = |option: &&[&str]| match option[0] {
            "KEEP" => database.options.keep_minutes == recommended.keep_minutes,
            _ => database.options.wal_level == recommended.wal_level,
        };
        let former = presets.settings.get(Attribute::FormerOptions.key());
        let words: Vec<_> = former.iter().flat_map(|options| options.split(' ')).collect();
        let options: Vec<_> = words.chunks(2).filter(is_unchanged).flatten().copied().collect();
        changes.extend((!options.is_empty()).then(|| format!("ALTER DATABASE {name} {}", options.join(" "))));
    }

    // A grant that a statement has made has a time, and one of the conversion has none.
    let was_converted = |name: &&String| {
        catalog.principal(name).has_all_everywhere(name) && !catalog.access_times.roles.contains_key(*name)
    };
    let users = catalog.users.keys().filter(|_| is_recent).filter(was_converted);
    changes.extend(users.map(|name| format!("REVOKE ALL ON *.* FROM {}", double_quote(name))));

    let message = format!(
        "databases of an earlier release now sync each commit and keep rows for 100 years, and its users with default \
         access have ALL ON *.*. These statements undo that: {}",
        changes.join("; ")
    );
    let parts: Vec<_> = (!changes.is_empty()).then_some(message).into_iter().chain(policies).collect();
    (!parts.is_empty()).then(|| (context.dnode(), AlertKind::Converted, parts.join(". ")))
}

/// Tells how much longer a table's retention policy keeps rows, now that it deletes whole chunk intervals.
fn describe_retention(database: &str, table: &Relation) -> Option<String> {
    const HOUR_US: i64 = DAY_US / 24;
    table.hypertable()?.retention.as_ref()?;
    let interval = table.chunk_interval()?;
    let units = [(DAY_US, "day"), (HOUR_US, "hour"), (60_000_000, "minute"), (1_000_000, "second"), (1, "microsecond")];
    let (unit, word) = units.into_iter().find(|(unit, _)| interval % unit == 0)?;
    let (_, shorter) = units.into_iter().find(|(unit, _)| *unit < interval)?;
    let name = format!("{database}.{}.{}", double_quote(table.schema_name()), double_quote(table.local_name()));
    Some(format!(
        "The retention policy of {name} now keeps rows up to {} {word}{} longer. This shortens that: \
         SELECT set_chunk_time_interval({}, interval '1 {shorter}')",
        interval / unit,
        if interval == unit { "" } else { "s" },
        quote_standard_literal(&name)
    ))
}
