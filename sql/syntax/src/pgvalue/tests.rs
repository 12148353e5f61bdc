//! Tests encoding and decoding against `golden.txt`, which PostgreSQL 15 produced. Every value is decoded from text and
//! from binary, and encoded in both formats.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, Decimal128Array, DictionaryArray, Float64Array, Int32Array, Int64Array, ListArray, RecordBatch,
    StringArray, TimestampMillisecondArray, TimestampNanosecondArray, UInt64Array,
};
use arrow::datatypes::{Field, Int32Type, Schema};
use bytes::BytesMut;
use datafusion_common::ScalarValue;
use model::{Result, SqlState};
use proptest::prelude::*;

use super::encode::{ColumnFormat, column_encoder};
use super::*;
use crate::pgvalue::{CopyFormat, ForceQuote};

fn encode_one(array: &ArrayRef, pg_type: PgType, binary: bool, settings: &Arc<ValueSettings>) -> Result<Vec<u8>> {
    let column = column_encoder(array, &ColumnFormat { pg_type, binary, settings: Arc::clone(settings) })?;
    let mut out = BytesMut::new();
    column.put(0, &mut out)?;
    Ok(out.to_vec())
}

fn text(array: ArrayRef, settings: &Arc<ValueSettings>) -> String {
    let pg_type = PgType::from_arrow(array.data_type());
    String::from_utf8(encode_one(&array, pg_type, false, settings).unwrap()).unwrap()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len() / 2).map(|at| u8::from_str_radix(&text[at * 2..at * 2 + 2], 16).unwrap()).collect()
}

fn type_by_name(name: &str) -> PgType {
    let type_named = |name: &str| PgType::SCALARS.iter().find(|pg_type| pg_type.name == name).copied().unwrap();
    match name.strip_prefix('_') {
        Some(element) => type_named(element).array_type().unwrap(),
        None => type_named(name),
    }
}

fn parse_settings(line: &str) -> Arc<ValueSettings> {
    let parts: Vec<_> = line.split('|').collect();
    let (date_style, date_order) = parse_date_style(parts[1], (DateStyle::Iso, DateOrder::Mdy)).unwrap();
    Arc::new(ValueSettings {
        time_zone: TimeZone::parse(parts[0]).unwrap(),
        date_style,
        date_order,
        interval_style: IntervalStyle::parse(parts[2]).unwrap(),
        extra_float_digits: parts[3].parse().unwrap(),
        bytea_escape: parts[4] == "escape",
        oid_names: None,
    })
}

