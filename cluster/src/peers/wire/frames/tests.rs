//! Tests that scan requests and results survive encoding, and that a truncated stream is an error.

use arrow::array::{Float64Array, Int64Array, StringArray};
use model::Precision;
use model::options::CacheModel;
use model::scan::{ColumnFilter, Order, Output, RowsRequest, Series};
use model::schema::{Column, Relation, RelationKind};

use super::*;

fn request(overlay: Overlay) -> ScanRequest {
    let relation = Relation {
        suid: Suid(3),
        name: "s".to_owned(),
        kind: RelationKind::Super,
        version: 2,
        columns: vec![
            Column::new(ColumnId(0), "ts", DataType::Timestamp),
            Column::new(ColumnId(1), "v", DataType::Double),
        ],
        tags: vec![Column::new(ColumnId(2), "site", DataType::Varchar(8))],
        next_column: ColumnId(3),
        primary_key: Vec::new(),
        comment: None,
        created_ms: 1,
        altered_ms: 2,
        properties: Vec::new(),
    };
    ScanRequest::Rows(RowsRequest {
        relation: Arc::new(relation),
        precision: Precision::Micro,
        output: vec![Output::TableName, Output::Column(ColumnId::KEY)],
        series: Series::Named(Arc::from(["a".to_owned()])),
        range: TimeRange { min: -5, max: 9 },
        filters: Vec::new(),
        order: Order::TimeDescending,
        conditions: vec![ColumnFilter::between(ColumnId(1), Some(Value::Float(0.5)), None)],
        limit: Some(3),
        overlay,
        cachemodel: CacheModel::Both,
    })
}

fn uncommitted_rows() -> Change {
    let column = |id, data_type, values: ArrayRef, absent: Option<BooleanBuffer>| WriteColumn {
        id: ColumnId(id),
        data_type,
        values,
        absent,
    };
    Change::Rows(RowBatch {
        suid: Suid(3),
        version: 2,
        tables: vec![TableRef { name: "a".into(), create: Some(vec![(ColumnId(9), Value::Text("x".to_owned()))]) }],
        ordinals: vec![0, 0, 0],
        keys: Keys::Given(vec![1, 2, 3]),
        columns: vec![
            column(
                1,
                DataType::Double,
                Arc::new(Float64Array::from(vec![Some(1.5), None, Some(f64::NAN)])),
                Some(BooleanBuffer::from(vec![false, true, false])),
            ),
            column(2, DataType::Varchar(8), Arc::new(StringArray::from(vec!["", "b", "c"])), None),
        ],
    })
}

#[test]
fn scan_request_round_trips() {
    let range = TimeRange { min: 1, max: 2 };
    let delete = Change::DeleteRange { suid: Suid(3), tables: Tables::Named(vec!["a".to_owned()]), range };
    let overlay: Overlay = vec![Arc::new(uncommitted_rows()), Arc::new(delete)];
    let sent = request(overlay);
    let packed = pack(VgroupId(7), sent.clone()).expect("packs");
    let (vgroup, came) = unpack(decode(&encode(&packed)).expect("decodes")).expect("unpacks");
    assert_eq!(vgroup, VgroupId(7));
    // Compare the values of `absent`, because its buffer layout may differ.
    let shown = |request: &ScanRequest| {
        let ScanRequest::Rows(rows) = request else { panic!("{request:?}") };
        let Change::Rows(held) = &*rows.overlay[0] else { panic!("{rows:?}") };
        let absent = |column: &WriteColumn| column.absent.as_ref().map(|absent| absent.iter().collect::<Vec<_>>());
        let columns = held.columns.iter().map(|column| (absent(column), format!("{:?}", column.values)));
        let rest = RowsRequest { overlay: rows.overlay[1..].to_vec(), ..rows.clone() };
        let heads = (held.suid, held.version, held.tables.clone(), held.ordinals.clone(), held.keys.clone());
        (format!("{rest:?} {heads:?}"), columns.collect::<Vec<_>>())
    };
    assert_eq!(shown(&came), shown(&sent));
}

#[test]
fn inconsistent_overlay_rows_are_rejected() {
    let packed = pack(VgroupId(7), request(vec![Arc::new(uncommitted_rows())])).expect("packs");
    let damage = |change: &mut PackedChange| {
        if let PackedChange::Rows { keys, .. } = change {
            *keys = Keys::Given(vec![1]);
        }
    };
    let mut damaged: PackedScan = decode(&encode(&packed)).expect("decodes");
    damaged.overlay.iter_mut().for_each(damage);
    assert!(unpack(damaged).is_err());
}

fn batch(from: i64) -> RecordBatch {
    let schema = Arc::new(Schema::new(vec![
        Field::new("n", arrow::datatypes::DataType::Int64, false),
        Field::new("t", arrow::datatypes::DataType::Utf8, true),
    ]));
    let texts = StringArray::from(vec![Some("x"), None]);
    RecordBatch::try_new(schema, vec![Arc::new(Int64Array::from(vec![from, from + 1])), Arc::new(texts)]).expect("fits")
}

async fn decode_frames(frames: Vec<std::result::Result<Bytes, Status>>) -> Vec<String> {
    let mut frames = FrameDecoder::new(stream::iter(frames));
    let mut seen = Vec::new();
    while let Some(frame) = frames.next().await {
        let broken = frame.is_err();
        seen.push(match frame {
            Ok(Frame::Started) => "begun".to_owned(),
            Ok(Frame::Rows(batch)) => format!("{:?}", batch.column(0)),
            Ok(Frame::Failed(error)) => format!("{} {error}", error.state().code()),
            Err(why) => format!("broken: {why}"),
        });
        if broken {
            break;
        }
    }
    seen
}

#[tokio::test]
async fn frames_arrive_in_order_and_truncation_is_an_error() {
    let rows = || -> RowStream { Box::pin(stream::iter([Ok(batch(1)), Ok(batch(5))])) };
    let whole: Vec<_> = encode_stream(Ok(rows())).map(Ok).collect().await;
    let all = decode_frames(whole.clone()).await;
    assert_eq!(all.len(), 3, "{all:?}");
    assert!(all[0] == "begun" && all[1].contains('1') && all[2].contains('6'));
    // Without its last frame, the same stream is incomplete.
    let cut = decode_frames(whole[..whole.len() - 1].to_vec()).await;
    assert_eq!(cut.last().map(String::as_str), Some("broken: the connection was closed"));

    let error = || model::error!(DiskFull, "no room").with_hint("make some");
    let failing: RowStream = Box::pin(stream::iter([Ok(batch(1)), Err(error())]));
    let some = decode_frames(encode_stream(Ok(failing)).map(Ok).collect().await).await;
    assert_eq!(some.last().map(String::as_str), Some("53100 no room"));
    let none = decode_frames(encode_stream(Err(error())).map(Ok).collect().await).await;
    assert_eq!(none[0], "53100 no room");
}
