//! Tests round trips of every type with many value distributions, damaged input, and the size of typical vectors.

use std::sync::Arc;

use arrow::array::{Array, ArrayData, ArrayRef, AsArray, BinaryArray, BooleanArray, StringArray, make_array};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer};
use model::{DataType, Precision};
use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// One data type of each kind.
pub(crate) const TYPES: [DataType; 21] = [
    DataType::Timestamp,
    DataType::Bool,
    DataType::TinyInt,
    DataType::SmallInt,
    DataType::Int,
    DataType::BigInt,
    DataType::UTinyInt,
    DataType::USmallInt,
    DataType::UInt,
    DataType::UBigInt,
    DataType::Float,
    DataType::Double,
    DataType::Varchar(64),
    DataType::NChar(64),
    DataType::Varbinary(64),
    DataType::Geometry(64),
    DataType::Json,
    DataType::Decimal(38, 4),
    DataType::Decimal(10, 2),
    DataType::Text,
    DataType::Date,
];

/// The number of value distributions that [`integer`] can generate.
const SHAPES: u8 = 11;

/// Generates the value of one row in the distribution `shape`.
fn integer(shape: u8, row: usize, random: &mut StdRng) -> i128 {
    let steps = row as i128;
    match shape {
        0 => 42,
        1 => 1_700_000_000_000 + steps * 1000,
        2 => 1_700_000_000_000 + steps * 1000 + random.random_range(0..20),
        3 => random.random_range(-50..50),
        4 => {
            let spike = if random.random_range(0..100) == 0 { 1 << 40 } else { 0 };
            random.random_range(0..9) + spike - 2 * spike * random.random_range(0..2)
        }
        5 => [7, -1_000_000_007, 123_456_789_012, 0][random.random_range(0..4)],
        6 => (steps / 100) % 5,
        7 => [0, -1, 1, i128::MIN, i128::MAX, i128::from(i64::MIN), i128::from(i64::MAX)][random.random_range(0..7)],
        9 => (1_700_000_000_000 + steps * 1000 + random.random_range(0..200)) * 1000,
        10 => random.random_range(-512..512_i128) << 54,
        _ => random.random(),
    }
}

fn float(shape: u8, row: usize, random: &mut StdRng) -> f64 {
    const ODD: [u64; 8] = [
        0x7ff8_0000_0000_0000,
        0xfff8_dead_beef_0001,
        0x7ff0_0000_0000_0001,
        0x8000_0000_0000_0000,
        0x7ff0_0000_0000_0000,
        0xfff0_0000_0000_0000,
        0x0000_0000_0000_0001,
        0x7fef_ffff_ffff_ffff,
    ];
    match shape {
        0 => -0.0,
        1 => f64::from_bits(ODD[random.random_range(0..ODD.len())]),
        2 => f64::from_bits(random.random()),
        3 => random.random::<f64>() * 100.0,
        4 if row.is_multiple_of(50) => f64::from_bits(ODD[row / 50 % ODD.len()]),
        5 => f64::from(random.random::<f32>()),
        6 => f64::from((row / 64) as u32) / 8.0,
        _ => f64::from(random.random_range(-9999..9999)) / 100.0,
    }
}

fn text(shape: u8, row: usize, random: &mut StdRng) -> String {
    match shape {
        0 => String::new(),
        1 => "same".to_owned(),
        2 => format!("station {}", random.random_range(0..16)),
        3 => format!("row {row} of {}", random.random::<u64>()),
        4 if row.is_multiple_of(97) => "long ".repeat(400),
        5 => "ä€🦀".repeat(random.random_range(0..4)),
        6 => format!("{{\"at\": {row}, \"state\": \"idle\", \"note\": \"nothing to report\"}}"),
        _ => ["on", "off", ""][random.random_range(0..3)].to_owned(),
    }
}

fn fixed<T: arrow::datatypes::ArrowNativeType>(
    data_type: DataType,
    values: Vec<T>,
    nulls: Option<NullBuffer>,
) -> ArrayRef {
    let len = values.len();
    let arrow = data_type.arrow(Precision::Milli);
    let buffer = Buffer::from_vec(values);
    make_array(ArrayData::builder(arrow).len(len).add_buffer(buffer).nulls(nulls).build().expect("a valid array"))
}

