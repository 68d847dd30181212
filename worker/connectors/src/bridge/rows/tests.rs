//! Tests of encoding chunks, and of decoding them for tables with other columns.

use super::*;
use arrow_array::cast::AsArray;
use arrow_array::{Array, Float64Array, Int32Array, Int64Array};
use ef_proto::connector::{BridgeGapPolicy, BridgeSourceOptions, crossing_name};
use ef_proto::schema::DataType;

const FORMS: [ChunkEncoding; 2] = [ChunkEncoding::Message, ChunkEncoding::Columns];

fn source(fields: Vec<Field>) -> plan::Source {
    let (stream, listen) = ("s".into(), "127.0.0.1:1".into());
    plan::Source {
        table: "t".into(),
        connector: SourceConnector::Bridge(BridgeSourceOptions {
            stream,
            token: None,
            listen,
            on_gap: BridgeGapPolicy::Fail,
            max_hold_ms: None,
            max_behind_ms: None,
            follows_clock: false,
            time_sources: Vec::new(),
            row_time: None,
            sites: Vec::new(),
            excluded: Vec::new(),
        }),
        format: None,
        metadata: vec![(fields.len() - 1, "site".into())],
        physical: Schema::new(fields),
        project: vec![],
        watermark: None,
    }
}

fn packed(time: SiteEventTime, form: ChunkEncoding) -> Bytes {
    let schema = Schema::new(vec![
        Field::new("v", DataType::Float64, true),
        Field::new("old", DataType::Int64, true),
        Field::new("n", DataType::Int64, false),
    ]);
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Float64Array::from(vec![Some(0.5), None, Some(2.5)])),
        Arc::new(Int64Array::from(vec![7, 7, 7])),
        Arc::new(Int64Array::from(vec![1, 2, 3])),
    ];
    let batch = RecordBatch::try_new(schema.to_arrow(), columns).expect("rows");
    ChunkEncoder::new(&schema, form).expect("types that travel").encode_rows(&batch, time).expect("packed").into()
}

#[test]
fn columns_are_found_by_name_and_new_ones_are_null() {
    let fields = vec![
        Field::new("n", DataType::Int64, false),
        Field::new("new", DataType::String, true),
        Field::new("v", DataType::Float64, true),
        Field::new("place", DataType::String, true),
    ];
    let mut unpacker = ChunkDecoder::new(&source(fields));
    for form in FORMS {
        let (rows, time) = unpacker.decode_chunk("plant-a", packed(SiteEventTime::default(), form), 1).expect("read");
        assert_eq!(time, SiteEventTime::default());
        assert_eq!(rows.column(0).as_primitive::<arrow_array::types::Int64Type>().values(), &[2, 3]);
        assert_eq!((rows.column(1).null_count(), rows.column(2).null_count()), (2, 1));
        assert_eq!(rows.column(3).as_string::<i32>().value(1), "plant-a");
    }
}

#[test]
fn column_that_is_sent_in_another_case_is_null_and_reported() {
    let fields = vec![
        Field::new("V", DataType::Float64, true),
        Field::new("n", DataType::Int64, true),
        Field::new("new", DataType::Int64, true),
        Field::new("site", DataType::String, true),
    ];
    let mut decoder = ChunkDecoder::new(&source(fields));
    let chunk = packed(SiteEventTime::default(), ChunkEncoding::Columns);

    let (rows, _) = decoder.decode_chunk("plant-a", chunk, 0).expect("read");

    assert_eq!(rows.column(0).null_count(), 3);
    assert_eq!(decoder.miscased_columns, BTreeSet::from(["V".to_owned()]));
}

#[test]
fn other_types_and_missing_columns_are_refused_by_name() {
    let refused = |field: Field| {
        let site = Field::new("site", DataType::String, true);
        ChunkDecoder::new(&source(vec![field, site]))
            .decode_chunk("a", packed(SiteEventTime::default(), ChunkEncoding::Columns), 0)
            .expect_err("refused")
            .message
    };
    assert!(refused(Field::new("v", DataType::Int64, true)).contains("`v` is sent as DOUBLE"));
    assert!(refused(Field::new("w", DataType::Int64, false)).contains("`w` is NOT NULL"));
}

