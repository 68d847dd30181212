//! A scenario: a job, and everything that happens to it. Any event can be left out, and the rest is still valid.

use crate::query::{Query, Step, Table, Training};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub const WATERMARK_DELAY_MS: i64 = 3_000;
pub const TTL_MS: i64 = 4_000;

/// Something that a scenario may use. Each seed switches about half of them off, so that the others meet often.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Feature {
    Changelogs,
    /// Debezium sends no old row for an update, and only the key for a delete.
    KeyOnlyChanges,
    /// A column of the Debezium table is the offset of its message.
    Metadata,
    Nulls,
    /// NaN, and values near 1e38.
    BadReadings,
    /// Hundreds of distinct values for a key.
    Bursts,
    Disorder,
    LateRows,
    Pauses,
    IdleTimeout,
    Ttl,
    Parallelism,
    StarvedChannels,
    Spilling,
    Checkpoints,
    Kills,
    Restarts,
    Edits,
    UpsertSinks,
    /// Rows of a table have equal times.
    Ties,
    ClockSteps,
    /// Sources store the watermarks of their partitions, as those of files do.
    StoredWatermarks,
    /// Each partition of the append-only tables is at a gateway, whose link to the cloud may be cut.
    Tiers,
    /// A region merges the partial aggregates of the gateways.
    Region,
    /// Queries that need only a gateway's rows write their results there.
    SiteSinks,
    /// Each value of `k` occurs at one gateway, which runs the operators with that key.
    SiteKey,
    /// The small state files of each operator share a pack.
    Packs,
    /// Each query has an ORDER BY, and so writes only its final rows.
    FinalAnswers,
    /// A TTL that no key exceeds, which every query may have.
    LongTtl,
    /// The idle timeout is longer than most pauses.
    ShortPauses,
    /// A few rows come from a clock that is years ahead.
    FutureRows,
    /// Rows have one or two keys, so that each has a long history.
    FewKeys,
    /// After a pause, event time continues where it was.
    Backlog,
    /// The job is one stateful step, for which the manual promises the most.
    OneStep,
    /// The append-only tables are bounded, and end with the scenario.
    Bounded,
    BatchMode,
    StreamingMode,
    /// Most steps are from a few families, so that similar operators meet.
    FewSteps,
    /// Most queries add the columns of a small table to a stream.
    Dimensions,
    /// Sinks get so little of each row that most updates change nothing.
    CoarseSinks,
    /// The Debezium table has `x` as text, and an update may send a placeholder for it.
    Placeholders,
    /// Some steps are written in another way that gives the same rows.
    OtherNotation,
    LookupCache,
    /// The table `A` has a `'late.table'`, if the job aggregates windows of it.
    LateTable,
    /// The bounded table's last row comes only after a long time.
    SlowFile,
    KeylessFile,
    /// A source closes its one partition whenever it has read all rows, as that of a monitored file does.
    MonitoredFile,
    /// The first sink rejects some rows when it commits them, and has an error table.
    RejectedRows,
    /// The job ends by a stop with drain.
    Drain,
    /// The job finishes its work after each write, so that all subtasks have the same watermark.
    Lockstep,
    NullTimes,
    /// The workers' clocks are years behind the devices'.
    SlowClock,
    /// Debezium repeats messages, and deletes keys that the job has never seen.
    RepeatedChanges,
    /// The first query also feeds a model guard.
    Guard,
    /// Edits change which rows the table `A` contributes to all queries.
    InputEdits,
    /// Time passes only in pauses that are longer than the TTL, so joins need no hint and no row is repeated.
    Expiry,
    /// Most steps are those whose state survives the most edits.
    Aggregations,
    /// Most steps hold rows back by event time, or merge streams.
    TimedSteps,
    /// The times of each table and partition are seconds behind those of the previous one.
    Skew,
    /// Many rows have the time of the watermark, or one next to it.
    WatermarkTies,
    /// Bounded sources scan their input first, as those of files do, and find that an old row may follow until the end.
    Prescan,
    /// Sinks publish some time after a commit, sources acknowledge messages on receipt, and both request checkpoints.
    RemoteConnectors,
    /// Some messages of the table `A` cannot be decoded, and go to its error table.
    BadMessages,
    /// The job has several unrelated queries with the rarest operators, and all kinds of edits are equally likely.
    Variety,
    /// A further run changes one word of the SQL.
    TextEdit,
    /// A restart finds a checkpoint of an earlier release, which describes its state in other words, or not at all.
    Upgrades,
    /// All rows exist before the job reads the first, and nothing else happens.
    History,
}