#[test]
fn values_match_postgresql() {
    let mut settings = Arc::new(ValueSettings::default());
    let mut wrong = Vec::new();
    for line in include_str!("golden.txt").lines().filter(|line| !line.starts_with('#')) {
        if let Some(values) = line.strip_prefix("set|") {
            settings = parse_settings(values);
            continue;
        }
        let mut parts = line.splitn(2, '|');
        let pg_type = type_by_name(parts.next().unwrap());
        let mut parts = parts.next().unwrap().rsplitn(3, '|').collect::<Vec<_>>();
        parts.reverse();
        let input = parts[0];
        let expected = parts[1];
        let binary = parts[2];
        let mut check = |what: &str, got: Result<String>, want: &str| {
            if got.as_deref().ok() != Some(want) {
                wrong.push(format!("{line}\n    {what}: {got:?}"));
            }
        };
        let scalar = decode(pg_type, false, input.as_bytes(), &settings);
        let array = scalar.map(|scalar| scalar.to_array().unwrap());
        let shown = |binary| {
            array.clone().and_then(|array| {
                let bytes = encode_one(&array, pg_type, binary, &settings)?;
                Ok(if binary { hex(&bytes) } else { String::from_utf8(bytes).unwrap() })
            })
        };
        check("text", shown(false), expected);
        check("binary", shown(true), binary);
        let back = decode(pg_type, true, &unhex(binary), &settings).and_then(|scalar| {
            let array = scalar.to_array().unwrap();
            Ok(String::from_utf8(encode_one(&array, pg_type, false, &settings)?).unwrap())
        });
        check("binary to text", back, expected);
    }
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn invalid_parameters_have_specific_sqlstates() {
    let settings = ValueSettings::default();
    let state = |pg_type, binary, bytes: &[u8]| decode(pg_type, binary, bytes, &settings).unwrap_err().state();
    for (pg_type, text, expected) in [
        (PgType::INT4, "abc", SqlState::InvalidTextRepresentation),
        (PgType::INT4, "1.5", SqlState::InvalidTextRepresentation),
        (PgType::INT2, "32768", SqlState::NumericValueOutOfRange),
        (PgType::FLOAT8, "1e400", SqlState::NumericValueOutOfRange),
        (PgType::FLOAT4, "1e-60", SqlState::NumericValueOutOfRange),
        (PgType::FLOAT8, "", SqlState::InvalidTextRepresentation),
        (PgType::BOOL, "maybe", SqlState::InvalidTextRepresentation),
        (PgType::TIMESTAMPTZ, "yesterday-ish", SqlState::InvalidDatetimeFormat),
        (PgType::TIMESTAMPTZ, "2024-13-01", SqlState::DatetimeFieldOverflow),
        (PgType::TIMESTAMPTZ, "2023-02-29", SqlState::DatetimeFieldOverflow),
        (PgType::TIMESTAMPTZ, "2024-01-01 25:00", SqlState::DatetimeFieldOverflow),
        (PgType::TIMESTAMPTZ, "2024-01-01 Nowhere/City", SqlState::InvalidParameterValue),
        (PgType::TIMESTAMPTZ, "January 8", SqlState::InvalidDatetimeFormat),
        (PgType::TIMESTAMPTZ, "Janx 8, 1999", SqlState::InvalidDatetimeFormat),
        (PgType::TIMESTAMPTZ, "Jan 8 1999 Feb", SqlState::InvalidDatetimeFormat),
        (PgType::TIMESTAMPTZ, "Jan 8, 1999 04:05:06 05:06", SqlState::InvalidDatetimeFormat),
        (PgType::TIMESTAMPTZ, "Jan 32, 1999", SqlState::DatetimeFieldOverflow),
        (PgType::BYTEA, "\\x0", SqlState::InvalidParameterValue),
        (PgType::UUID, "123", SqlState::InvalidTextRepresentation),
        (PgType::JSON, "{", SqlState::InvalidTextRepresentation),
        (PgType::NUMERIC, "1..2", SqlState::InvalidTextRepresentation),
        (PgType::TEXT, "a\0b", SqlState::CharacterNotInRepertoire),
    ] {
        assert_eq!(state(pg_type, false, text.as_bytes()), expected, "{} {text:?}", pg_type.name);
    }
    assert_eq!(state(PgType::INT4, true, &[0, 0, 1]), SqlState::InvalidBinaryRepresentation);
    assert_eq!(state(PgType::TEXT, true, &[0xff]), SqlState::CharacterNotInRepertoire);
    assert_eq!(state(type_by_name("_int4"), true, &[0, 0, 0, 1]), SqlState::InvalidBinaryRepresentation);
    // A length that no message could hold must not cause an allocation.
    let huge = unhex("00000001000000000000001700ffffff00000001");
    assert_eq!(state(type_by_name("_int4"), true, &huge), SqlState::InvalidBinaryRepresentation);
}

#[test]
fn encodes_arrow_types_without_postgresql_equivalent() {
    let settings =
        Arc::new(ValueSettings { time_zone: TimeZone::parse("Asia/Kolkata").unwrap(), ..Default::default() });
    assert_eq!(text(Arc::new(UInt64Array::from(vec![u64::MAX])), &settings), "18446744073709551615");
    let binary =
        encode_one(&(Arc::new(UInt64Array::from(vec![u64::MAX])) as ArrayRef), PgType::NUMERIC, true, &settings);
    assert_eq!(hex(&binary.unwrap()), "000500040000000007341a5802e103bb064f");
    let nanos = Arc::new(TimestampNanosecondArray::from(vec![1_500_000_000_123_456_789]).with_timezone("UTC"));
    assert_eq!(text(nanos.clone(), &settings), "2017-07-14 08:10:00.123456789+05:30");
    let micros = encode_one(&(nanos as ArrayRef), PgType::TIMESTAMPTZ, true, &settings).unwrap();
    assert_eq!(i64::from_be_bytes(micros.try_into().unwrap()), 1_500_000_000_123_457 - 946_684_800_000_000);
    let far = Arc::new(TimestampMillisecondArray::from(vec![i64::MAX / 2]).with_timezone("UTC")) as ArrayRef;
    let error = encode_one(&far, PgType::TIMESTAMPTZ, true, &settings).unwrap_err();
    assert_eq!(error.state(), SqlState::DatetimeFieldOverflow);
    let dictionary: DictionaryArray<Int32Type> = vec![Some("tag"), None].into_iter().collect();
    assert_eq!(text(Arc::new(dictionary), &settings), "tag");
    let decimal = Decimal128Array::from(vec![-5]).with_precision_and_scale(10, 2).unwrap();
    assert_eq!(text(Arc::new(decimal), &settings), "-0.05");
    let negative_scale = Decimal128Array::from(vec![-5]).with_precision_and_scale(10, -2).unwrap();
    assert_eq!(text(Arc::new(negative_scale), &settings), "-500");
    let vector = ListArray::from_iter_primitive::<Int32Type, _, _>([Some(vec![Some(1), Some(2)])]);
    let vector = Arc::new(vector) as ArrayRef;
    assert_eq!(encode_one(&vector, PgType::INT2VECTOR, false, &settings).unwrap(), b"1 2");
    let expected = "0000000100000000000000150000000200000000000000020001000000020002";
    assert_eq!(hex(&encode_one(&vector, PgType::INT2VECTOR, true, &settings).unwrap()), expected);
    let words = Arc::new(StringArray::from(vec!["1 2"])) as ArrayRef;
    assert_eq!(hex(&encode_one(&words, PgType::INT2VECTOR, true, &settings).unwrap()), expected);
    let class = Arc::new(Int32Array::from(vec![0])) as ArrayRef;
    assert_eq!(encode_one(&class, PgType::REGCLASS, false, &settings).unwrap(), b"-");
}

fn batch() -> RecordBatch {
    let numbers: ArrayRef = Arc::new(Int32Array::from(vec![Some(1), None]));
    let words: ArrayRef = Arc::new(StringArray::from(vec![Some("a\tb\\\"c\",\n"), Some("")]));
    let schema = Schema::new(vec![
        Field::new("n", numbers.data_type().clone(), true),
        Field::new("w,x", words.data_type().clone(), true),
    ]);
    RecordBatch::try_new(Arc::new(schema), vec![numbers, words]).unwrap()
}

#[test]
fn data_rows() {
    let rows = RowEncoder::new(vec![(PgType::INT4, true), (PgType::TEXT, false)], Arc::default());
    let encoder = rows.prepare_batch(&batch()).unwrap();
    let mut out = BytesMut::new();
    encoder.put_data_row(0, &mut out).unwrap();
    encoder.put_data_row(1, &mut out).unwrap();
    assert_eq!(hex(&out), "0002000000040000000100000009610962 5c2263222c0a 0002ffffffff00000000".replace(' ', ""));
}

/// The fast path produces the same DataRow messages as writing one value at a time.
#[test]
fn bulk_and_single_row_encoding_agree() {
    let settings: Arc<ValueSettings> = Arc::default();
    let longs: Vec<Option<i64>> = (0..700)
        .map(|row| (row % 11 > 0).then_some([row, -row, row * row * row, i64::MIN][row as usize % 4]))
        .collect();
    let doubles: Vec<Option<f64>> =
        (0..700).map(|row| (row % 7 > 0).then(|| f64::from(row) * if row % 50 == 1 { 1e300 } else { 0.25 })).collect();
    let long_text = "x".repeat(40_000);
    let texts = |long: bool| -> ArrayRef {
        let text = |row: usize| if long && row == 300 { long_text.clone() } else { "ä".repeat(row % 9) };
        Arc::new(StringArray::from_iter_values((0..700).map(text)))
    };
    let times = TimestampMillisecondArray::from_iter_values((0..700).map(|row| 1_451_606_400_000 + row * 777));
    let small = |max: i64| -> ArrayRef { Arc::new((0..700).map(|row| Some(row % (max + 1))).collect::<Int64Array>()) };
    for long in [false, true] {
        let arrays: Vec<ArrayRef> = vec![
            Arc::new(Int64Array::from(longs.clone())),
            Arc::new(Float64Array::from(doubles.clone())),
            small(9),
            texts(long),
            small(255),
            small(99),
            // A column with a value above 255 and a column with NULLs interrupt the run of small columns.
            small(256),
            small(3),
            Arc::new((0..700).map(|row| (row % 5 > 0).then_some(row % 6)).collect::<Int64Array>()),
            Arc::new(times.clone().with_timezone("UTC")),
        ];
        let field = |(at, array): (usize, &ArrayRef)| Field::new(format!("c{at}"), array.data_type().clone(), true);
        let schema = Schema::new(arrays.iter().enumerate().map(field).collect::<Vec<_>>());
        let batch = RecordBatch::try_new(Arc::new(schema), arrays).unwrap();
        for binary in [false, true] {
            let types = batch.schema().fields().iter().map(|field| (PgType::from_field(field), binary)).collect();
            let encoder = RowEncoder::new(types, Arc::clone(&settings));
            let encoder = encoder.prepare_batch(&batch).unwrap();
            let mut expected = BytesMut::new();
            for row in 0..700 {
                let mut body = BytesMut::new();
                encoder.put_data_row(row, &mut body).unwrap();
                expected.extend_from_slice(b"D");
                expected.extend_from_slice(&(body.len() as u32 + 4).to_be_bytes());
                expected.extend_from_slice(&body);
            }
            for enough in [0, 1, 3000, 1 << 20] {
                let mut out = BytesMut::new();
                let mut next = 0;
                while next < 700 {
                    let mut part = BytesMut::new();
                    let many = encoder.put_data_rows(next..700, enough, &mut part).unwrap();
                    assert!(many > 0 && (next + many == 700 || part.len() >= enough), "{many} rows, {enough} bytes");
                    out.extend_from_slice(&part);
                    next += many;
                }
                assert_eq!(out, expected, "long {long}, binary {binary}, {enough} bytes");
            }
        }
    }
}

fn encode_copy(format: CopyFormat) -> Vec<u8> {
    let columns = [("n".to_owned(), PgType::INT4), ("w,x".to_owned(), PgType::TEXT)];
    let mut encoder = CopyEncoder::new(&columns, format, Arc::default());
    let mut out = BytesMut::new();
    encoder.put_header(&mut out);
    let batch = encoder.prepare_batch(&batch()).unwrap();
    for row in 0..2 {
        encoder.put_row(&batch, row, &mut out).unwrap();
    }
    encoder.put_trailer(&mut out);
    out.to_vec()
}

#[test]
fn copy_data() {
    let data = encode_copy(CopyFormat::Text { delimiter: b'\t', null: "\\N".into(), header: true });
    assert_eq!(String::from_utf8(data).unwrap(), "n\tw,x\n1\ta\\tb\\\\\"c\",\\n\n\\N\t\n");
    let csv = |force_quote| CopyFormat::Csv {
        delimiter: b',',
        null: String::new(),
        header: true,
        quote: b'"',
        escape: b'"',
        force_quote,
    };
    let expected = "n,\"w,x\"\n1,\"a\tb\\\"\"c\"\",\n\"\n,\"\"\n";
    assert_eq!(String::from_utf8(encode_copy(csv(None))).unwrap(), expected);
    let expected = "n,\"w,x\"\n\"1\",\"a\tb\\\"\"c\"\",\n\"\n,\"\"\n";
    assert_eq!(String::from_utf8(encode_copy(csv(Some(ForceQuote::All)))).unwrap(), expected);
    let data = hex(&encode_copy(CopyFormat::Binary));
    assert_eq!(
        data,
        "5047434f50590aff0d0a0000000000000000000002000000040000000100000009610962 5c2263222c0a0002ffffffff00000000ffff"
            .replace(' ', "")
    );
}

proptest! {
    /// Every encoded value decodes back to itself, in both formats.
    #[test]
    fn encoded_values_round_trip(
        float in any::<f64>(), single in any::<f32>(), ticks in -9_000_000_000_000_000_i64..9_000_000_000_000_000,
        digits in any::<i128>(), scale in 0i8..=38,
        words in proptest::collection::vec(proptest::option::of("[ -~é]{0,6}"), 0..5),
    ) {
        let time_zone = TimeZone::parse("Europe/Berlin").unwrap();
        let settings = Arc::new(ValueSettings { time_zone, ..Default::default() });
        let list = words.iter().map(|word| ScalarValue::Utf8(word.clone())).collect::<Vec<_>>();
        let utf8 = arrow::datatypes::DataType::Utf8;
        let values = [
            (PgType::FLOAT8, ScalarValue::Float64(Some(float))),
            (PgType::FLOAT4, ScalarValue::Float32(Some(single))),
            (PgType::TIMESTAMPTZ, ScalarValue::TimestampMicrosecond(Some(ticks), Some("UTC".into()))),
            (PgType::NUMERIC, ScalarValue::Decimal128(Some(digits % 10i128.pow(38)), 38, scale)),
            (type_by_name("_text"), ScalarValue::List(ScalarValue::new_list_nullable(&list, &utf8))),
        ];
        for (pg_type, value) in values {
            let array = value.to_array().unwrap();
            for binary in [false, true] {
                let bytes = encode_one(&array, pg_type, binary, &settings).unwrap();
                let back = decode(pg_type, binary, &bytes, &settings).unwrap().to_array().unwrap();
                prop_assert_eq!(encode_one(&back, pg_type, true, &settings).unwrap(),
                    encode_one(&array, pg_type, true, &settings).unwrap());
            }
        }
    }

    /// No input makes a decoder panic.
    #[test]
    fn decoders_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..40),
        text in "[-+:./ 0-9a-zA-Z{}\",]{0,24}") {
        let settings = ValueSettings::default();
        let arrays = PgType::SCALARS.iter().filter_map(|scalar| scalar.array_type());
        for pg_type in PgType::list_scalars().chain(arrays) {
            let _ = decode(pg_type, true, &bytes, &settings);
            let _ = decode(pg_type, false, &bytes, &settings);
            let _ = decode(pg_type, false, text.as_bytes(), &settings);
        }
    }
}
