//! The input and the job of the exactly-once tests. Every row is identified by (source, partition, seq).
//!
//! A partition is one file, moved atomically into the monitored directory. Its rows are out of order by less than the
//! watermark's delay, and partitions follow each other in event time. So no row is ever late, whatever fails, and each
//! window has exactly one correct result. With Kafka as source and sink ([`WorkloadConnector`]), each partition is written to one
//! partition of the input topic.

mod hook;
mod kafka;

pub use hook::FailingWebhook;
pub use kafka::{PARTITIONS, WorkloadTopics};

use crate::events::{BASE_MS, timestamp};
use crate::servers::kafka::IdempotentTopicWriter;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::fmt::Write;
use std::path::{Path, PathBuf};

/// Span of event time that one input partition (one generated file) covers.
const PARTITION_MS: i64 = 1000;
/// Maximum out-of-orderness of rows; less than the delay of the job's watermark.
const JITTER_MS: i64 = 900;
/// Size of the job's tumbling windows.
pub const WINDOW_MS: i64 = 2000;

/// An input row of the exactly-once tests, identified by (source, partition, seq).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkloadRow {
    pub source: String,
    pub partition: u32,
    pub seq: u32,
    pub key: u32,
    pub amount: i64,
    pub ts: i64,
}

impl WorkloadRow {
    pub fn window(&self) -> i64 {
        self.ts.div_euclid(WINDOW_MS) * WINDOW_MS
    }
}

/// Formats a key's number as the string that the test rows contain.
pub fn key_text(key: u32) -> String {
    format!("key-{key}")
}

/// Generates the seeded input rows of the exactly-once tests.
#[derive(Clone, Debug)]
pub struct WorkloadGenerator {
    pub seed: u64,
    pub source: String,
    pub rows_per_partition: u32,
    pub keys: u32,
}

impl WorkloadGenerator {
    pub fn new(seed: u64) -> WorkloadGenerator {
        WorkloadGenerator { seed, source: "a".into(), rows_per_partition: 200, keys: 40 }
    }

    /// Generates the rows of one input partition. The rows depend only on the seed and `number`.
    pub fn partition(&self, number: u32) -> Vec<WorkloadRow> {
        let mut rng = SmallRng::seed_from_u64(self.seed ^ (u64::from(number) << 32 | 0x5eed));
        let start = BASE_MS + i64::from(number) * PARTITION_MS;
        (0..self.rows_per_partition)
            .map(|seq| WorkloadRow {
                source: self.source.clone(),
                partition: number,
                seq,
                key: rng.random_range(0..self.keys),
                amount: rng.random_range(-1000..10_000),
                ts: start + i64::from(seq) * PARTITION_MS / i64::from(self.rows_per_partition)
                    - rng.random_range(0..JITTER_MS),
            })
            .collect()
    }

    pub fn partitions(&self, count: u32) -> Vec<WorkloadRow> {
        (0..count).flat_map(|number| self.partition(number)).collect()
    }
}

pub fn ndjson(rows: &[WorkloadRow]) -> String {
    let mut text = String::new();
    for WorkloadRow { source, partition, seq, key, amount, ts } in rows {
        let (key, ts) = (key_text(*key), timestamp(*ts));
        writeln!(
            text,
            r#"{{"source":"{source}","partition":{partition},"seq":{seq},"k":"{key}","amount":{amount},"ts":"{ts}"}}"#
        )
        .expect("a string grows");
    }
    text
}

/// The connector through which the exactly-once test job reads and writes: files or Kafka.
#[derive(Clone, Debug)]
pub enum WorkloadConnector {
    /// The job reads and writes files in subdirectories of its directory.
    Files,
    Kafka(WorkloadTopics),
}

/// Feeds generated input to the running exactly-once test job, one partition (file) after the other.
pub struct WorkloadFeeder {
    workload: WorkloadGenerator,
    to: FeedTarget,
    /// All rows fed so far.
    pub fed: Vec<WorkloadRow>,
    next: u32,
}

enum FeedTarget {
    Directory(PathBuf),
    Topic(IdempotentTopicWriter),
}

