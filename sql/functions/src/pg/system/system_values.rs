//! Conversions of values that only PostgreSQL's own tools use: `ctid` and option lists.

use datafusion::common::{DataFusionError, Result};
use datafusion::logical_expr::ScalarUDF;
use syntax::pgtype::PgType;

use crate::pg::ArrayLiteral;
use crate::pg::scalar::{Cell, RowFunction, int, text};
use sql_context::error::to_datafusion;

/// The number of row ids in one block of a `ctid`.
const BLOCK_ROWS: i64 = 1 << 15;

/// Returns the functions into which `ctid` and `pg_options_to_table` are rewritten.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    let texts = PgType::TEXT.array_type().unwrap_or(PgType::TEXT);
    let functions = [
        RowFunction::new("pg_ctid", "i", PgType::TEXT, |_, args| {
            let before = int(&args[0])?.saturating_sub(1);
            Ok(format!("({},{})", before / BLOCK_ROWS, before % BLOCK_ROWS + 1).into())
        }),
        RowFunction::new("pg_row_id", "t", PgType::INT8, |_, args| {
            let ctid = text(&args[0])?;
            let (block, offset) = parse_ctid(ctid)?;
            let row_id = block.checked_mul(BLOCK_ROWS).and_then(|start| start.checked_add(offset));
            row_id.filter(|_| (1..=BLOCK_ROWS).contains(&offset)).map(Cell::Int).ok_or_else(|| invalid_ctid(ctid))
        }),
        // pg_dump 18 calls these. False means that nothing was restored, and the planner here needs no statistics.
        RowFunction::new("pg_restore_relation_stats", "a*", PgType::BOOL, |_, _| Ok(Cell::Bool(false)))
            .aliased_as(&["pg_restore_attribute_stats"]),
        // A row keeps its ctid when it is updated.
        RowFunction::new("currtid2", "tt", PgType::TEXT, |_, args| Ok(args[1].clone())),
        // Each vgroup has its own log, so no single position exists. Monitoring tools fail without one.
        RowFunction::new("pg_current_wal_lsn", "", PgType::TEXT, |_, _| Ok("0/0".into())),
        RowFunction::new("pg_last_wal_receive_lsn", "", PgType::TEXT, |_, _| Ok(Cell::Null)),
        RowFunction::new("pg_last_wal_replay_lsn", "", PgType::TEXT, |_, _| Ok(Cell::Null)),
        RowFunction::new("pg_wal_lsn_diff", "tt", PgType::INT8, |_, args| {
            Ok(Cell::Int(parse_lsn(text(&args[0])?)? - parse_lsn(text(&args[1])?)?))
        }),
        RowFunction::new("pg_option_names", "a", texts, |_, args| split_options(&args[0], 0)),
        RowFunction::new("pg_option_values", "a", texts, |_, args| split_options(&args[0], 1)),
    ];
    functions.map(RowFunction::udf).into()
}

pub(in crate::pg) fn parse_ctid(ctid: &str) -> Result<(i64, i64)> {
    let number = |digits: &str| digits.trim().parse().ok().filter(|number: &i64| *number >= 0);
    let parse = || {
        let (block, offset) = ctid.strip_prefix('(')?.strip_suffix(')')?.split_once(',')?;
        number(block).zip(number(offset))
    };
    parse().ok_or_else(|| invalid_ctid(ctid))
}

fn invalid_ctid(ctid: &str) -> DataFusionError {
    to_datafusion(model::error!(InvalidTextRepresentation, "invalid input syntax for type tid: \"{ctid}\""))
}

/// Returns the names (`part` 0) or the values (`part` 1) of an array of `name=value`.
fn split_options(options: &Cell, part: usize) -> Result<Cell> {
    let options = ArrayLiteral::parse(text(options)?).map_err(to_datafusion)?.elements;
    let parts = options.iter().flatten().map(|option| option.splitn(2, '=').nth(part).unwrap_or_default().to_owned());
    Ok(Cell::Texts(parts.collect()))
}

/// Parses a position in PostgreSQL's WAL, such as `16/B374D848`.
fn parse_lsn(text: &str) -> Result<i64> {
    let half = |digits| u32::from_str_radix(digits, 16).ok().map(i64::from);
    let position = text.split_once('/').and_then(|(high, low)| Some(half(high)?.checked_mul(1 << 32)? + half(low)?));
    position.ok_or_else(|| {
        to_datafusion(model::error!(InvalidTextRepresentation, "invalid input syntax for type pg_lsn: \"{text}\""))
    })
}
