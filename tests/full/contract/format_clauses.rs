//! The clauses for formats. Their messages travel over MQTT, or as files.

use super::Clause;
use super::job::{ContractJob, ERROR_TABLE, declare_result, publish_file, read_objects};
use crate::full::connectors::mqtt::{start_broker, url};
use anyhow::{Context, Result, bail, ensure};
use ef_tests::servers::mosquitto::{MosquittoOptions, MosquittoServer, TestMqttLogin};
use serde_json::Value;
use std::path::Path;

pub const ALL: &[Clause] = &[Clause::Memory, Clause::BadRecord, Clause::Values, Clause::OtherTool];

/// The job's memory budget, by which its peak may grow.
const GROWTH_BYTES_MAX: u64 = 64 << 20;
/// Sparkplug needs this form; the other formats ignore the topic.
const TOPIC: &str = "spBv1.0/plant/NDATA/node";

/// A column type, a message, and the value as text. None: the value does not fit, so the message must be rejected.
pub type ValueCase = (&'static str, Vec<u8>, Option<&'static str>);

/// Sample messages of a format, for a table with the column `value`.
#[derive(Default)]
pub struct FormatSamples {
    pub options: String,
    pub is_file_format: bool,
    /// The type of `value` in `good`, `bad` and `expanding`.
    pub value_type: &'static str,
    /// A message with one row, whose value is not NULL.
    pub good: Vec<u8>,
    pub bad: Vec<u8>,
    /// Whether records can be concatenated to one message.
    pub has_lines: bool,
    /// A small message that would take far more than the budget if it were decoded at once. Its values are NULL.
    pub expanding: Vec<u8>,
    /// The further columns that make it expand, each after a comma.
    pub expanding_columns: String,
    /// Replaces `good` if that does not fit those columns.
    pub good_when_expanded: Option<Vec<u8>>,
    pub values: Vec<ValueCase>,
    pub written: Option<WrittenSample>,
}

pub struct WrittenSample {
    /// A query with one row.
    pub query: String,
    /// Reads the message in a file with another tool.
    pub read: Box<dyn Fn(&Path) -> Result<String>>,
    pub expected: &'static str,
}

/// A job that reads messages, and writes the rows that have a value.
struct Reader<'a> {
    directory: &'a Path,
    job: ContractJob,
    broker: Option<MosquittoServer>,
    sent: usize,
}

