//! The input tables of a run: their messages, which sources decode, and their rows, which the oracle reads.

use crate::query::{Row, Table};
use crate::scenario::{Feature, Job, Rollout, Scenario, TimeType, WATERMARK_DELAY_MS, Write};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

const FIRST_EVENT_TIME_MS: i64 = 60_000;
/// The start of 2036, and how far into that year a wrong clock is. Other rows stay before that minute, so ids remain unique.
const FUTURE_YEAR_MS: i64 = 2_082_758_400_000;
const FUTURE_MINUTES_MS: i64 = 40 * 60_000;

/// The table that [`Job::has_union`] adds.
pub const ADDED_TABLE: &str = "Added";

/// How the messages begin that no format can decode.
pub const BAD_MESSAGE: &str = "broken";

const SKEW_MS: i64 = 4_000;

/// The time after which a slow file is complete at the latest.
pub const SLOW_FILE_MS: i64 = 12_000;

/// What Debezium sends for a large value that an update has not changed.
const UNAVAILABLE: &str = "__debezium_unavailable_value";

pub type Versions = BTreeMap<String, BTreeMap<Option<i64>, Option<Row>>>;

pub struct Message {
    pub json: String,
    pub is_tombstone: bool,
}

#[derive(Default)]
pub struct Inputs {
    /// The partitions of each topic or file.
    pub messages: BTreeMap<String, Vec<Vec<Message>>>,
    /// The current rows by table and id.
    rows: BTreeMap<(Table, String), Row>,
    /// The rows of the table of upserts after each of its changes, by the number of writes before that.
    rules: BTreeMap<usize, Vec<Row>>,
    /// The versions of the table of upserts by id and time. None is a deletion.
    pub versions: Versions,
    /// The time that has passed in pauses, and its value at the last write to each partition of a table.
    elapsed_ms: i64,
    written_ms: BTreeMap<(Table, usize), i64>,
    /// The longest time between two writes to any partition of a table.
    gaps_ms: BTreeMap<Table, i64>,
    pub writes: usize,
    pub event_time_ms: i64,
    used_times: BTreeSet<(Table, i64)>,
    /// The watermark of each partition of a table.
    watermarks: BTreeMap<(Table, usize), i64>,
    /// Set when live tables end.
    pub is_closed: bool,
    /// Whether a message has retracted a row that its table does not have.
    pub has_unknown_deletes: bool,
    /// Whether the bounded table still withholds its last row.
    pub is_file_slow: bool,
    /// The versions of the registry's model, by the number of writes before the switch to them.
    pub rollouts: BTreeMap<usize, Rollout>,
    /// The partition of each write.
    pub partitions: Vec<usize>,
    /// For each write with a plausible time, its table, the elapsed time, and the watermark of its partition afterwards.
    progress: Vec<(Table, i64, i64)>,
}

impl Inputs {
    pub fn new(scenario: &Scenario) -> Inputs {
        let mut inputs = Inputs {
            event_time_ms: FIRST_EVENT_TIME_MS + if scenario.has(Feature::SlowClock) { FUTURE_YEAR_MS } else { 0 },
            is_file_slow: scenario.has(Feature::SlowFile),
            ..Inputs::default()
        };
        for topic in ["A", "B", "Upserts", "Debezium", ADDED_TABLE] {
            inputs.messages.insert(topic.into(), (0..scenario.partitions).map(|_| Vec::new()).collect());
        }
        inputs
    }

    pub fn create_file(&mut self, file: i64) {
        let lines = list_file_rows(file)
            .iter()
            .map(|row| Message { json: format_row(row, TimeType::Millis), is_tombstone: false })
            .collect();
        self.messages.insert(format!("File{file}"), vec![lines]);
    }

    /// The rows of a table as `job` declares it, from these writes.
    pub fn read_table(&self, table: Table, job: &Job, writes: &Range<usize>) -> Vec<Row> {
        let rows = self.rows.iter().filter(|((of, _), row)| *of == table && writes.contains(&row.arrival));
        let rows = rows.map(|(_, row)| row.clone());
        match table {
            Table::File => list_file_rows(job.file),
            Table::A | Table::B => rows.map(|row| Row { k: row.k.map(|k| k + job.sum_key_offsets()), ..row }).collect(),
            Table::Upserts | Table::Debezium => rows.collect(),
        }
    }

    /// The rows that the table of upserts had at this write.
    pub fn read_rules(&self, write: usize) -> Vec<Row> {
        self.rules.range(..write).next_back().map(|(_, rows)| rows.clone()).unwrap_or_default()
    }

    pub fn read_rollout(&self, write: usize) -> Rollout {
        self.rollouts.range(..=write).next_back().map_or(Rollout::FIRST, |(_, rollout)| *rollout)
    }

    /// Lets time pass for the devices that write the tables.
    pub fn pass_time(&mut self, duration_ms: i64) {
        self.event_time_ms += duration_ms;
        self.elapsed_ms += duration_ms;
        self.is_file_slow &= self.elapsed_ms < SLOW_FILE_MS;
    }