/// The type of the column `ts`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum TimeType {
    #[default]
    Millis,
    Micros,
    Nanos,
    Instant,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Scenario {
    pub features: BTreeSet<Feature>,
    /// Seeds the order in which tasks run, and the sizes of batches.
    pub schedule: u64,
    pub parallelism: u32,
    pub partitions: usize,
    pub job: Job,
    pub events: Vec<Event>,
}

/// One revision of the SQL.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Job {
    pub inserts: Vec<Insert>,
    /// The append-only tables declare `v` as BIGINT instead of INT.
    pub has_wide_values: bool,
    /// What the computed column `k` of the append-only tables adds to the stored key.
    pub key_offset: i64,
    /// Which file the bounded table reads.
    pub file: i64,
    /// The extra aggregate of a query comes before its others.
    #[serde(default)]
    pub has_extra_first: bool,
    /// No query selects `x`.
    #[serde(default)]
    pub omits_x: bool,
    /// The hours of the job's time zone, which the computed column `k` adds too. None: `k` does not depend on the zone.
    #[serde(default)]
    pub zone_hours: Option<i64>,
    /// The version of the module with the user-defined function, which the function adds to its argument.
    #[serde(default)]
    pub module: i64,
    /// Whether aggregations have a second key, and if so, whether it comes first.
    #[serde(default)]
    pub has_second_key_first: Option<bool>,
    /// Tables declare their columns in reverse order.
    #[serde(default)]
    pub reverses_columns: bool,
    /// The job and its tables have further options, which change no result.
    #[serde(default)]
    pub has_more_options: bool,
    /// What is added to the limit in the FILTER of an extra aggregate.
    #[serde(default)]
    pub filter_offset: i64,
    #[serde(default)]
    pub time_type: TimeType,
    /// The job's `pipeline.max-parallelism`.
    #[serde(default)]
    pub key_groups: Option<u32>,
    /// Queries leave out the rows of the table `A` that have this `v`.
    #[serde(default)]
    pub excluded_value: Option<i64>,
    /// Queries read `A` in a `UNION ALL` with a further table, which then gets the writes.
    #[serde(default)]
    pub has_union: bool,
    /// Selects a word of the queries, and its replacement.
    #[serde(skip)]
    pub text_edit: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Insert {
    pub sink: usize,
    /// The sink is a table by primary key, and not a log.
    pub upserts: bool,
    /// The query's last aggregation has one more aggregate, over one more column.
    pub has_extra_aggregate: bool,
    pub query: Query,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    Write(Write),
    /// Lets this many tasks take a step.
    Run(u32),
    /// Lets the job finish its work, and then this many seconds pass.
    Pause(i64),
    /// A pause of this many seconds in which event time does not advance.
    Outage(i64),
    /// Starts a checkpoint, which completes while later events happen.
    Checkpoint,
    AbortCheckpoint,
    /// Commits all results so far, and checks that they are neither early nor overdue.
    Commit,
    Kill,
    /// Takes a checkpoint, or stops with a savepoint, and resumes with this parallelism.
    Restart {
        stops: bool,
        parallelism: u32,
    },
    Edit(Edit),
    /// Sets the clock forward or back by this many seconds.
    StepClock(i64),
    /// Cuts or restores the link of a gateway.
    ToggleLink(usize),
    /// A pause in which all keys exceed the TTL, if the results are then still defined.
    Expire,
    /// Switches the versions of the registry's model, and of a lookup table, at a checkpoint.
    SwitchModel(Rollout),
}

