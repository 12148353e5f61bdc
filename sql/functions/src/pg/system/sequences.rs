//! The functions that read and change sequences, such as `nextval` and `setval`.

use std::task::{Context, Poll, Waker};

use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::access::Privileges;
use model::schema::namespace::split_name;
use model::schema::sequence::Sequence;
use model::{SqlState, error, fail};
use tokio::runtime::Handle;

use crate::pg::scalar::{Call, Cell, RowFunction, bool, int, text};
use sql_context::access::{AccessCheck, retry_refusal};
use sql_context::catalogs::CatalogContext;
use sql_context::catalogs::namespaces::{SequenceValues, find_sequence};
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::OidNames as _;

/// Returns the sequence functions.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    let functions = [
        RowFunction::new("nextval", "a", PgType::INT8, |call, args| {
            with_sequence(call, &args[0], Privileges::USAGE.with(Privileges::UPDATE), |context, values, sequence| {
                check_writable(context, "nextval")?;
                wait_for(values.next_value(context, sequence))
            })
        }),
        RowFunction::new("setval", "ai?b", PgType::INT8, |call, args| {
            let value = int(&args[1])?;
            let is_called = args.get(2).is_none_or(bool);
            with_sequence(call, &args[0], Privileges::UPDATE, |context, values, sequence| {
                check_writable(context, "setval")?;
                wait_for(values.set_value(sequence, value, is_called)).map(|()| value)
            })
        }),
        RowFunction::new("currval", "a", PgType::INT8, |call, args| {
            with_sequence(call, &args[0], Privileges::USAGE.with(Privileges::SELECT), |_, values, sequence| {
                let value = values.session_value(Some(sequence));
                value.ok_or_else(|| {
                    undefined_value(&format!("currval of sequence \"{}\"", split_name(&sequence.name).1))
                })
            })
        }),
        RowFunction::new("lastval", "", PgType::INT8, |call, _| {
            let value = call.context()?.sequences.as_ref().and_then(|values| values.session_value(None));
            value.map(Cell::from).ok_or_else(|| to_datafusion(undefined_value("lastval")))
        }),
        RowFunction::new("pg_sequence_last_value", "a", PgType::INT8, |call, args| {
            with_sequence(call, &args[0], Privileges::USAGE.with(Privileges::SELECT), |context, values, sequence| {
                let state = wait_for(values.read_state(context, sequence))?;
                Ok(state.is_called.then_some(state.last))
            })
        }),
        // This supplies the column `last_value` of a sequence, which has a value even before the first call.
        RowFunction::new("pg_sequence_value", "a", PgType::INT8, |call, args| {
            with_sequence(call, &args[0], Privileges::SELECT, |context, values, sequence| {
                Ok(wait_for(values.read_state(context, sequence))?.last)
            })
        }),
    ];

    functions.into_iter().map(|function| function.volatile().udf()).collect()
}

/// Returns a function that is always true, but whose arguments the optimizer cannot remove.
pub fn evaluation_marker() -> ScalarUDF {
    RowFunction::new("pg_evaluate", "ib*", PgType::BOOL, |_, _| Ok(true.into())).volatile().udf()
}

/// Returns a function without arguments that is always true, but that the optimizer cannot take for a constant.
pub fn row_marker() -> ScalarUDF {
    RowFunction::new("pg_each_row", "", PgType::BOOL, |_, _| Ok(true.into())).volatile().udf()
}

/// Calls `body` with the sequence that has the name or OID `given`. The user needs one of `privileges`.
fn with_sequence<T: Into<Cell>>(
    call: &Call<'_>,
    given: &Cell,
    privileges: Privileges,
    body: impl FnOnce(&CatalogContext, &dyn SequenceValues, &Sequence) -> model::Result<T>,
) -> Result<Cell> {
    let context = call.context()?.as_ref();
    let given = text(given)?;
    let by_oid = given.parse().ok().and_then(|oid| context.name(PgType::REGCLASS, oid));
    let name = by_oid.as_deref().unwrap_or(given);
    let run = || {
        let Some(values) = &context.sequences else { fail!(FeatureNotSupported, "sequences cannot be used here") };
        let authorize = |sequence: &Sequence| {
            let user = &context.user;
            let check =
                || AccessCheck { catalog: &context.plane.catalog(), user }.require_on_sequence(privileges, sequence);
            wait_for(std::pin::pin!(retry_refusal(&*context.plane, check)))
        };
        let body = |context: &CatalogContext, sequence: &Sequence| {
            authorize(sequence).and_then(|()| body(context, values.as_ref(), sequence))
        };
        match find_sequence(context, name) {
            // The sequence may just have been created through another dnode.
            Err(error) if error.state() == SqlState::UndefinedTable => {
                let newest = CatalogContext { catalog: wait_for(context.plane.refresh())?, ..context.clone() };
                body(&newest, find_sequence(&newest, name)?)
            }
            found => body(context, found?),
        }
    };
    run().map(Into::into).map_err(to_datafusion)
}

/// Runs `work` to completion. If it has to wait, another thread takes over this thread's tasks.
///
/// DataFusion's asynchronous functions do not suit sequences: they run for rows that a CASE excludes, equal calls are
/// merged, and VALUES cannot contain them.
pub(crate) fn wait_for<T>(mut work: impl Future<Output = T> + Unpin) -> T {
    match std::pin::Pin::new(&mut work).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => tokio::task::block_in_place(|| Handle::current().block_on(work)),
    }
}

fn check_writable(context: &CatalogContext, function: &str) -> model::Result<()> {
    if context.settings.snapshot().is_read_only() {
        fail!(ReadOnlySqlTransaction, "cannot execute {function}() in a read-only transaction");
    }
    Ok(())
}

fn undefined_value(what: &str) -> model::Error {
    error!(ObjectNotInPrerequisiteState, "{what} is not yet defined in this session")
}