/// Generates a column of `rows` cells.
pub(crate) fn column(data_type: DataType, shape: u8, rows: usize, nulls: Option<NullBuffer>, seed: u64) -> ArrayRef {
    let random = &mut StdRng::seed_from_u64(seed);
    let mut ints = || (0..rows).map(|row| integer(shape % SHAPES, row, random)).collect::<Vec<i128>>();
    match data_type {
        DataType::TinyInt => fixed(data_type, ints().into_iter().map(|v| v as i8).collect(), nulls),
        DataType::UTinyInt => fixed(data_type, ints().into_iter().map(|v| v as u8).collect(), nulls),
        DataType::SmallInt => fixed(data_type, ints().into_iter().map(|v| v as i16).collect(), nulls),
        DataType::USmallInt => fixed(data_type, ints().into_iter().map(|v| v as u16).collect(), nulls),
        DataType::Int | DataType::Date => fixed(data_type, ints().into_iter().map(|v| v as i32).collect(), nulls),
        DataType::UInt => fixed(data_type, ints().into_iter().map(|v| v as u32).collect(), nulls),
        DataType::UBigInt => fixed(data_type, ints().into_iter().map(|v| v as u64).collect(), nulls),
        DataType::Timestamp | DataType::BigInt => {
            fixed(data_type, ints().into_iter().map(|v| v as i64).collect(), nulls)
        }
        DataType::Decimal(..) => fixed(data_type, ints(), nulls),
        DataType::Float => {
            let narrow = |row| match float(shape, row, random) {
                value if value.is_nan() => f32::from_bits(0xffc1_2345),
                value => value as f32,
            };
            fixed(data_type, (0..rows).map(narrow).collect(), nulls)
        }
        DataType::Double => fixed(data_type, (0..rows).map(|row| float(shape, row, random)).collect(), nulls),
        DataType::Bool => {
            let bit = |row| match shape {
                0 => true,
                1 => false,
                2 => row / 200 % 2 == 0,
                _ => random.random(),
            };
            Arc::new(BooleanArray::new((0..rows).map(bit).collect(), nulls))
        }
        DataType::Varbinary(_) | DataType::Geometry(_) => {
            let blob = |row| {
                let valid = nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row));
                let bytes = [text(shape, row, random).as_bytes(), &[0xff, 0x00]].concat();
                valid.then_some(bytes)
            };
            Arc::new((0..rows).map(blob).collect::<BinaryArray>())
        }
        _ => {
            let word = |row| {
                let valid = nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row));
                valid.then(|| text(shape, row, random))
            };
            Arc::new((0..rows).map(word).collect::<StringArray>())
        }
    }
}

/// Generates random bits, of which none, few, many or all are set.
pub(crate) fn bits(rows: usize, density: u8, seed: u64) -> BooleanBuffer {
    let random = &mut StdRng::seed_from_u64(seed);
    let percent = [0, 3, 60, 100][usize::from(density % 4)];
    (0..rows).map(|_| random.random_range(0..100) < percent).collect()
}

/// Returns the raw bytes of each cell, or `None` for a null or absent cell.
pub(crate) fn cells(values: &dyn Array, absent: Option<&BooleanBuffer>) -> Vec<Option<Vec<u8>>> {
    let data = values.to_data();
    let cell = |row: usize| match values.data_type() {
        arrow::datatypes::DataType::Utf8 => values.as_string::<i32>().value(row).as_bytes().to_vec(),
        arrow::datatypes::DataType::Binary => values.as_binary::<i32>().value(row).to_vec(),
        arrow::datatypes::DataType::Boolean => vec![u8::from(values.as_boolean().value(row))],
        fixed => {
            let width = fixed.primitive_width().expect("a fixed width");
            let start = (data.offset() + row) * width;
            data.buffers()[0].as_slice()[start..start + width].to_vec()
        }
    };
    let has = |row: usize| values.is_valid(row) && absent.is_none_or(|absent| !absent.value(row));
    (0..values.len()).map(|row| has(row).then(|| cell(row))).collect()
}