impl WorkloadFeeder {
    /// Creates a feeder that writes to the directory [`WorkloadJob::input`], or to the input topic.
    pub fn new(workload: WorkloadGenerator, job: &WorkloadJob) -> WorkloadFeeder {
        let to = match &job.medium {
            WorkloadConnector::Files => {
                std::fs::create_dir_all(job.input()).expect("the test's own directory is writable");
                FeedTarget::Directory(job.input())
            }
            WorkloadConnector::Kafka(topics) => FeedTarget::Topic(topics.writer()),
        };
        WorkloadFeeder { workload, to, fed: Vec::new(), next: 0 }
    }

    /// Feeds more partitions. Does not wait for a broker that is down: the rows arrive when it is back.
    pub fn feed(&mut self, partitions: u32) {
        for _ in 0..partitions {
            let rows = self.workload.partition(self.next);
            match &self.to {
                FeedTarget::Directory(directory) => {
                    let name = format!("{:06}.ndjson", self.next);
                    // The source ignores names that start with a dot, and the rename makes the complete file appear atomically.
                    let hidden = directory.join(format!(".{name}"));
                    std::fs::write(&hidden, ndjson(&rows)).expect("the test's own directory is writable");
                    std::fs::rename(hidden, directory.join(name)).expect("same directory");
                }
                FeedTarget::Topic(writer) => kafka::write(writer, self.next, &ndjson(&rows)),
            }
            self.fed.extend(rows);
            self.next += 1;
        }
    }

    /// Marks the input partitions starting at `from` as lost with their disk: removes their rows from `fed` and returns them.
    pub fn lose(&mut self, from: u32) -> Vec<WorkloadRow> {
        let (lost, fed) = std::mem::take(&mut self.fed).into_iter().partition(|row| row.partition >= from);
        self.fed = fed;
        lost
    }

    /// Number of partitions fed so far.
    pub fn partitions(&self) -> u32 {
        self.next
    }
}

/// The job of the exactly-once tests: one monitored input and three outputs.
#[derive(Clone, Debug)]
pub struct WorkloadJob {
    /// Contains the input and output directories: `in`, `echo`, `sums` and `windows`.
    pub directory: PathBuf,
    pub medium: WorkloadConnector,
    pub backend: String,
    pub checkpoint_interval: String,
    /// Extra SET statements.
    pub settings: String,
    /// Extra statements, appended to the job's SQL.
    pub more: String,
}

impl WorkloadJob {
    pub fn new(directory: &Path) -> WorkloadJob {
        WorkloadJob {
            directory: directory.to_path_buf(),
            medium: WorkloadConnector::Files,
            backend: "memory".into(),
            checkpoint_interval: "200 ms".into(),
            settings: String::new(),
            more: String::new(),
        }
    }

    pub fn input(&self) -> PathBuf {
        self.directory.join("in")
    }

    pub fn echo(&self) -> PathBuf {
        self.directory.join("echo")
    }

    pub fn sums(&self) -> PathBuf {
        self.directory.join("sums")
    }

    pub fn windows(&self) -> PathBuf {
        self.directory.join("windows")
    }

    /// The directory of the extra output table that only the job's second SQL version ([`WorkloadJob::sql_version_2`]) writes.
    pub fn counts(&self) -> PathBuf {
        self.directory.join("counts")
    }

    /// The start of the job's SQL, with settings that let it survive restarts and failed checkpoints, which the tests provoke.
    /// The source is parallel, so that a rescale also redistributes its files.
    fn head(&self) -> String {
        let WorkloadJob { backend, checkpoint_interval, settings, .. } = self;
        let input = match &self.medium {
            WorkloadConnector::Files => format!(
                "'connector' = 'filesystem', 'path' = '{}', 'format' = 'json', 'source.monitor-interval' = '100 ms'",
                self.input().display()
            ),
            WorkloadConnector::Kafka(topics) => topics.input(),
        };
        format!(
            "{settings}
SET 'execution.checkpointing.interval' = '{checkpoint_interval}';
SET 'execution.checkpointing.timeout' = '20 s';
SET 'execution.checkpointing.tolerable-failed-checkpoints' = '1000000';
SET 'restart-strategy.type' = 'fixed-delay';
SET 'restart-strategy.fixed-delay.attempts' = '1000000';
SET 'restart-strategy.fixed-delay.delay' = '200 ms';
SET 'state.backend' = '{backend}';
SET 'table.exec.source.parallel-monitoring' = 'true';
CREATE TABLE input (
  source STRING, `partition` INT, seq INT, k STRING, amount BIGINT, ts TIMESTAMP(3),
  WATERMARK FOR ts AS ts - INTERVAL '3' SECOND
) WITH ({input});
"
        )
    }

