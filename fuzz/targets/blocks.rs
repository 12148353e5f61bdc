//! Decodes the header of a block, and a column whose type and length the first two bytes select.
#![no_main]

use model::{DataType, Precision};

const TYPES: [DataType; 7] = [
    DataType::Bool,
    DataType::SmallInt,
    DataType::Timestamp,
    DataType::Float,
    DataType::Double,
    DataType::Text,
    DataType::NUMERIC,
];

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _ = storage::block::Header::decode(data);
    let [choice, rows, bytes @ ..] = data else { return };
    let (data_type, rows) = (TYPES[usize::from(*choice) % TYPES.len()], usize::from(*rows) + 1);
    let _ = storage::codec::decode_column(bytes, data_type, Precision::Milli, rows, rows / 2..rows);
});