const ENCODES: [&str; 6] = ["", "disabled", "simple8b", "delta-i", "delta-d", "bit-packing"];
const COMPRESSES: [&str; 7] = ["", "disabled", "lz4", "zlib", "zstd", "xz", "tsz"];
const LEVELS: [&str; 5] = ["", "low", "medium", "high", "disabled"];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// Every type round-trips bit for bit, in full and in ranges, also from a sliced array.
    #[test]
    fn columns_round_trip(
        kind in 0..TYPES.len(), shape in 0..SHAPES,
        rows in prop_oneof![0..4_usize, 4..300_usize, Just(1024), Just(1040), Just(4096), 0..4097_usize],
        null in 0..4_u8, gone in 0..6_u8, skip in 0..9_usize, cut in any::<(u16, u16)>(), seed: u64,
    ) {
        let data_type = TYPES[kind];
        let nulls = (null > 0).then(|| NullBuffer::new(!&bits(rows + skip, null, seed ^ 1)));
        let absent = (gone > 2).then(|| bits(rows, gone, seed ^ 2));
        let values = column(data_type, shape, rows + skip, nulls, seed).slice(skip, rows);
        let mut bytes = Vec::new();
        encode_column(&values, data_type, absent.as_ref(), &mut bytes);
        let expected = cells(&values, absent.as_ref());
        let (decoded, gone) = decode_column(&bytes, data_type, Precision::Milli, rows, 0..rows).unwrap();
        prop_assert_eq!(decoded.data_type(), &data_type.arrow(Precision::Milli));
        prop_assert_eq!(&cells(&decoded, None), &expected);
        prop_assert_eq!(gone, absent.clone().filter(|absent| absent.count_set_bits() > 0));

        let start = usize::from(cut.0) % (rows + 1);
        let end = start + usize::from(cut.1) % (rows - start + 1);
        let (part, gone) = decode_column(&bytes, data_type, Precision::Milli, rows, start..end).unwrap();
        prop_assert_eq!(cells(&part, None), &expected[start..end]);
        let expected = absent.map(|absent| absent.slice(start, end - start));
        prop_assert_eq!(gone, expected.filter(|absent| absent.count_set_bits() > 0));
    }

    /// Every combination of COMP, ENCODE, COMPRESS and LEVEL round-trips bit for bit, in full and in ranges.
    #[test]
    fn every_coding_round_trips(
        kind in 0..TYPES.len(), shape in 0..SHAPES, comp in 0..3_u8, last: bool,
        rows in prop_oneof![0..4_usize, 4..300_usize, Just(1024), Just(1040), Just(4096)],
        (encode, compress, level) in (0..ENCODES.len(), 0..COMPRESSES.len(), 0..LEVELS.len()),
        null in 0..4_u8, cut in any::<(u16, u16)>(), seed: u64,
    ) {
        let data_type = TYPES[kind];
        let name = |name: &str| (!name.is_empty()).then(|| name.to_owned());
        let (encode, compress, level) = (name(ENCODES[encode]), name(COMPRESSES[compress]), name(LEVELS[level]));
        let wanted = model::schema::Compression { encode, compress, level };
        let coding = Coding::from_options(Some(&wanted), data_type, comp, last);
        let coding = Coding { packs_floats: last, scales_integers: seed % 4 > 0, ..coding };
        let nulls = (null > 0).then(|| NullBuffer::new(!&bits(rows, null, seed ^ 1)));
        let absent = (null > 1).then(|| bits(rows, null, seed ^ 2));
        let values = column(data_type, shape, rows, nulls, seed);
        let mut bytes = Vec::new();
        encode_column_as(&values, data_type, absent.as_ref(), coding, &mut bytes);
        let expected = cells(&values, absent.as_ref());
        let start = usize::from(cut.0) % (rows + 1);
        let end = start + usize::from(cut.1) % (rows - start + 1);
        for range in [0..rows, start..end] {
            let (decoded, gone) = decode_column(&bytes, data_type, Precision::Milli, rows, range.clone()).unwrap();
            prop_assert_eq!(cells(&decoded, None), &expected[range.clone()]);
            let absent = absent.as_ref().map(|absent| absent.slice(range.start, range.len()));
            prop_assert_eq!(gone, absent.filter(|absent| absent.count_set_bits() > 0));
        }
        describe_column(&bytes, data_type, rows).unwrap();

        let random = &mut StdRng::seed_from_u64(seed);
        for _ in 0..4 {
            let mut damaged = bytes.clone();
            let at = random.random_range(0..damaged.len());
            damaged[at] ^= 1 << random.random_range(0..8);
            let _ = decode_column(&damaged, data_type, Precision::Milli, rows, 0..rows);
        }
    }

    /// Damage causes an error or wrong values, but no panic.
    #[test]
    fn damage_never_panics(
        kind in 0..TYPES.len(), shape in 0..SHAPES, rows in prop_oneof![1..40_usize, 1000..1100_usize],
        null in 0..3_u8, seed: u64, flips in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4),
        cut: prop::sample::Index,
    ) {
        let data_type = TYPES[kind];
        let nulls = (null > 0).then(|| NullBuffer::new(!&bits(rows, null, seed ^ 1)));
        let values = column(data_type, shape, rows, nulls, seed);
        let mut bytes = Vec::new();
        encode_column(&values, data_type, Some(&bits(rows, null, seed ^ 2)), &mut bytes);
        let truncated = &bytes[..cut.index(bytes.len())];
        prop_assert!(decode_column(truncated, data_type, Precision::Milli, rows, 0..rows).is_err());
        for (at, mask) in flips {
            let at = at.index(bytes.len());
            bytes[at] ^= mask;
        }
        let _ = decode_column(&bytes, data_type, Precision::Milli, rows, 0..rows);
        let _ = describe_column(&bytes, data_type, rows);
    }

    /// Random bytes cause an error or arbitrary values, but no panic.
    #[test]
    fn noise_never_panics(
        kind in 0..TYPES.len(), rows in 0..1030_usize, noise in prop::collection::vec(0..32_u8, 0..64),
    ) {
        let mut bytes = vec![1];
        bytes.extend(noise);
        let _ = decode_column(&bytes, TYPES[kind], Precision::Milli, rows, 0..rows);
    }

    /// Bit-packing round-trips for every width, with full and partial vectors.
    #[test]
    fn packed_integers_round_trip(width in 0..=64_u32, count in prop_oneof![0..80_usize, Just(1024)], seed: u64) {
        let random = &mut StdRng::seed_from_u64(seed);
        let mask = u64::MAX.checked_shr(64 - width).unwrap_or(0);
        let values: Vec<u64> = (0..count).map(|_| random.random::<u64>() & mask).collect();
        let mut bytes = Vec::new();
        packing::pack(&values, width, &mut bytes);
        prop_assert_eq!(bytes.len(), (count * width as usize).div_ceil(8));
        let mut reader = bytes::Reader::new(&bytes, "test");
        let mut unpacked = vec![1; count];
        packing::unpack(&mut reader, width, unpacked.len(), &mut unpacked).unwrap();
        prop_assert_eq!(values, unpacked.iter().map(|value: &i64| *value as u64).collect::<Vec<_>>());
        prop_assert!(reader.expect_end().is_ok());
    }
}