    /// DDL of an output table. `key`: rows with the same values in these columns stay in order.
    fn table(&self, path: &Path, columns: &str, key: &str, format: &str) -> String {
        let name = path.file_name().and_then(|name| name.to_str()).expect("outputs have plain names");
        let with = match &self.medium {
            WorkloadConnector::Files => {
                format!("'connector' = 'filesystem', 'path' = '{}', 'format' = '{format}'", path.display())
            }
            WorkloadConnector::Kafka(topics) => topics.output(name, key, format),
        };
        format!("CREATE TABLE {name} ({columns}) WITH ({with});\n")
    }

    fn sums_and_windows(&self) -> String {
        let windows = "k STRING, window_start TIMESTAMP(3), n BIGINT, total BIGINT, lo BIGINT, hi BIGINT";
        self.table(&self.sums(), "k STRING, n BIGINT, total BIGINT", "k", "changelog-json")
            + &self.table(&self.windows(), windows, "k", "json")
            + "INSERT INTO sums SELECT k, COUNT(*), SUM(amount) FROM input GROUP BY k;
INSERT INTO windows SELECT k, window_start, COUNT(*), SUM(amount), MIN(amount), MAX(amount)
FROM TABLE(TUMBLE(TABLE input, DESCRIPTOR(ts), INTERVAL '2' SECOND)) GROUP BY k, window_start, window_end;
"
    }

    pub fn sql(&self) -> String {
        let columns = "source STRING, `partition` INT, seq INT, k STRING, amount BIGINT";
        self.head()
            + &self.table(&self.echo(), columns, "source;partition", "json")
            + &self.sums_and_windows()
            + "INSERT INTO echo SELECT source, `partition`, seq, k, amount FROM input;\n"
            + &self.more
    }

    /// The SQL of the job's second version, which adds a column to one output, and a new output with its own operator.
    /// The operators of the first version keep their state.
    pub fn sql_version_2(&self) -> String {
        let columns = "source STRING, `partition` INT, seq INT, k STRING, amount BIGINT, twice BIGINT";
        self.head()
            + &self.table(&self.echo(), columns, "source;partition", "json")
            + &self.table(&self.counts(), "source STRING, n BIGINT", "source", "changelog-json")
            + &self.sums_and_windows()
            + "INSERT INTO echo SELECT source, `partition`, seq, k, amount, amount * 2 FROM input;
INSERT INTO counts SELECT source, COUNT(*) FROM input GROUP BY source;
"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_gives_the_same_rows_and_no_row_is_late() {
        let workload = WorkloadGenerator::new(3);
        assert_eq!(workload.partitions(5), workload.partitions(5));
        assert_ne!(workload.partitions(5), WorkloadGenerator::new(4).partitions(5));
        // Check the rows in file order against a watermark that lags the maximum timestamp so far by 3 s.
        let mut greatest = i64::MIN;
        for row in workload.partitions(30) {
            assert!(row.ts > greatest.saturating_sub(3000), "{row:?} is late");
            greatest = greatest.max(row.ts);
        }
    }

    #[test]
    fn fed_files_appear_whole_and_hold_the_rows_that_are_expected() {
        let work = tempfile::tempdir().expect("a temporary directory");
        let job = WorkloadJob::new(work.path());
        let mut feeder = WorkloadFeeder::new(WorkloadGenerator::new(5), &job);
        feeder.feed(2);
        feeder.feed(1);
        assert_eq!(feeder.fed, WorkloadGenerator::new(5).partitions(3));
        assert_eq!(crate::rows::directory(&job.input()), ndjson(&feeder.fed));
        let names: Vec<_> =
            std::fs::read_dir(job.input()).expect("there").map(|e| e.expect("there").file_name()).collect();
        assert_eq!(names.len(), 3, "{names:?}");
    }
}
