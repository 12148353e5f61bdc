//! Type labels, which record that a text value is JSON, a UUID, an IP address or a CHAR(n).
//!
//! A label is stored in the metadata of the value's own field. It is never part of the Arrow type, because DataFusion's
//! array and row functions would not preserve it there. The planner inserts [`attach_label`], which cannot be called by
//! name from SQL.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result;
use datafusion::common::utils::base_type;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use serde_json::{Value, json};

use syntax::pgtype::{PG_OID, PG_TYPMOD, PgType};

use super::enums::{self, PG_ENUM};

/// The Arrow metadata key under which a composite (row) column records the PostgreSQL types of its fields, such as
/// which of them are jsonb.
const PG_FIELDS: &str = "pg.fields";
/// The Arrow metadata key that marks a `ctid`.
const PG_CTID: &str = "pg.ctid";
/// The Arrow metadata key that marks a computed CHAR(n). Its value is the length, or empty if that is unknown.
const PG_CHAR: &str = "pg.char";

/// Records a value's PostgreSQL type where the Arrow type is ambiguous, as for `jsonb` stored as a string. For an
/// array, the label describes the elements.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TypeLabel {
    /// The PostgreSQL type, such as json or jsonb, of a value that Arrow stores as a plain string.
    Scalar(PgType),
    /// An enum, or an array of one.
    Enum(Arc<model::schema::definition::EnumType>),
    /// A `ctid`. Clients receive it as text, but it sorts by its numbers.
    Ctid,
    /// A CHAR(n), with the length to which it is padded for printing, if all its values have the same.
    Char(Option<u32>),
    /// A composite value.
    Row {
        /// The type label of each field that has one.
        fields: Vec<Option<TypeLabel>>,
        /// Whether the fields have no names, as in `ROW(1, 2)`. PostgreSQL then calls them f1, f2, and so on.
        is_anonymous: bool,
    },
}

impl TypeLabel {
    pub(crate) const JSON: Self = Self::Scalar(PgType::JSON);
    /// The label of `jsonb`.
    pub const JSONB: Self = Self::Scalar(PgType::JSONB);
    /// The label of `inet`.
    pub const INET: Self = Self::Scalar(PgType::INET);
    /// The label of `text`.
    pub const TEXT: Self = Self::Scalar(PgType::TEXT);
    /// The label of `name`.
    pub const NAME: Self = Self::Scalar(PgType::NAME);
    /// The label of `varchar`.
    pub const VARCHAR: Self = Self::Scalar(PgType::VARCHAR);

    /// Reads the PostgreSQL type recorded in the metadata of an Arrow field. Returns `None` unless the field holds
    /// json, jsonb, uuid, inet, a computed CHAR(n) or a composite value with recorded field types.
    pub fn from_field(field: &Field) -> Option<Self> {
        if let Some(fields) = field.metadata().get(PG_FIELDS) {
            return Self::decode(&serde_json::from_str(fields).ok()?);
        }
        if let Some(json) = field.metadata().get(PG_ENUM).filter(|_| base_type(field.data_type()).is_string()) {
            return enums::decode(json).map(Self::Enum);
        }
        if field.metadata().contains_key(PG_CTID) && base_type(field.data_type()).is_string() {
            return Some(Self::Ctid);
        }
        if let Some(length) = field.metadata().get(PG_CHAR).filter(|_| base_type(field.data_type()).is_string()) {
            return Some(Self::Char(length.parse().ok()));
        }
        let pg = PgType::from_field(field);
        let scalar = [PgType::JSON, PgType::JSONB, PgType::UUID, PgType::INET]
            .into_iter()
            .find(|scalar| [pg.oid, pg.element].contains(&scalar.oid))?;
        base_type(field.data_type()).is_string().then_some(Self::Scalar(scalar))
    }

    /// Returns the label that `expr` assigns, if it is a call built by [`attach_label`].
    pub fn from_expr(expr: &Expr) -> Option<&Self> {
        let Expr::ScalarFunction(call) = expr else { return None };
        (call.func.inner().as_ref() as &dyn std::any::Any)
            .downcast_ref::<LabelFunction>()
            .map(|function| &function.label)
    }

    /// Returns whether this label is `json` or `jsonb`.
    pub fn is_json(&self) -> bool {
        *self == Self::JSON || *self == Self::JSONB
    }

    /// Returns whether this label is `jsonb`, or a row with a `jsonb` field at any depth.
    pub fn contains_jsonb(&self) -> bool {
        match self {
            Self::Scalar(pg) => *pg == PgType::JSONB,
            Self::Enum(_) | Self::Ctid | Self::Char(_) => false,
            Self::Row { fields, .. } => fields.iter().flatten().any(Self::contains_jsonb),
        }
    }

    /// Returns whether this label is a CHAR(n), or a row with such a field at any depth.
    pub fn contains_char(&self) -> bool {
        match self {
            Self::Char(_) => true,
            Self::Scalar(_) | Self::Enum(_) | Self::Ctid => false,
            Self::Row { fields, .. } => fields.iter().flatten().any(Self::contains_char),
        }
    }

    /// Returns whether equal values of this type can differ in their text, so that they are compared by a key.
    pub fn needs_key(&self) -> bool {
        self.contains_jsonb() || self.contains_char()
    }