/// Returns the encoded size of `values` and the name of the chosen encoding.
fn size(values: &[i64]) -> (usize, String) {
    let mut bytes = Vec::new();
    encode_longs(values, &mut bytes);
    assert_eq!(decode_longs(&bytes, values.len(), 0..values.len()).unwrap(), values);
    let described = describe_column(&bytes, DataType::BigInt, values.len()).unwrap();
    let encoding = described[0].split(' ').next().unwrap_or_default().to_owned();
    (bytes.len(), encoding)
}

#[test]
fn each_distribution_selects_its_mode() {
    let random = &mut StdRng::seed_from_u64(7);
    let rows = 0..4096_i64;
    let regular: Vec<i64> = rows.clone().map(|row| 1_700_000_000_000 + row * 1000).collect();
    let jitter: Vec<i64> = regular.iter().map(|tick| tick + random.random_range(0..20)).collect();
    let gauge: Vec<i64> = rows.clone().map(|_| random.random_range(100..200)).collect();
    let spikes: Vec<i64> =
        rows.clone().map(|row| row % 7 + if row % 100 == 0 { (row % 200 - 100) << 30 } else { 0 }).collect();
    let sticky: Vec<i64> = rows.clone().map(|row| row / 150 % 4).collect();
    let sparse: Vec<i64> =
        rows.clone().map(|_| [7, -1_000_000_007, 123_456_789_012][random.random_range(0..3)]).collect();
    let speed: Vec<i64> = rows.map(|row| row * row).collect();
    let found: Vec<(usize, String)> =
        [regular, jitter, gauge, spikes, sticky, sparse, speed].iter().map(|v| size(v)).collect();
    let found: Vec<(usize, &str)> = found.iter().map(|(size, name)| (*size, name.as_str())).collect();
    let expected = [
        (53, "delta"),
        (3129, "delta"),
        (3617, "frame"),
        (1712, "frame±"),
        (83, "runs"),
        (1153, "dictionary"),
        (45, "delta2"),
    ];
    assert_eq!(found, expected);
}