/// The versions in use. Each adds its number to its input.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rollout {
    pub champion: u32,
    /// The percentage of the keys that the next version scores, if that is a candidate.
    pub percent: Option<u32>,
}

impl Rollout {
    pub const FIRST: Rollout = Rollout { champion: 1, percent: None };
}

/// A change of an input table.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Write {
    pub table: Table,
    /// Selects the partition. In a changelog it is also the primary key.
    pub id: usize,
    pub k: Option<i64>,
    pub v: Option<i64>,
    /// A number as JSON text, or `NaN`.
    pub x: String,
    pub deletes: bool,
    /// Whether an update also changes the primary key, where the format can express that.
    #[serde(default)]
    pub changes_id: bool,
    /// How much event time advances before the row, and how far the row is behind that.
    pub gap_ms: i64,
    pub delay_ms: i64,
    /// Further rows with other values of `x`.
    pub burst: usize,
    /// What each further row adds to `v`, modulo 8.
    #[serde(default)]
    pub burst_step: i64,
    /// In a changelog, each further row has the next primary key of the partition.
    #[serde(default)]
    pub spreads_burst: bool,
    /// The row's time is years ahead of the clock.
    #[serde(default)]
    pub is_future: bool,
    /// An update leaves `x` as it is, where the format can express that.
    #[serde(default)]
    pub keeps_x: bool,
    #[serde(default)]
    pub has_no_time: bool,
    /// The further rows have about a hundred values of `v`, and not eight.
    #[serde(default)]
    pub has_many_values: bool,
    #[serde(default)]
    pub has_many_keys: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Edit {
    /// Adds an INSERT above the others, or replaces the one with the same sink.
    Put(Insert),
    RemoveFirst,
    Reverse,
    ToggleExtraAggregate,
    ReorderAggregates,
    WidenValues,
    ChangeComputedKey,
    ChangeFile,
    OmitX,
    ChangeZone,
    ChangeModule,
    ToggleOptions,
    ReorderColumns,
    ReorderKeys,
    ChangeAggregateFilter,
    ChangeExcludedValue,
    ToggleUnion,
    /// Two edits in one revision. Neither adds or removes a query or a table.
    Both(Box<[Edit; 2]>),
}

impl Scenario {
    /// With a `site.key`, the key selects the partition.
    pub fn route_to_site(&self, write: &Write) -> Write {
        let mut write = write.clone();
        if self.has(Feature::SiteKey) && matches!(write.table, Table::A | Table::B) {
            write.id = write.k.unwrap_or_default() as usize;
            write.has_many_keys = false;
        }
        write
    }

    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub fn has_late_table(&self) -> bool {
        let aggregates_table = |Query(step, inputs): &Query| {
            matches!(step, Step::Window(..) | Step::WindowTotal(..))
                && inputs[0].keeps_arrival_order()
                && !inputs[0].any(|step| step == Step::SumItems)
                && inputs[0].any(|step| step == Step::Scan(Table::A))
        };
        // A hinted scan is a table of its own, which would need a window too.
        self.has(Feature::LateTable)
            && !self.job.any(|step| matches!(step, Step::HintedScan(_)))
            && self.job.inserts.iter().any(|insert| aggregates_table(&insert.query))
    }

    /// These steps read the topic of `A` as a table of their own.
    pub fn has_bad_messages(&self) -> bool {
        self.has(Feature::BadMessages)
            && !self.job.any(|step| matches!(step, Step::HintedScan(_) | Step::CalendarWindow(_)))
    }

    pub fn is_federated(&self) -> bool {
        self.job.any(|step| step == Step::Train(Training::Federated))
    }

