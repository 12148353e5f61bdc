//! Tests the line protocol reader, also against InfluxData's own parser.

use influxdb_line_protocol::{FieldValue, LineProtocolBuilder, parse_lines};
use model::Value;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::lines::{LINE_BYTES_MAX, LineBatch};
use super::{Point, PointSource, Position, Series, child_table_name};

/// Reads `text` in pieces of `step` bytes, and describes each point or error.
fn read(text: &[u8], step: usize) -> Vec<String> {
    let mut batch = LineBatch { data: Vec::new(), is_last: false, unit_ns: 1 };
    let mut position = Position::default();
    let mut described = Vec::new();
    for piece in text.chunks(step).chain([&[][..]]) {
        batch.data.drain(..std::mem::take(&mut position.offset));
        batch.data.extend(piece);
        batch.is_last = piece.is_empty();
        let mut point = Point::default();
        while let Some(read) = batch.read_point(&mut position, &mut point) {
            let fields: Vec<_> = point.fields.iter().map(|field| (&field.name, &field.value)).collect();
            described.push(match read.and_then(|()| batch.decode_series(point.series_key)) {
                Ok(Series { measurement, tags }) => format!("{measurement} {tags:?} {fields:?} {:?}", point.time_ns),
                Err(error) => format!("{}: {error}", point.number),
            });
        }
    }
    described
}

#[test]
fn a_bad_line_costs_only_itself() {
    let text =
        "\u{feff}# a=\"\r\nm s=\"open\nm s=\"a\nb\" 1\r\n\nm v=300i8\nm,t v=1\nm v=NaN\nm v=1 x\nm\nm,q=\" v=2u8";
    assert_eq!(
        read(text.as_bytes(), 1),
        [
            r#"2: field "s" has unbalanced quotes"#,
            r#"m [] [("s", Text("a\nb"))] Some(1)"#,
            r#"6: field "v" has the invalid value "300i8""#,
            r#"7: tag "t" has no value"#,
            r#"8: field "v" has the invalid value "NaN""#,
            r#"9: invalid timestamp "x""#,
            r#"10: missing fields after "m""#,
            r#"m [("q", "\"")] [("v", UInt(2))] None"#,
        ]
    );
}

#[test]
fn a_long_line_is_skipped() {
    let text = format!("m s=\"{}\"\nm", "x".repeat(3 * LINE_BYTES_MAX));
    let expected = ["1: the line is longer than 1048576 bytes", "2: missing fields after \"m\""];
    assert_eq!(read(text.as_bytes(), 700_000), expected);
}

#[test]
fn child_names_depend_only_on_the_set_of_tags() {
    assert_eq!(child_table_name("m", &[("b", "2"), ("c", ""), ("a", "1")]), "t_72e0cb057ec2f8571f33a481d4f16851");
    assert_ne!(child_table_name("m", &[("a", "1"), ("b", "2")]), child_table_name("m", &[("a", "1,b=2")]));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn pieces_do_not_change_the_result(text in "(m |v=|s=\"|\"|1|,| |\\\\|\n|é){0,40}", step in 1..9_usize) {
        prop_assert_eq!(read(text.as_bytes(), step), read(text.as_bytes(), usize::MAX));
    }

    #[test]
    fn lines_agree_with_influxdata(
        names in prop::array::uniform4("[a-z][a-zé, =]{0,5}"),
        string in "[a-z\\\\\", =é]{0,9}",
        (float, signed, unsigned, flag, time) in (-1e12..1e12, any::<i64>(), any::<u64>(), any::<bool>(), any::<i64>()),
    ) {
        let line = LineProtocolBuilder::new().measurement(&names[0]).tag(&names[1], &names[2]);
        let line = line.field(&names[3], string.as_str()).field::<f64>("F", float);
        let line = line.field("I", signed).field("U", unsigned);
        let text = String::from_utf8(line.field("B", flag).timestamp(time).close_line().build()).unwrap();
        let parsed = parse_lines(&text).next().unwrap().unwrap();
        let convert = |value: &FieldValue<'_>| match value {
            FieldValue::I64(value) => Value::Int(*value),
            FieldValue::U64(value) => Value::UInt(*value),
            FieldValue::F64(value) => Value::Float(*value),
            FieldValue::String(value) => Value::Text(value.to_string()),
            FieldValue::Boolean(value) => Value::Bool(*value),
        };
        let tags = parsed.series.tag_set.iter().flatten().map(|(name, value)| (name.as_str(), value.as_str()));
        let fields = parsed.field_set.iter().map(|(name, value)| (name.as_str(), convert(value)));
        let (tags, fields): (Vec<_>, Vec<_>) = (tags.collect(), fields.collect());
        let expected = format!("{} {tags:?} {fields:?} {:?}", parsed.series.measurement, parsed.timestamp);
        prop_assert_eq!(read(text.as_bytes(), 7), [expected]);
    }
}
