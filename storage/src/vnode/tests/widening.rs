//! Tests columns whose rows are stored in several types.

use std::path::Path;
use std::sync::Arc;

use arrow::compute::cast;
use model::command::{Operation, Target};
use model::scan::{Order, ScanRequest};
use model::schema::RelationKind;
use model::{DataType, Precision};

use super::{Cell, TestVnode, chunk, creation, relation, request};
use crate::Halt;
use crate::vnode::StorageEnv;

/// Gives the columns of a write the types that they may once have had, unless that changes a value.
pub(super) fn vary_types(mut operation: Operation, seed: usize) -> Operation {
    use DataType::{BigInt, Double, Float, Int, Jsonb, SmallInt, TinyInt, UBigInt, UTinyInt};
    let Operation::Write(chunk) = &mut operation else { return operation };
    for column in &mut chunk.columns {
        let choices: &[DataType] = match column.data_type {
            Int => &[Int, TinyInt, UTinyInt, SmallInt, Int],
            Double => &[Double, BigInt, Float, UBigInt],
            text => &[text, text, Jsonb],
        };
        let narrow = choices[seed % choices.len()];
        let values = cast(&column.values, &narrow.arrow(Precision::Milli)).unwrap();
        if *cast(&values, column.values.data_type()).unwrap() == *column.values {
            (column.data_type, column.values) = (narrow, values);
        }
    }
    operation
}

#[test]
fn a_scan_with_an_outdated_type_fails_instead_of_rounding() {
    let mut bench = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"));
    let target = Target::Create(creation("a", 0).into());
    bench.apply(vec![chunk(7, vec![target], Vec::new(), vec![1], &[[Cell::Null, Cell::Null, Cell::Float(20.5)]])]);
    let mut outdated = relation(7, RelationKind::Super);
    Arc::make_mut(&mut outdated).columns[3].data_type = DataType::BigInt;
    for _ in ["memtable", "run"] {
        for order in [Order::Any, Order::TimeDescending] {
            let rows = bench
                .vnode()
                .scan(ScanRequest::Rows(request(&outdated, order)))
                .and_then(Iterator::collect::<Result<Vec<_>, _>>);
            assert!(matches!(rows, Err(Halt::OutdatedType)), "{rows:?}");
        }
        bench.vnode().flush().unwrap();
    }
}