    pub fn idle_timeout_ms(&self) -> Option<i64> {
        self.has(Feature::IdleTimeout).then_some(if self.has(Feature::ShortPauses) { 5_000 } else { 1_000 })
    }

    /// Whether each operator always has one subtask.
    pub fn is_serial(&self) -> bool {
        self.parallelism == 1
            && !self.events.iter().any(|event| matches!(event, Event::Restart { parallelism: 2.., .. }))
    }

    pub fn has_restarts(&self) -> bool {
        self.events.iter().any(|event| matches!(event, Event::Kill | Event::Restart { .. } | Event::Edit(_)))
    }

    /// Whether any revision reads `A` in a `UNION ALL`.
    pub fn has_union(&self) -> bool {
        self.job.has_union || self.events.contains(&Event::Edit(Edit::ToggleUnion))
    }

    /// The INSERTs of all revisions.
    pub fn inserts_mut(&mut self) -> impl Iterator<Item = &mut Insert> {
        let added = self.events.iter_mut().filter_map(|event| match event {
            Event::Edit(Edit::Put(insert)) => Some(insert),
            _ => None,
        });
        self.job.inserts.iter_mut().chain(added)
    }

    /// The scenario as JSON, with one event on each line.
    pub fn format(&self) -> String {
        let head = serde_json::to_string(&Scenario { events: Vec::new(), ..self.clone() }).expect("plain data");
        let head = head.trim_end_matches("\"events\":[]}").replace("{\"sink\"", "\n  {\"sink\"");
        let events: Vec<String> =
            self.events.iter().map(|event| serde_json::to_string(event).expect("plain data")).collect();
        format!("{head}\n\"events\":[\n  {}\n]}}\n", events.join(",\n  "))
    }
}

impl Job {
    pub fn find_insert(&self, sink: usize) -> Option<&Insert> {
        self.inserts.iter().find(|insert| insert.sink == sink)
    }

    pub fn any(&self, matches: impl Fn(Step) -> bool) -> bool {
        self.inserts.iter().any(|insert| insert.query.any(&matches))
    }

    /// What the computed column `k` adds to the stored key, with the time zone.
    pub fn sum_key_offsets(&self) -> i64 {
        self.key_offset + self.zone_hours.unwrap_or(0)
    }

    pub fn apply_edit(&self, edit: &Edit) -> Job {
        let mut job = self.clone();
        match edit {
            Edit::Put(insert) => match job.inserts.iter_mut().find(|old| old.sink == insert.sink) {
                Some(old) => old.query = insert.query.clone(),
                None => job.inserts.insert(0, insert.clone()),
            },
            Edit::RemoveFirst if job.inserts.len() > 1 => drop(job.inserts.remove(0)),
            Edit::RemoveFirst => {}
            Edit::Reverse => job.inserts.reverse(),
            Edit::ToggleExtraAggregate => job.inserts[0].has_extra_aggregate ^= true,
            Edit::ReorderAggregates => job.has_extra_first ^= true,
            Edit::WidenValues => job.has_wide_values = true,
            Edit::ChangeComputedKey => job.key_offset += 1,
            Edit::OmitX => job.omits_x = true,
            Edit::ChangeFile => job.file += 1,
            Edit::ChangeZone => job.zone_hours = job.zone_hours.map(|hours| hours + 1),
            Edit::ChangeAggregateFilter => job.filter_offset += 1,
            Edit::ChangeExcludedValue => job.excluded_value = Some(job.excluded_value.map_or(5, |value| value - 1)),
            Edit::Both(edits) => job = job.apply_edit(&edits[0]).apply_edit(&edits[1]),
            Edit::ToggleUnion => job.has_union ^= true,
            Edit::ChangeModule => job.module += 1,
            Edit::ToggleOptions => job.has_more_options ^= true,
            Edit::ReorderColumns => job.reverses_columns ^= true,
            Edit::ReorderKeys => job.has_second_key_first = job.has_second_key_first.map(|is_first| !is_first),
        }
        job
    }
}