#[test]
fn rows_of_an_older_revision_keep_their_computed_columns() {
    let column = |made_of: &str, becomes: &str, ty, nullable| {
        Field::new(crossing_name(made_of, [&becomes.to_string()]), ty, nullable)
    };
    let sent = Schema::new(vec![column("1f", "o.f", DataType::Int32, true), column("n", "o.n", DataType::Int64, true)]);
    let columns: Vec<ArrayRef> =
        vec![Arc::new(Int32Array::from(vec![Some(7), None])), Arc::new(Int64Array::from(vec![1, 2]))];
    let batch = RecordBatch::try_new(sent.to_arrow(), columns).expect("rows");
    let body = Bytes::from(
        ChunkEncoder::new(&sent, ChunkEncoding::Columns)
            .expect("types")
            .encode_rows(&batch, SiteEventTime::default())
            .expect("packed"),
    );
    let unpack = |fields: Vec<Field>| {
        let mut source = source(fields);
        source.metadata.clear();
        if let SourceConnector::Bridge(bridge) = &mut source.connector {
            bridge.listen.clear();
        }
        ChunkDecoder::new(&source).decode_chunk("plant-a", body.clone(), 0).map(|(rows, _)| rows)
    };
    let rows = unpack(vec![
        column("2f", "o.f", DataType::Float64, false),
        column("n", "o.new", DataType::Int64, true),
        column("3f", "o.other", DataType::Int64, true),
    ]);
    let rows = rows.expect("a NULL that was sent is for the table to refuse");
    let values: Vec<Option<f64>> = rows.column(0).as_primitive::<arrow_array::types::Float64Type>().iter().collect();
    assert_eq!(values, [Some(7.0), None]);
    assert_eq!(rows.column(1).as_primitive::<arrow_array::types::Int64Type>().values(), &[1, 2]);
    assert_eq!(rows.column(2).null_count(), 2);
    let error = unpack(vec![column("3f", "o.other", DataType::Int64, false)]).expect_err("it waits at its site");
    assert!(error.message.contains("`o.other` is NOT NULL in the"), "{error}");
}

#[test]
fn foreign_bytes_are_an_error_not_a_panic() {
    let site = Field::new("site", DataType::String, true);
    let mut unpacker = ChunkDecoder::new(&source(vec![Field::new("n", DataType::Int64, false), site]));
    for form in FORMS {
        let whole = packed(SiteEventTime::default(), form);
        for end in 0..whole.len() {
            assert!(unpacker.decode_chunk("a", whole.slice(..end), 0).is_err(), "{form:?} cut at {end}");
        }
    }
}

#[test]
fn event_time_follows_rows_or_is_sent_alone() {
    let fields = vec![Field::new("name", DataType::String, true), Field::new("site", DataType::String, true)];
    let mut unpacker = ChunkDecoder::new(&source(fields));
    let schema = Schema::new(vec![Field::new("name", DataType::String, false)]);
    let times = [(Some(-7), false), (Some(i64::MAX - 1), true), (None, true)];
    for (form, (watermark, idle)) in FORMS.into_iter().flat_map(|form| times.map(|time| (form, time))) {
        let (time, mut packer) =
            (SiteEventTime { watermark, idle }, ChunkEncoder::new(&schema, form).expect("it travels"));
        let mut read = |bytes: Bytes, skip| {
            assert_eq!(is_rowless_chunk(1, &bytes), skip == 0);
            unpacker.decode_chunk("a", bytes, skip).map(|(rows, time)| (rows.num_rows(), time))
        };
        assert_eq!(read(packed(time, form), 1), Ok((2, time)));
        assert_eq!(read(packer.encode_event_time(time).expect("packed").into(), 0), Ok((0, time)));
    }
}