    /// The longest time for which a partition of a table has had no write.
    pub fn find_longest_silence_ms(&self, table: Table, partitions: usize) -> i64 {
        let silent_ms = |partition| self.elapsed_ms - self.written_ms.get(&(table, partition)).unwrap_or(&0);
        (0..partitions).map(silent_ms).chain(self.gaps_ms.get(&table).copied()).max().unwrap_or(0)
    }

    /// For each partition of these tables, its watermark and the time since its last write.
    pub fn list_partitions(&self, tables: &[Table], partitions: usize) -> Vec<(Option<i64>, i64)> {
        let keys = tables.iter().flat_map(|table| (0..partitions).map(|partition| (*table, partition)));
        keys.map(|key| (self.watermarks.get(&key).copied(), self.elapsed_ms - self.written_ms.get(&key).unwrap_or(&0)))
            .collect()
    }

    /// The furthest that event time can have advanced with the clock, in any pause of all these tables.
    pub fn find_furthest_idle_time(&self, tables: &[Table]) -> Option<i64> {
        let writes = self.progress.iter().filter(|(table, ..)| tables.contains(table));
        let pause_ends = writes.clone().skip(1).map(|(_, written_ms, _)| *written_ms).chain([self.elapsed_ms]);

        let mut greatest = i64::MIN;
        let extrapolate = |((_, written_ms, watermark), end_ms): (&(Table, i64, i64), i64)| {
            greatest = greatest.max(*watermark);
            greatest + (end_ms - written_ms)
        };
        writes.zip(pause_ends).map(extrapolate).max()
    }

    /// The furthest that event time can have advanced at a site, whose pause the rows of other sites do not end.
    pub fn find_furthest_site_time(&self, tables: &[Table]) -> Option<i64> {
        let writes = self.progress.iter().filter(|(table, ..)| tables.contains(table));
        writes.map(|(_, written_ms, watermark)| watermark + (self.elapsed_ms - written_ms)).max()
    }

    pub fn write(&mut self, write: &Write, scenario: &Scenario, job: &Job) {
        self.event_time_ms += write.gap_ms;
        self.gaps_ms.insert(write.table, self.find_longest_silence_ms(write.table, scenario.partitions));
        self.written_ms.insert((write.table, write.id % scenario.partitions), self.elapsed_ms);
        self.append(write, write.x.parse().ok(), scenario, job);

        for number in 1..=write.burst as i64 {
            let offset = number * write.burst_step;
            let v = write.v.map(|v| if write.has_many_values { (v + number / 2 * 37) % 101 } else { (v + offset) % 8 });
            let k = write.k.map(|k| if write.has_many_keys { k + number % 50 } else { k });
            let id = write.id + if write.spreads_burst { number as usize * scenario.partitions } else { 0 };
            self.event_time_ms += 1;
            self.append(&Write { id, k, v, ..write.clone() }, Some((self.writes as f64).sqrt()), scenario, job);
        }
        if write.table == Table::Upserts {
            self.rules.insert(self.writes - 1, self.read_table(Table::Upserts, &scenario.job, &(0..usize::MAX)));
        }
    }

