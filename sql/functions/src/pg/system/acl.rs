//! Functions on `aclitem` privileges: `acldefault` returns the default privileges of an owner and of PUBLIC, and
//! `aclexplode` splits a privilege list into rows.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, Int64Array, ListArray, StringArray, StructArray};
use arrow::buffer::OffsetBuffer;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, Fields};
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::ScalarUDF;
use model::error;

use crate::pg::arrays::as_list_array;
use crate::pg::batch_function::BatchFunction;
use crate::pg::scalar::{Call, Cell, RowFunction, oid, text};
use sql_context::catalogs::names;
use sql_context::catalogs::pg::acls;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;

/// The letter and name of each privilege, in the order in which PostgreSQL lists them.
const PRIVILEGES: [(char, &str); 14] = [
    ('a', "INSERT"),
    ('r', "SELECT"),
    ('w', "UPDATE"),
    ('d', "DELETE"),
    ('D', "TRUNCATE"),
    ('x', "REFERENCES"),
    ('t', "TRIGGER"),
    ('X', "EXECUTE"),
    ('U', "USAGE"),
    ('C', "CREATE"),
    ('T', "TEMPORARY"),
    ('c', "CONNECT"),
    ('s', "SET"),
    ('A', "ALTER SYSTEM"),
];

/// Returns the functions on `aclitem` values.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    let items = PgType::ACLITEM.array_type().unwrap_or(PgType::TEXT);
    vec![
        RowFunction::new("acldefault", "ti", items, acldefault).udf(),
        BatchFunction::udf("pg_aclexplode", aclexplode_type, aclexplode),
        // These implement `aclexplode` in a FROM clause, with one function for each column.
        BatchFunction::udf("pg_acl_grantor", |_| acl_column_type(0), acl_column::<0>),
        BatchFunction::udf("pg_acl_grantee", |_| acl_column_type(1), acl_column::<1>),
        BatchFunction::udf("pg_acl_privilege", |_| acl_column_type(2), acl_column::<2>),
        BatchFunction::udf("pg_acl_grantable", |_| acl_column_type(3), acl_column::<3>),
    ]
}

fn acl_column_type(at: usize) -> Result<FieldRef> {
    let parts = acl_fields();
    let item = Field::new("item", parts[at].data_type().clone(), true);
    Ok(Arc::new(Field::new(parts[at].name(), DataType::List(Arc::new(item)), true)))
}

/// Splits each access control list into privileges as [`aclexplode`] does, but returns only one field of each
/// privilege. `AT` selects it: 0 for the grantor, 1 for the grantee, 2 for the privilege type, 3 for whether it is
/// grantable.
fn acl_column<const AT: usize>(
    call: &Call<'_>,
    args: &[ArrayRef],
    count: usize,
    result: &FieldRef,
) -> Result<ArrayRef> {
    let DataType::List(item) = result.data_type() else {
        return exec_err!("a column of aclexplode must have a list type");
    };
    let exploded = aclexplode(call, args, count, &aclexplode_type(&[])?)?;
    let exploded = exploded.as_list::<i32>();
    let values = Arc::clone(exploded.values().as_struct().column(AT));
    Ok(Arc::new(ListArray::new(Arc::clone(item), exploded.offsets().clone(), values, None)))
}

/// Implements `acldefault(kind, owner)`.
fn acldefault(call: &Call<'_>, args: &[Cell]) -> Result<Cell> {
    let kind = text(&args[0])?;
    let (public_rights, owner_rights) = match kind {
        "c" => ("", ""),
        "r" => ("", "arwdDxt"),
        "s" => ("", "rwU"),
        "d" => ("Tc", "CTc"),
        "f" => ("X", "X"),
        "l" | "T" => ("U", "U"),
        "L" => ("", "rw"),
        "n" => ("", "UC"),
        "p" => ("", "sA"),
        "t" => ("", "C"),
        "F" | "S" => ("", "U"),
        _ => return Err(to_datafusion(error!(InvalidParameterValue, "unrecognized object type abbreviation: {kind}"))),
    };
    let owner = oid(&args[1])?;
    let owner = names::user_name_by_oid(call.context()?, owner).unwrap_or_else(|| owner.to_string());
    let items =
        [("", public_rights), (owner.as_str(), owner_rights)].into_iter().filter(|(_, rights)| !rights.is_empty());
    Ok(Cell::Texts(items.map(|(to, rights)| acls::format_item(to, rights, &owner)).collect()))
}

fn acl_fields() -> Fields {
    let field = |name: &str, data_type: DataType| Field::new(name, data_type, true);
    Fields::from(vec![
        field("grantor", DataType::Int64),
        field("grantee", DataType::Int64),
        field("privilege_type", DataType::Utf8),
        field("is_grantable", DataType::Boolean),
    ])
}

fn aclexplode_type(_: &[FieldRef]) -> Result<FieldRef> {
    let item = Field::new("item", DataType::Struct(acl_fields()), true);
    Ok(Arc::new(Field::new("aclexplode", DataType::List(Arc::new(item)), true)))
}

/// Implements `aclexplode(items)`. Returns a list of (grantor, grantee, privilege type, is grantable).
fn aclexplode(_: &Call<'_>, args: &[ArrayRef], count: usize, result: &FieldRef) -> Result<ArrayRef> {
    let DataType::List(item) = result.data_type() else {
        return exec_err!("the result of aclexplode must have a list type");
    };
    let lists = as_list_array(&args[0])?;
    let mut grantors = vec![];
    let mut grantees = vec![];
    let mut privileges = vec![];
    let mut grantable = vec![];
    let mut lengths = Vec::with_capacity(count);
    let role = |name: &str| i64::from(names::user_oid(name));
    for row in 0..count {
        let before = privileges.len();
        let items =
            lists.as_ref().filter(|lists| arrow::array::Array::is_valid(*lists, row)).map(|lists| lists.value(row));
        let items = items.map(|items| cast(&items, &DataType::Utf8)).transpose()?;
        let items = items.iter().flat_map(|items| items.as_string::<i32>().iter().flatten());
        for (grantee, letters, grantor) in items.filter_map(acls::parse_item) {
            for (letter, name) in PRIVILEGES {
                let Some(at) = letters.find(letter) else { continue };
                grantors.push(role(&grantor));
                grantees.push(role(&grantee));
                privileges.push(name);
                grantable.push(letters[at + 1..].starts_with('*'));
            }
        }
        lengths.push(privileges.len() - before);
    }
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from(grantors)),
        Arc::new(Int64Array::from(grantees)),
        Arc::new(StringArray::from(privileges)),
        Arc::new(BooleanArray::from(grantable)),
    ];
    let rights = StructArray::try_new(acl_fields(), columns, None)?;
    Ok(Arc::new(ListArray::new(Arc::clone(item), OffsetBuffer::from_lengths(lengths), Arc::new(rights), None)))
}
