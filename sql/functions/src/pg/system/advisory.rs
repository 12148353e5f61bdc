//! `pg_advisory_lock` and its relatives, which lock numbers that an application chooses.

use std::sync::Arc;

use arrow::array::{Array, AsArray, BooleanArray, StringArray};
use arrow::datatypes::{DataType, Field, FieldRef, Int32Type, Int64Type};
use async_trait::async_trait;
use datafusion::common::{Result, internal_err};
use datafusion::logical_expr::async_udf::{AsyncScalarUDF, AsyncScalarUDFImpl};
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, TypeSignature, Volatility,
};
use futures::future::OptionFuture;
use model::error;
use model::lock::{LockMode, LockScope};

use sql_context::error::to_datafusion;
use sql_context::locks::{AdvisoryLock, SessionLocks};
use syntax::pgtype::{PG_OID, PgType};

/// Returns the advisory lock functions.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    let stems =
        ["advisory_lock", "advisory_xact_lock", "try_advisory_lock", "try_advisory_xact_lock", "advisory_unlock"];
    let names = stems.into_iter().flat_map(|stem| [format!("pg_{stem}"), format!("pg_{stem}_shared")]);
    let with_key = names.map(|name| {
        (name, Signature::one_of(vec![TypeSignature::Any(1), TypeSignature::Any(2)], Volatility::Volatile))
    });
    let functions = with_key.chain([("pg_advisory_unlock_all".to_owned(), Signature::nullary(Volatility::Volatile))]);
    functions
        .map(|(name, signature)| AsyncScalarUDF::new(Arc::new(AdvisoryFunction { name, signature })).into_scalar_udf())
        .collect()
}

/// An advisory lock function. The words of its name determine its behavior.
#[derive(Debug, PartialEq, Eq, Hash)]
struct AdvisoryFunction {
    name: String,
    signature: Signature,
}

impl AdvisoryFunction {
    fn has_word(&self, word: &str) -> bool {
        self.name.split('_').any(|part| part == word)
    }

    fn returns_boolean(&self) -> bool {
        self.has_word("try") || (self.has_word("unlock") && !self.has_word("all"))
    }

    async fn apply(&self, locks: &SessionLocks, lock: AdvisoryLock) -> model::Result<bool> {
        if self.has_word("all") {
            return Ok(locks.unlock_all_advisory().await.is_some());
        }
        if self.has_word("unlock") {
            return Ok(OptionFuture::from(locks.unlock_advisory(lock)).await.is_some());
        }
        let scope = if self.has_word("xact") { LockScope::Transaction } else { LockScope::Session };
        locks.lock_advisory(lock, scope, !self.has_word("try")).await
    }
}

impl ScalarUDFImpl for AdvisoryFunction {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(if self.returns_boolean() { DataType::Boolean } else { DataType::Utf8 })
    }

    fn return_field_from_args(&self, _: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let void = (!self.returns_boolean()).then(|| (PG_OID.to_owned(), PgType::VOID.oid.to_string()));
        Ok(Arc::new(Field::new(&self.name, self.return_type(&[])?, true).with_metadata(void.into_iter().collect())))
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        internal_err!("{} can only be evaluated asynchronously", self.name)
    }
}

#[async_trait]
impl AsyncScalarUDFImpl for AdvisoryFunction {
    async fn invoke_async_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let session = crate::pg::scalar::session(&args.config_options);
        let found = session.and_then(|session| Some((session.locks.upgrade()?, session.current_database()?.id)));
        let (locks, database) =
            found.ok_or_else(|| to_datafusion(error!(InvalidCatalogName, "advisory locks need a current database")))?;
        let is_pair = args.args.len() == 2;
        let key_type = if is_pair { DataType::Int32 } else { DataType::Int64 };
        let keys = args.args.iter().map(|key| key.cast_to(&key_type, None)?.to_array(args.number_rows));
        let keys = keys.collect::<Result<Vec<_>>>()?;
        let mode = if self.has_word("shared") { LockMode::Shared } else { LockMode::Exclusive };
        let mut results = vec![None; args.number_rows];
        for row in (0..args.number_rows).filter(|row| keys.iter().all(|key| key.is_valid(*row))) {
            let key = keys.iter().fold(0, |high, part| match part.as_primitive_opt::<Int32Type>() {
                Some(half) => high << 32 | i64::from(half.value(row).cast_unsigned()),
                None => part.as_primitive::<Int64Type>().value(row),
            });
            let lock = AdvisoryLock { database, is_pair, key, mode };
            results[row] = Some(self.apply(&locks, lock).await.map_err(to_datafusion)?);
        }
        Ok(ColumnarValue::Array(match self.returns_boolean() {
            true => Arc::new(BooleanArray::from(results)),
            false => Arc::new(results.iter().map(|result| result.map(|_| "")).collect::<StringArray>()),
        }))
    }
}