#[test]
fn newer_formats_and_encodings_are_rejected() {
    let mut bytes = Vec::new();
    encode_longs(&[1, 2, 3], &mut bytes);
    bytes[0] = 9;
    let error = decode_longs(&bytes, 3, 0..3).unwrap_err();
    assert_eq!(error.to_string(), "column has format version 9, but this server supports only versions up to 6");
    (bytes[0], bytes[3]) = (1, 0x0e);
    let error = decode_longs(&bytes, 3, 0..3).unwrap_err();
    assert_eq!(error.to_string(), "integer vector has encoding 14, which this server does not support");
}

/// pco and zstd parse their own bytes. A flipped bit in them causes an error or wrong values, but no panic.
#[test]
fn damage_in_pco_or_zstd_never_panics() {
    let random = &mut StdRng::seed_from_u64(3);
    let mut sizes = Vec::new();
    for (data_type, shape, described) in [
        (DataType::Double, 3, "pco"),
        (DataType::Float, 3, "pco"),
        (DataType::Double, 5, "pco"),
        (DataType::Text, 6, "plain"),
    ] {
        let values = column(data_type, shape, 700, None, 11);
        let mut bytes = Vec::new();
        encode_column(&values, data_type, None, &mut bytes);
        let encoding = &describe_column(&bytes, data_type, 700).unwrap()[0];
        assert!(encoding.starts_with(described), "{data_type}: {encoding}");
        for _ in 0..300 {
            let mut damaged = bytes.clone();
            // Flip bits near the start more often, because the headers are there.
            let most = if random.random() { 120 } else { damaged.len() };
            damaged[random.random_range(0..most)] ^= 1 << random.random_range(0..8);
            let _ = decode_column(&damaged, data_type, Precision::Milli, 700, 0..700);
        }
        sizes.push(bytes.len());
    }
    assert!(sizes[3] < 700 * 20, "JSON of 60 bytes a row takes {} bytes", sizes[3]);
}

