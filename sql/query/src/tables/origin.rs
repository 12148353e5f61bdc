//! Tells stored SQL from a client's. The rules that refuse new text do not apply to it, and its result types are fixed.

use model::catalog::View;
use model::schema::Relation;
use model::{Catalog, DataType, DatabaseId};
use sqlparser::ast::{Expr, Ident};
use syntax::build::fold_name_parts;

/// The name of the `time_bucket` that returns a date for a date.
pub(crate) const DATE_BUCKET: &str = "__date_bucket";
/// The name of the `time_bucket` that returns a `timestamptz` for a date.
pub(crate) const INSTANT_BUCKET: &str = "__instant_bucket";

/// Where the text of a query comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SqlOrigin {
    /// A client has just sent it.
    #[default]
    Client,
    /// The catalog stores it.
    Stored,
    /// It belongs to a table's definition or to an [old object](Catalog::is_old_object). In such stored text,
    /// `time_bucket` of a date is a `timestamptz`.
    Old,
}

impl SqlOrigin {
    /// Returns the origin of the text of an object that was created at `created_ms`.
    #[must_use]
    pub fn of_object(catalog: &Catalog, database: DatabaseId, created_ms: i64) -> Self {
        if catalog.is_old_object(database, created_ms) { Self::Old } else { Self::Stored }
    }

    /// Returns the origin of the query of a materialized view, stream or topic.
    #[must_use]
    pub fn of_relation(catalog: &Catalog, database: DatabaseId, relation: &Relation) -> Self {
        match relation.stream() {
            Some(stream) => Self::of_object(catalog, database, stream.created_ms),
            None if relation.time_column().is_some_and(|bucket| bucket.data_type == DataType::Date) => Self::Stored,
            None if catalog.is_old_relation(database, relation) => Self::Old,
            None => Self::Stored,
        }
    }

    /// Returns the origin of the query of a view or a real-time aggregate.
    #[must_use]
    pub fn of_view(catalog: &Catalog, database: DatabaseId, view: &View) -> Self {
        match catalog.relation(view.suid) {
            Some((_, aggregate)) => Self::of_relation(catalog, database, aggregate),
            None => Self::of_object(catalog, database, view.created_ms),
        }
    }

    /// Returns the name of the `time_bucket` that such text calls.
    pub(crate) const fn bucket_name(self) -> &'static str {
        if matches!(self, Self::Old) { INSTANT_BUCKET } else { DATE_BUCKET }
    }

    /// If `expr` calls `time_bucket`, makes it keep its result type within text of another origin.
    pub(crate) fn bind_bucket(self, expr: &mut Expr) {
        if let Expr::Function(call) = expr
            && fold_name_parts(&call.name) == ["time_bucket"]
        {
            call.name = Ident::new(self.bucket_name()).into();
        }
    }
}