impl<'a> Reader<'a> {
    fn start(directory: &'a Path, samples: &FormatSamples, columns: &str, selected: &str) -> Result<Reader<'a>> {
        std::fs::create_dir_all(directory.join("in"))?;
        let broker = (!samples.is_file_format).then(|| start_broker(MosquittoOptions::default()));
        let transport = match &broker {
            Some(broker) => format_mqtt_options(broker),
            None => "'connector' = 'filesystem', 'path' = 'in', 'source.monitor-interval' = '50 ms'".into(),
        };

        let sql = format!(
            "{ERROR_TABLE} CREATE TABLE input (`value` {columns}) WITH ({transport}, {}, 'error.table' = 'bad');
             {} SELECT {selected} FROM input WHERE `value` IS NOT NULL;",
            samples.options,
            declare_result("debezium-json")
        );
        let mut job = ContractJob::new(directory, &sql);
        job.start(1)?;
        job.await_ok(|| {
            ensure!(
                broker.as_ref().is_none_or(|it| it.said().contains("Sending SUBACK")),
                "the job does not subscribe"
            );
            Ok(())
        })?;

        Ok(Reader { directory, job, broker, sent: 0 })
    }

    fn send(&mut self, message: &[u8]) -> Result<()> {
        self.sent += 1;
        match &self.broker {
            Some(broker) => broker.session(&TestMqttLogin::new("sender"))?.publish(TOPIC, &[message.to_vec()]),
            None => publish_file(&self.directory.join("in"), &self.sent.to_string(), message),
        }
    }

    /// Waits until the folder has exactly this many rows, and returns them.
    fn await_rows(&mut self, folder: &str, count: usize) -> Result<Vec<Value>> {
        let read = |folder| read_objects(&self.directory.join(folder));
        self.job.await_ok(|| {
            ensure!(
                read(folder).len() == count,
                "expected {count} in `{folder}`: {:?}, rejected {:?}",
                read("out"),
                read("bad")
            );
            Ok(())
        })?;
        Ok(read(folder))
    }
}

fn format_mqtt_options(broker: &MosquittoServer) -> String {
    format!("'connector' = 'mqtt', 'url' = '{}', 'topic' = '{TOPIC}'", url(broker))
}

pub fn check(clause: Clause, directory: &Path, samples: &FormatSamples) -> Result<()> {
    match clause {
        Clause::Memory => check_memory(directory, samples),
        Clause::BadRecord => check_bad_record(directory, samples),
        Clause::Values => check_values(directory, samples),
        Clause::OtherTool => check_other_tool(directory, samples),
        _ => bail!("not a clause for formats"),
    }
}

fn check_memory(directory: &Path, samples: &FormatSamples) -> Result<()> {
    ensure!(!samples.expanding.is_empty(), "the fixture has no expanding message");
    let good = samples.good_when_expanded.as_ref().unwrap_or(&samples.good);
    let mut reader =
        Reader::start(directory, samples, &format!("{}{}", samples.value_type, samples.expanding_columns), "*")?;

    reader.send(good)?;
    reader.await_rows("out", 1)?;
    let idle_bytes = reader.job.process().peak_memory_bytes().context("the job has ended")?;

    reader.send(&samples.expanding)?;
    reader.send(good)?;
    reader.await_rows("out", 2)?;

    let growth_bytes =
        reader.job.process().peak_memory_bytes().context("the job has ended")?.saturating_sub(idle_bytes);
    ensure!(growth_bytes <= GROWTH_BYTES_MAX, "{} bytes took {} MiB", samples.expanding.len(), growth_bytes >> 20);
    Ok(())
}

fn check_bad_record(directory: &Path, samples: &FormatSamples) -> Result<()> {
    let mut reader = Reader::start(directory, samples, samples.value_type, "*")?;

    let records = [&samples.good[..], &samples.bad, &samples.good];
    if samples.has_lines {
        reader.send(&records.concat())?;
    } else {
        records.iter().try_for_each(|record| reader.send(record))?;
    }

    reader.await_rows("bad", 1)?;
    reader.await_rows("out", 2).map(drop)
}

fn check_values(directory: &Path, samples: &FormatSamples) -> Result<()> {
    ensure!(!samples.values.is_empty(), "the fixture has no values");

    for (index, (value_type, message, expected)) in samples.values.iter().enumerate() {
        let directory = directory.join(index.to_string());
        let mut reader = Reader::start(&directory, samples, value_type, "CAST(`value` AS STRING) AS text")?;
        reader.send(message)?;

        let rows = reader.await_rows(if expected.is_some() { "out" } else { "bad" }, 1).context(*value_type)?;
        let found = rows[0]["after"]["text"].as_str();
        ensure!(found == *expected, "{value_type}: expected {expected:?}, found {found:?}");
    }
    Ok(())
}

fn check_other_tool(directory: &Path, samples: &FormatSamples) -> Result<()> {
    let written = samples.written.as_ref().context("the fixture writes nothing")?;
    let write = |transport: &str| {
        let sql = format!("CREATE TABLE output WITH ({transport}, {}) AS {};", samples.options, written.query);
        let mut job = ContractJob::new(directory, &sql);
        job.start(1)?;
        ensure!(job.await_end()?, "{}", job.read_log());
        Ok(())
    };

    if samples.is_file_format {
        write("'connector' = 'filesystem', 'path' = 'out'")?;
    } else {
        let broker = start_broker(MosquittoOptions::default());
        let mut subscriber = broker.session(&TestMqttLogin::new("subscriber"))?;
        subscriber.subscribe(TOPIC)?;
        write(&format_mqtt_options(&broker))?;
        publish_file(&directory.join("out"), "message", &subscriber.receive(1)?[0].1)?;
    }

    let mut files = std::fs::read_dir(directory.join("out"))?.flatten();
    let file = files
        .find(|file| !file.file_name().to_string_lossy().starts_with(['.', '_']))
        .context("nothing was written")?;
    let found = (written.read)(&file.path())?;
    ensure!(found.trim() == written.expected, "expected {}, found {found}", written.expected);
    Ok(())
}