/// A small input that would decode to gigabytes is rejected before that memory is allocated.
#[test]
fn oversized_text_is_rejected_before_allocation() {
    let value = vec![b'x'; VECTOR_BYTES_MAX / 512];
    let mut constant = Vec::new();
    text::encode(&[&value, &value], Coding::default(), &mut constant);
    let mut all = text::Values::with_capacity(1024);
    let error = text::decode(&mut bytes::Reader::new(&constant, "vector"), 1024, &mut all).unwrap_err();
    assert_eq!(error.to_string(), "vector is damaged: a vector of text is too large");

    let mut dictionary = Vec::new();
    let values: Vec<&[u8]> = (0..8).map(|row| if row % 2 < 1 { &value[..] } else { b"y" }).collect();
    text::encode(&values, Coding::default(), &mut dictionary);
    // Replace the 8 codes with 1,024 codes that all refer to the long value.
    let mut codes = Vec::new();
    int::encode(&[0, 1, 0, 1, 0, 1, 0, 1], &mut codes);
    dictionary.truncate(dictionary.len() - codes.len());
    int::encode(&[0; 1024], &mut dictionary);
    let mut all = text::Values::with_capacity(1024);
    let error = text::decode(&mut bytes::Reader::new(&dictionary, "vector"), 1024, &mut all).unwrap_err();
    assert_eq!(error.to_string(), "vector is damaged: a vector of text is too large");

    let mut lengths = vec![2];
    int::encode(&[VECTOR_BYTES_MAX as i64; 1024], &mut lengths);
    let mut all = text::Values::with_capacity(1024);
    let error = text::decode(&mut bytes::Reader::new(&lengths, "vector"), 1024, &mut all).unwrap_err();
    assert_eq!(error.to_string(), "vector is damaged: a vector of text is too large");
}

/// Encodes a column of 4,096 rows, and returns the encoding of its first vector and its total size.
fn encoding_and_size(data_type: DataType, shape: u8, coding: Coding) -> (String, usize) {
    let values = column(data_type, shape, 4096, None, 5);
    let mut bytes = Vec::new();
    encode_column_as(&values, data_type, None, coding, &mut bytes);
    let described = describe_column(&bytes, data_type, 4096).unwrap();
    (described[0].split(' ').next().unwrap_or_default().to_owned(), bytes.len())
}

#[test]
fn computed_doubles_are_packed_if_the_coding_allows_it() {
    for (offset, packs_floats, encoding) in [(0.0, true, "packed"), (9.0, true, "packed"), (9.0, false, "pco")] {
        let values: Vec<f64> = (1..=3000).map(|row| f64::from(row * row).sin() * 7.0 + offset).collect();
        let mut bytes = Vec::new();
        let mut decoded = super::NumberBuffer::<f64>::default();
        let array = arrow::array::Float64Array::from(values.clone());
        encode_column_as(&array, DataType::Double, None, Coding { packs_floats, ..Coding::default() }, &mut bytes);
        assert!(describe_column(&bytes, DataType::Double, 3000).unwrap()[0].starts_with(encoding));
        assert_eq!((bytes[0], bytes.len() < 22_000), (if packs_floats { 4 } else { 1 }, true));
        super::numbers::decode_numbers(&bytes, 3000, 5..2900, &mut decoded).unwrap();
        assert_eq!(decoded.values(), &values[5..2900]);
    }
}

#[test]
fn milliseconds_cost_the_same_in_a_column_of_microseconds() {
    let random = &mut StdRng::seed_from_u64(1);
    let millis: Vec<i64> =
        (0..4096).map(|row| 1_700_000_000_000 + row * 15_000 + random.random_range(0..900)).collect();
    let micros: Vec<i64> = millis.iter().map(|time| time * 1000).collect();
    let encode = |times: &[i64], scales_integers| {
        let mut bytes = Vec::new();
        let coding = Coding::from_options(None, DataType::Timestamp, 2, true);
        encode_longs_as(times, Coding { scales_integers, ..coding }, &mut bytes);
        bytes
    };

    let scaled = encode(&micros, true);
    assert_eq!((scaled[0], encode(&micros, false)[0]), (6, 2));
    assert!(
        describe_column(&scaled, DataType::Timestamp, 4096).unwrap().iter().all(|part| part.starts_with("scaled "))
    );
    assert!(scaled.len() < encode(&millis, true).len() + 20);

    // A short range still needs only one vector.
    let keys = decode_keys(&scaled, 4096, Some(micros[2100]..=micros[2200])).unwrap();
    assert_eq!(keys, Keys::Decoded { start: 2048, keys: micros[2048..3072].to_vec() });

    // Evenly spaced times are still computed.
    let even: Vec<i64> = (0..4096).map(|row| micros[0] + row * 1_000_000).collect();
    assert!(matches!(decode_keys(&encode(&even, true), 4096, None).unwrap(), Keys::Even { .. }));
}

