//! Tells stored SQL from a client's. The rules that refuse new text do not apply to it, and its result types are fixed.

use model::catalog::View;
use model::schema::Relation;
use model::{Catalog, DataType, DatabaseId};
use sql_functions::pg::ROUNDING_POWER;
use sqlparser::ast::{BinaryOperator, Expr, Ident};
use syntax::build::{self, fold_name_parts};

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
    /// The catalog stores it. In all such text, a tiny power is 0 instead of an error.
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

    /// Returns the function that such text means by `name`.
    pub(crate) fn choose_function(self, name: &str) -> &str {
        match (self, name) {
            (Self::Old, "time_bucket") => INSTANT_BUCKET,
            (_, "time_bucket") => DATE_BUCKET,
            (Self::Old | Self::Stored, "power" | "pow") => ROUNDING_POWER,
            _ => name,
        }
    }

    /// Returns whether such text and `other` text mean different functions by `name`.
    pub(crate) fn differs(self, other: Self, name: &str) -> bool {
        self.choose_function(name) != other.choose_function(name)
    }

    /// If `expr` calls a function that depends on the origin, makes it keep its meaning within `outer` text.
    pub(crate) fn bind_function(self, expr: &mut Expr, outer: Self) {
        match expr {
            Expr::Function(call)
                if let [name] = fold_name_parts(&call.name).as_slice()
                    && self.differs(outer, name) =>
            {
                call.name = Ident::new(self.choose_function(name)).into();
            }
            Expr::BinaryOp { left, op: BinaryOperator::PGExp, right } if self.differs(outer, "power") => {
                *expr = build::call(self.choose_function("power"), vec![build::take(left), build::take(right)]);
            }
            _ => {}
        }
    }
}