    fn append(&mut self, write: &Write, x: Option<f64>, scenario: &Scenario, job: &Job) {
        let table = write.table;
        let is_skewed = scenario.has(Feature::Skew) && matches!(table, Table::A | Table::B);
        let skew_ms = if is_skewed { SKEW_MS * (table as usize + write.id % scenario.partitions) as i64 } else { 0 };
        let ts = (self.event_time_ms - write.delay_ms - skew_ms..)
            .find(|time| self.used_times.insert((table, *time)) || scenario.has(Feature::Ties));
        self.event_time_ms = self.event_time_ms.max(ts.unwrap_or_default() + skew_ms);

        let reached = self.watermarks.entry((table, write.id % scenario.partitions)).or_insert(i64::MIN);
        let watermark = Some(*reached);
        // A row with exactly the time of the WATERMARK expression is still punctual.
        // event-time.md: "A partition that has had only such rows does not hold the watermark back".
        let is_future = write.is_future && *reached > i64::MIN;
        if !is_future && !write.has_no_time {
            *reached = (ts.unwrap_or_default() - WATERMARK_DELAY_MS - 1).max(*reached);
            self.progress.push((table, self.elapsed_ms, *reached));
        }
        self.partitions.push(write.id % scenario.partitions);
        let ts = ts
            .filter(|_| !write.has_no_time)
            .map(|ts| if is_future { FUTURE_YEAR_MS + FUTURE_MINUTES_MS + ts } else { ts });

        let topic = if table == Table::A && job.has_union { ADDED_TABLE.into() } else { format!("{table:?}") };
        let partition = &mut self.messages.get_mut(&topic).expect("a topic")[write.id % scenario.partitions];
        let is_changelog = matches!(table, Table::Upserts | Table::Debezium);
        let id = if is_changelog { write.id } else { self.writes }.to_string();
        let v = if table == Table::Debezium && scenario.has(Feature::Metadata) {
            Some(partition.len() as i64)
        } else {
            write.v
        };
        // `debezium-json` has no NaN.
        let x = x.filter(|x| table != Table::Debezium || !x.is_nan());
        let is_key_only = scenario.has(Feature::KeyOnlyChanges);
        let kept_x = self.rows.get(&(table, id.clone())).map(|row| row.x);
        let kept_x =
            kept_x.filter(|_| write.keeps_x && table == Table::Debezium && scenario.has(Feature::Placeholders));
        let next_id = (write.id + scenario.partitions).to_string();
        let changes_id = write.changes_id
            && table == Table::Debezium
            && !is_key_only
            && !self.rows.contains_key(&(table, next_id.clone()));
        let row = Row {
            id: if changes_id { next_id } else { id.clone() },
            k: write.k,
            v,
            x: kept_x.unwrap_or(x),
            ts,
            watermark,
            extra: None,
            arrival: self.writes,
        };
        let key = format!(r#"{{"id":"{id}"}}"#);
        let note = if kept_x.is_some() { Some(UNAVAILABLE.into()) } else { x.map(|x| format!("{x:e}")) };
        let after = format_row(&row, scenario.job.time_type).replacen(
            '{',
            &format!(r#"{{"note":{},"#, serde_json::json!(note)),
            1,
        );

        let before = self.rows.remove(&(table, id.clone())).map(|row| format_row(&row, scenario.job.time_type));
        let deletes = is_changelog && write.deletes;
        if table == Table::Upserts {
            // A tombstone has no time, and takes that of the newest version.
            let versions = self.versions.entry(id).or_default();
            let time = if deletes { versions.keys().next_back().copied().flatten() } else { ts };
            versions.insert(time, (!deletes).then(|| row.clone()));
        }
        let is_excluded = table == Table::A && v.is_some() && v == job.excluded_value;
        if !deletes && !is_excluded {
            self.rows.insert((table, row.id.clone()), row);
        }
        self.writes += 1;

        let repeats = table == Table::Debezium && scenario.has(Feature::RepeatedChanges);
        self.has_unknown_deletes |= repeats && (deletes || changes_id);
        // With a TTL, the job takes an unknown key for one that has expired.
        let has_ttl = scenario.has(Feature::Ttl) || scenario.has(Feature::LongTtl);
        let json = match (table, before) {
            (Table::Debezium, None) if deletes && repeats && !has_ttl => format!(r#"{{"op":"d","before":{key}}}"#),
            (Table::Debezium, None) if deletes => return,
            (Table::Debezium, None) => format!(r#"{{"op":"c","after":{after}}}"#),
            (Table::Debezium, Some(before)) if deletes => {
                format!(r#"{{"op":"d","before":{}}}"#, if is_key_only { key } else { before })
            }
            (Table::Debezium, Some(_)) if is_key_only => format!(r#"{{"op":"u","before":null,"after":{after}}}"#),
            (Table::Debezium, Some(before)) => format!(r#"{{"op":"u","before":{before},"after":{after}}}"#),
            _ if deletes => key,
            _ => after,
        };
        if repeats && self.writes.is_multiple_of(3) {
            partition.push(Message { json: json.clone(), is_tombstone: deletes });
        }
        if table == Table::A && self.writes.is_multiple_of(3) && scenario.has_bad_messages() {
            partition.push(Message { json: format!("{BAD_MESSAGE} {}", self.writes), is_tombstone: false });
        }
        partition.push(Message { json, is_tombstone: deletes });
    }
}

pub fn list_file_rows(file: i64) -> Vec<Row> {
    (0..3)
        .map(|k| Row { id: k.to_string(), k: Some(k), v: Some(2 * k + file + 1), x: Some(0.5), ..Row::default() })
        .collect()
}

fn format_row(Row { id, k, v, x, ts, arrival, .. }: &Row, time_type: TimeType) -> String {
    let [k, v, ms] = [k, v, ts].map(|number| number.map_or("null".into(), |number| number.to_string()));
    let x = x.map_or("null".into(), |x| format!("{x:e}"));
    let ts = serde_json::json!(ts.map(|ms| format_timestamp(ms, time_type, *arrival)));
    format!(r#"{{"id":"{id}","k":{k},"stored_k":{k},"v":{v},"x":{x},"ts":{ts},"ms":{ms}}}"#)
}

/// Writes a time in one of the notations of formats.md.
fn format_timestamp(ms: i64, time_type: TimeType, notation: usize) -> String {
    let year = if ms < FUTURE_YEAR_MS { 1970 } else { 2036 };
    let minutes = format!("{:02}:{:02}.{:03}", ms / 60_000 % 60, ms / 1_000 % 60, ms % 1_000);
    let zone = if time_type == TimeType::Instant { " UTC" } else { "" };

    match notation % 6 {
        3 => format!("Jan 1, {year} 12:{minutes} AM{zone}"),
        4 => format!("1.1.{year} 02:{minutes} +0200"),
        5 => format!("{year}-01-01T01:{minutes}+01:00"),
        _ => format!("{year}-01-01 00:{minutes}{zone}"),
    }
}
