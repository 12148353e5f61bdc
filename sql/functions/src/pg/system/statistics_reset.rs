//! `pg_stat_statements_reset`, which discards the statement statistics of all dnodes.

use std::sync::Arc;

use arrow::datatypes::DataType;
use async_trait::async_trait;
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::async_udf::{AsyncScalarUDF, AsyncScalarUDFImpl};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use model::error;
use model::plane::Command;
use model::statements::StatisticsRequest;

use sql_context::error::to_datafusion;

const NAME: &str = "pg_stat_statements_reset";

/// Returns the function `pg_stat_statements_reset`.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    vec![AsyncScalarUDF::new(Arc::new(StatisticsReset(Signature::nullary(Volatility::Volatile)))).into_scalar_udf()]
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct StatisticsReset(Signature);

impl ScalarUDFImpl for StatisticsReset {
    fn name(&self) -> &'static str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        internal_err!("{NAME} can only be evaluated asynchronously")
    }
}

#[async_trait]
impl AsyncScalarUDFImpl for StatisticsReset {
    async fn invoke_async_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let session =
            crate::pg::scalar::session(&args.config_options).filter(|session| session.principal().is_superuser());
        let denied = || to_datafusion(error!(InsufficientPrivilege, "permission denied for function {NAME}"));
        session
            .ok_or_else(denied)?
            .plane
            .admin(Command::Statistics(StatisticsRequest::Reset))
            .await
            .map_err(to_datafusion)?;
        Ok(ColumnarValue::Array(ScalarValue::from("").to_array_of_size(args.number_rows)?))
    }
}