    /// Returns this label or that of a field at any depth, if its type is held as text but does not sort as text.
    pub fn find_ordered(&self) -> Option<&Self> {
        match self {
            Self::Enum(_) | Self::Ctid => Some(self),
            Self::Scalar(_) | Self::Char(_) => (*self == Self::INET).then_some(self),
            Self::Row { fields, .. } => fields.iter().flatten().find_map(Self::find_ordered),
        }
    }

    /// Returns the type label of the field at index `at` of a composite value. Returns `None` if that field has none,
    /// or if the value is not composite.
    pub fn field(&self, at: usize) -> Option<&Self> {
        match self {
            Self::Scalar(_) | Self::Enum(_) | Self::Ctid | Self::Char(_) => None,
            Self::Row { fields, .. } => fields.get(at)?.as_ref(),
        }
    }

    fn encode(&self) -> Value {
        match self {
            Self::Scalar(pg) => pg.oid.into(),
            Self::Enum(enum_type) => enums::encode(enum_type).into(),
            Self::Ctid => Value::Bool(true),
            Self::Char(length) => json!({ "length": length }),
            Self::Row { fields, is_anonymous } => {
                let fields: Vec<_> = fields.iter().map(|field| field.as_ref().map(Self::encode)).collect();
                json!([fields, is_anonymous])
            }
        }
    }

    fn decode(value: &Value) -> Option<Self> {
        if let Some(json) = value.as_str() {
            return enums::decode(json).map(Self::Enum);
        }
        if value.is_boolean() {
            return Some(Self::Ctid);
        }
        if let Some(length) = value.get("length") {
            return Some(Self::Char(length.as_u64().and_then(|length| length.try_into().ok())));
        }
        if let Some(oid) = value.as_u64() {
            return PgType::from_oid(oid.try_into().ok()?).map(Self::Scalar);
        }
        let fields = value.get(0)?.as_array()?.iter().map(Self::decode).collect();
        Some(Self::Row { fields, is_anonymous: value.get(1)?.as_bool()? })
    }
}

/// A function that returns its argument unchanged, but records a PostgreSQL type such as jsonb in the Arrow metadata of
/// the result.
#[derive(Debug, PartialEq, Eq, Hash)]
struct LabelFunction {
    label: TypeLabel,
    signature: Signature,
}

/// Wraps `expr` in a call that leaves its value unchanged and declares its PostgreSQL type to be `label`, such as
/// jsonb. Replaces an earlier such wrapper.
pub fn attach_label(expr: Expr, label: TypeLabel) -> Expr {
    let is_labelled = TypeLabel::from_expr(&expr).is_some();
    let args = match expr {
        Expr::ScalarFunction(call) if is_labelled => call.args,
        other => vec![other],
    };
    label_function(label).call(args)
}

/// Returns whether `function` is one that [`attach_label`] calls.
pub fn is_label(function: &ScalarUDF) -> bool {
    function.inner().downcast_ref::<LabelFunction>().is_some()
}

fn label_function(label: TypeLabel) -> ScalarUDF {
    ScalarUDF::from(LabelFunction { label, signature: Signature::any(1, Volatility::Immutable) })
}

/// Returns the label that a function of [`attach_label`] declares, as text.
pub(crate) fn label_to_text(function: &ScalarUDF) -> Option<String> {
    Some(function.inner().downcast_ref::<LabelFunction>()?.label.encode().to_string())
}

/// Reverses [`label_to_text`].
pub(crate) fn label_from_text(text: &str) -> Option<ScalarUDF> {
    TypeLabel::decode(&serde_json::from_str(text).ok()?).map(label_function)
}

impl ScalarUDFImpl for LabelFunction {
    fn name(&self) -> &str {
        match &self.label {
            TypeLabel::Scalar(pg) => pg.name,
            TypeLabel::Enum(_) => "anyenum",
            TypeLabel::Ctid => "tid",
            TypeLabel::Char(_) => PgType::BPCHAR.name,
            TypeLabel::Row { .. } => PgType::RECORD.name,
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, given: &[DataType]) -> Result<DataType> {
        Ok(given[0].clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let data_type = args.arg_fields[0].data_type();
        let is_array = matches!(data_type, DataType::List(_));
        let declare_type = |pg: PgType| (PG_OID, if is_array { pg.array } else { pg.oid }.to_string());
        let entries = match &self.label {
            TypeLabel::Scalar(pg) => vec![declare_type(*pg)],
            TypeLabel::Enum(enum_type) => vec![(PG_ENUM, enums::encode(enum_type))],
            TypeLabel::Ctid => vec![(PG_CTID, String::new())],
            TypeLabel::Char(None) => vec![declare_type(PgType::BPCHAR), (PG_CHAR, String::new())],
            TypeLabel::Char(Some(length)) => {
                // A type modifier exceeds the length by four.
                let typmod = (PG_TYPMOD, (length + 4).to_string());
                vec![declare_type(PgType::BPCHAR), (PG_CHAR, length.to_string()), typmod]
            }
            row @ TypeLabel::Row { .. } => vec![(PG_FIELDS, row.encode().to_string())],
        };
        let metadata: HashMap<_, _> = entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
        Ok(Arc::new(Field::new(self.name(), data_type.clone(), true).with_metadata(metadata)))
    }

    fn invoke_with_args(&self, mut args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Ok(args.args.swap_remove(0))
    }
}