#[test]
fn comp_is_respected() {
    let encode_with = |data_type, shape, comp, last| {
        encoding_and_size(data_type, shape, Coding::from_options(None, data_type, comp, last))
    };
    // COMP 0 stores the raw values plus a few bytes per vector, even if all values are equal.
    for (data_type, bytes) in
        [(DataType::Int, 4), (DataType::BigInt, 8), (DataType::UTinyInt, 1), (DataType::Double, 8)]
    {
        for shape in [0, 3] {
            let (_, size) = encode_with(data_type, shape, 0, true);
            assert!((4096 * bytes..4096 * bytes + 80).contains(&size), "{data_type}: {size}");
        }
    }
    assert_eq!(encode_with(DataType::Bool, 0, 0, true).0, "bitmap");
    assert!(encode_with(DataType::Text, 0, 0, true).0.starts_with("plain"));
    // Hot data, and cold data under COMP 1, use only the lightweight encodings.
    let light = encode_with(DataType::Int, 3, 1, false);
    assert_eq!(light.0, "frame");
    assert_eq!(encode_with(DataType::Int, 3, 1, true), light);
    assert_eq!(encode_with(DataType::Int, 3, 2, false), light);
    // With both stages, the result is hardly ever larger, and smaller if the data is compressible.
    for data_type in TYPES {
        for shape in 0..SHAPES {
            let hot = encode_with(data_type, shape, 2, false);
            let cold = encode_with(data_type, shape, 2, true);
            assert!(cold.1 <= hot.1 + hot.1 / 32 + 16, "{data_type} {shape}: {cold:?} after {hot:?}");
            let raw = encode_with(data_type, shape, 0, false);
            assert!(hot.1 <= raw.1 + 160, "{data_type} {shape}: {hot:?}, as they are {raw:?}");
        }
    }
    // The second stage is used only for a large saving, because it makes reading slower.
    let sizes = |values: Vec<i64>| {
        let size = |last| {
            let mut bytes = Vec::new();
            encode_longs_as(&values, Coding::from_options(None, DataType::BigInt, 2, last), &mut bytes);
            assert_eq!(decode_longs(&bytes, values.len(), 0..values.len()).unwrap(), values);
            bytes.len()
        };
        (size(false), size(true))
    };
    let (hot, cold) = sizes((0..4096).map(|row| row * row * row).collect());
    assert!(cold * 4 <= hot * 3, "{cold} after {hot}");
    let random = &mut StdRng::seed_from_u64(9);
    let mut level = 50;
    let walk = |_| {
        level = (level + (0..4).map(|_| random.random_range(-1..2_i64)).sum::<i64>()).clamp(0, 100);
        level
    };
    let (hot, cold) = sizes((0..4096).map(walk).collect());
    assert_eq!(cold, hot);
}

#[test]
fn column_options_select_the_encoding() {
    let encode_with = |data_type, shape, encode: &str, compress: &str, level: &str| {
        let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let wanted = model::schema::Compression { encode: some(encode), compress: some(compress), level: some(level) };
        encoding_and_size(data_type, shape, Coding::from_options(Some(&wanted), data_type, 2, false))
    };
    assert!(encode_with(DataType::BigInt, 2, "simple8b", "", "").0.starts_with("frame"));
    assert!(encode_with(DataType::BigInt, 3, "delta-i", "", "").0.starts_with("delta"));
    assert!(encode_with(DataType::BigInt, 2, "disabled", "disabled", "").1 > 4096 * 8);
    let zstd = encode_with(DataType::BigInt, 2, "disabled", "zstd", "high");
    assert!(zstd.0.ends_with("+zstd") && zstd.1 < 4096 * 4, "{zstd:?}");
    assert_eq!(encode_with(DataType::Double, 3, "", "disabled", "").0, "raw");
    assert_eq!(encode_with(DataType::Double, 3, "", "tsz", "").0, "pco");
    let text = |compress: &str, level: &str| encode_with(DataType::Text, 6, "disabled", compress, level).1;
    assert!(text("zstd", "low") < text("disabled", ""), "{} {}", text("zstd", "low"), text("disabled", ""));
    assert!(text("xz", "high") < text("disabled", ""));
}
