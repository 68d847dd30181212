//! Tests of the source's guarantees against librdkafka's mock cluster (transactions and a real broker are tested in `tests/`).
//! This file has the cluster and the table that they share.
#![expect(clippy::disallowed_methods, reason = "a broker has its own clock; the tests wait for what it sends")]

mod outages;
mod partitions;
mod positions;
mod records;

use super::source::source;
use crate::error::{Error, Result};
use crate::metrics::StallReasons;
use crate::{PollResult, Source, SubtaskContext};
use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use ef_proto::connector::{SourceConnector, TableOptions};
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::plan;
use ef_proto::schema::{DataType, Field, Schema};
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, BaseRecord, DefaultProducerContext, Producer};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(60);

struct World {
    cluster: MockCluster<'static, DefaultProducerContext>,
    producer: BaseProducer,
}

#[derive(Default)]
struct Row<'a> {
    partition: i32,
    key: Option<&'a str>,
    value: Option<&'a str>,
    timestamp: i64,
    headers: &'a [(&'a str, Option<&'a str>)],
}

impl World {
    fn new(topics: &[(&str, i32)]) -> World {
        let cluster = MockCluster::new(1).expect("a cluster");
        for (topic, partitions) in topics {
            cluster.create_topic(topic, *partitions, 1).expect("a topic");
        }
        let producer =
            ClientConfig::new().set("bootstrap.servers", cluster.bootstrap_servers()).create().expect("a client");
        World { cluster, producer }
    }

    fn write(&self, topic: &str, rows: &[Row]) {
        for row in rows {
            let headers = row.headers.iter().fold(OwnedHeaders::new(), |headers, (key, value)| {
                headers.insert(Header { key, value: value.map(str::to_owned).as_ref() })
            });
            let mut record =
                BaseRecord::<str, str>::to(topic).partition(row.partition).timestamp(row.timestamp).headers(headers);
            (record.key, record.payload) = (row.key, row.value);
            self.producer.send(record).map_err(|(error, _)| error).expect("queued");
        }
        self.producer.flush(PATIENCE).expect("written");
    }

    /// Writes records with the values `{"n": …}`.
    fn numbers(&self, topic: &str, partition: i32, numbers: std::ops::Range<i64>) {
        let texts: Vec<String> = numbers.map(|n| format!("{{\"n\": {n}}}")).collect();
        let row = |text| Row { partition, value: Some(text), timestamp: 1000, ..Row::default() };
        self.write(topic, &texts.iter().map(|text| row(text.as_str())).collect::<Vec<_>>());
    }

    /// The group's committed offset of partition 0.
    fn committed(&self, topic: &str, group: &str) -> rdkafka::Offset {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.cluster.bootstrap_servers()).set("group.id", group);
        let looker: BaseConsumer = config.create().expect("a client");
        let mut list = rdkafka::TopicPartitionList::new();
        list.add_partition(topic, 0);
        let committed = looker.committed_offsets(list, PATIENCE).expect("an answer");
        committed.elements()[0].offset()
    }

    fn table(&self, options: &[(&str, &str)]) -> Table {
        let mut map: BTreeMap<String, String> = options.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect();
        for (key, value) in [("connector", "kafka"), ("scan.startup.mode", "earliest-offset"), ("format", "json")] {
            map.entry(key.into()).or_insert(value.into());
        }
        map.entry("properties.bootstrap.servers".into()).or_insert(self.cluster.bootstrap_servers());
        let fields = vec![Field::new("n", DataType::Int64, true)];
        Table { options: map, fields, metadata: vec![], watermark: false, stall_reasons: StallReasons::default() }
    }
}

#[derive(Clone)]
struct Table {
    options: BTreeMap<String, String>,
    fields: Vec<Field>,
    /// METADATA columns, after the fields.
    metadata: Vec<(&'static str, Field)>,
    /// The table has a watermark, so each batch is from one partition.
    watermark: bool,
    stall_reasons: StallReasons,
}

impl Table {
    fn open(&self, index: u32, parallelism: u32, blobs: &[Vec<u8>]) -> Result<Box<dyn Source>> {
        let mut options = TableOptions::new("t", self.options.clone());
        let physical = Schema::new(self.fields.clone());
        let (connector, format) =
            crate::testing::parse_source(&mut options, &physical).map_err(|e| Error::invalid(e.message))?;
        options.take("error.table");
        options.finish().map_err(|e| Error::invalid(e.message))?;
        let SourceConnector::Kafka(kafka) = &connector else { panic!("a Kafka table") };
        let metadata = self.metadata.iter().enumerate();
        let number = Expr { kind: ExprKind::Column(0), ty: DataType::Int64 };
        let plan = plan::Source {
            table: "t".into(),
            connector: connector.clone(),
            format,
            physical: Schema::new(
                self.fields.iter().chain(self.metadata.iter().map(|(_, field)| field)).cloned().collect(),
            ),
            metadata: metadata.map(|(at, (key, _))| (self.fields.len() + at, key.to_string())).collect(),
            project: vec![],
            watermark: self.watermark.then_some(plan::WatermarkSpec {
                expr: number,
                idle_timeout_ms: None,
                max_ahead_ms: None,
                progress: plan::WatermarkProgress::ByRow,
            }),
        };
        let place = SubtaskContext {
            index,
            parallelism,
            scratch: std::env::temp_dir(),
            stall_reasons: self.stall_reasons.clone(),
            ..SubtaskContext::for_table("job", "t")
        };
        let start = Instant::now();
        let clock = Box::new(move || start.elapsed().as_millis() as i64);
        source(&plan, kafka, &place, blobs, clock)
    }
}

/// Polls until `enough` returns true or the source has ended. Returns the batches of rows and of errors.
fn read(
    source: &mut dyn Source,
    mut enough: impl FnMut(&[RecordBatch]) -> bool,
) -> Result<(Vec<RecordBatch>, Vec<RecordBatch>)> {
    let (mut batches, mut errors) = (Vec::new(), Vec::new());
    let deadline = Instant::now() + PATIENCE;
    while !enough(&batches) {
        assert!(Instant::now() < deadline, "nothing came of it: {batches:?}");
        match source.poll(&[])? {
            PollResult::Batch(batch) => {
                errors.extend(batch.errors);
                batches.push(batch.batch);
            }
            PollResult::End => break,
            PollResult::Wait(ms) => std::thread::park_timeout(Duration::from_millis(ms)),
            PollResult::Opened(_) | PollResult::Closed(_) | PollResult::Idle | PollResult::Apart => {}
            PollResult::Watermark(..) | PollResult::Quiet(_) => {}
        }
    }
    Ok((batches, errors))
}

fn numbers(batches: &[RecordBatch]) -> Vec<i64> {
    batches.iter().flat_map(|batch| batch.column(0).as_primitive::<Int64Type>().values().to_vec()).collect()
}

fn count(batches: &[RecordBatch]) -> usize {
    batches.iter().map(RecordBatch::num_rows).sum()
}

fn sorted(mut numbers: Vec<i64>) -> Vec<i64> {
    numbers.sort();
    numbers
}
