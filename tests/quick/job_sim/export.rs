//! Saves a scenario as a job test, whose expected rows are the oracle's.

use crate::allowances;
use crate::edits::SinkHistory;
use crate::inputs::{ADDED_TABLE, Inputs, Message};
use crate::planning::{Location, list_locations};
use crate::query::{Row, Step, Table};
use crate::results::SinkCheck;
use crate::scenario::{Event, Feature, Scenario, Write};
use crate::sql::{self, LATE_TABLE, UNDECODED_TABLE};
use ef_job_test::script::{RestartStep, ScriptedSite, SendStep, TestScript, TestStep};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

/// A job test has an absolute tolerance, and the oracle a relative one. So larger values of `x` are not compared.
const COMPARED_X_MAX: f64 = 1e3;
const TOLERANCE: f64 = 1e-6;

/// Writes `NAME.test.yaml` and its SQL, and returns the test's path. None: the oracle's rows depend on more than a job
/// test can express.
pub fn save_job_test(scenario: &Scenario, directory: &Path, name: &str) -> Option<PathBuf> {
    let scenario = &remove_simulator_features(scenario);
    let job = PathBuf::from(format!("{name}.test.sql"));
    let test = TestScript { name: name.into(), job: Some(job.clone()), ..convert_scenario(scenario)? };

    let file = TestScript { tests: vec![test.into()], ..TestScript::default() };
    let path = directory.join(format!("{name}.test.yaml"));
    std::fs::write(&path, serde_json::to_string_pretty(&file).expect("plain data")).expect("a writable directory");
    std::fs::write(directory.join(job), sql::write_job(scenario, &scenario.job)).expect("a writable directory");
    Some(path)
}

/// Leaves out the faults of servers, and all that the oracle checks only within bounds.
fn remove_simulator_features(scenario: &Scenario) -> Scenario {
    use Feature::*;

    let mut plain = scenario.clone();
    plain.features.retain(|it| !matches!(it, Ttl | Expiry | IdleTimeout | Guard | RejectedRows | RepeatedChanges));
    plain.events.retain(|event| !matches!(event, Event::Edit(_) | Event::StepClock(_) | Event::SwitchModel(_)));
    plain
}

fn needs_simulator(step: Step) -> bool {
    step.reads_registry()
        || step.reads_current_version()
        || step.follows_objects()
        || step.is_process()
        || matches!(step, Step::Function | Step::Train(_) | Step::CalendarWindow(_) | Step::HintedScan(_))
        || matches!(step, Step::LookupJoin(_) | Step::MultiLookup(_) | Step::VersionedLookup)
}

fn convert_scenario(scenario: &Scenario) -> Option<TestScript> {
    if scenario.job.any(needs_simulator) {
        return None;
    }

    let mut writer = StepWriter::start(scenario);
    scenario.events.iter().for_each(|event| writer.add_event(event));
    let steps = writer.finish()?;

    let mut sites = list_locations(scenario);
    sites.pop();
    let describe = |site: Location| ScriptedSite { tier: site.tier().to_string(), labels: Default::default() };
    let ignored = [
        ("late_rows", allowances::may_have_late_rows(scenario)),
        ("null_time_rows", scenario.has(Feature::NullTimes)),
        ("bad_rows", scenario.has_bad_messages()),
        (LATE_TABLE, scenario.has_late_table()),
        (UNDECODED_TABLE, scenario.has_bad_messages() && reads_table(scenario, Table::A)),
    ];
    Some(TestScript {
        parallelism: Some(scenario.parallelism),
        tolerance: Some(TOLERANCE),
        ignore: ignored.into_iter().filter(|(_, is_ignored)| *is_ignored).map(|(name, _)| name.into()).collect(),
        sites: sites.into_iter().map(|site| (site.name_site(), describe(site))).collect(),
        steps: steps.into_iter().map(Into::into).collect(),
        ..TestScript::default()
    })
}

fn reads_table(scenario: &Scenario, table: Table) -> bool {
    sql::write_job(scenario, &scenario.job).contains(&format!("CREATE TABLE `{table:?}`"))
}

struct StepWriter<'a> {
    scenario: &'a Scenario,
    inputs: Inputs,
    read_tables: Vec<Table>,
    cut_sites: BTreeSet<String>,
    steps: Vec<TestStep>,
}

impl<'a> StepWriter<'a> {
    fn start(scenario: &'a Scenario) -> StepWriter<'a> {
        let mut read_tables = vec![Table::A, Table::B, Table::Upserts, Table::Debezium, Table::File];
        read_tables.retain(|table| reads_table(scenario, *table));

        let mut inputs = Inputs::new(scenario);
        inputs.create_file(scenario.job.file);
        let mut writer = StepWriter { scenario, inputs, read_tables, cut_sites: BTreeSet::new(), steps: Vec::new() };
        writer.send_messages(Table::File, &format!("File{}", scenario.job.file), 0, 0);

        // A bounded table needs a step, even if it gets no rows.
        if scenario.has(Feature::Bounded) {
            writer.send_messages(Table::A, "A", 0, 0);
            writer.send_messages(Table::B, "B", 0, 0);
        }
        writer
    }

    fn add_event(&mut self, event: &Event) {
        match event {
            Event::Write(write) => self.add_write(&self.scenario.route_to_site(write)),
            Event::Pause(seconds) => {
                self.inputs.pass_time(seconds * 1_000);
                self.steps.push(TestStep::Wait(format!("{seconds} s")));
            }
            Event::Outage(seconds) => self.steps.push(TestStep::Wait(format!("{seconds} s"))),
            Event::Kill => self.steps.push(TestStep::Restart(RestartStep::default())),
            Event::Restart { parallelism, .. } => {
                let restart = RestartStep { parallelism: Some(*parallelism), ..RestartStep::default() };
                self.steps.push(TestStep::Restart(restart));
            }
            Event::ToggleLink(number) if list_locations(self.scenario).contains(&Location::Gateway(*number)) => {
                let site = Location::Gateway(*number).name_site();
                if self.cut_sites.remove(&site) {
                    self.steps.push(TestStep::Reconnect(site));
                } else {
                    self.cut_sites.insert(site.clone());
                    self.steps.push(TestStep::Cut(site));
                }
            }
            // A job test schedules its tasks and checkpoints itself.
            _ => {}
        }
    }

    fn add_write(&mut self, write: &Write) {
        let is_added = write.table == Table::A && self.scenario.job.has_union;
        let topic = if is_added { ADDED_TABLE.into() } else { format!("{:?}", write.table) };
        let partition = write.id % self.scenario.partitions;

        let first = self.inputs.messages[&topic][partition].len();
        self.inputs.write(write, self.scenario, &self.scenario.job);
        self.send_messages(write.table, &topic, partition, first);
    }

    fn send_messages(&mut self, table: Table, topic: &str, partition: usize, first: usize) {
        if !self.read_tables.contains(&table) {
            return;
        }

        let messages = self.inputs.messages[topic][partition][first..].iter();
        let messages = Some(messages.map(|message| convert_message(table, message)).collect());
        let mut step = SendStep { table: topic.into(), messages, ..SendStep::default() };
        match table {
            Table::File => step.table = "File".into(),
            Table::A | Table::B if self.scenario.has(Feature::Tiers) => {
                step.site = Some(Location::Gateway(partition).name_site());
            }
            _ => step.metadata = Map::from_iter([("partition".into(), partition.into())]),
        }
        self.steps.push(TestStep::Send(step));
    }

    fn finish(mut self) -> Option<Vec<TestStep>> {
        self.inputs.is_closed = true;
        let inputs = Mutex::new(self.inputs);

        let mut expected = Map::new();
        for insert in &self.scenario.job.inserts {
            let check = SinkCheck {
                scenario: self.scenario,
                job: &self.scenario.job,
                insert,
                history: &SinkHistory::new(insert),
                inputs: &inputs,
                committed: &Mutex::default(),
                has_no_late_rows: false,
            };
            expected
                .insert(format!("sink{}", insert.sink), check.recompute_exactly()?.iter().map(convert_row).collect());
        }

        self.steps.extend(self.cut_sites.into_iter().map(TestStep::Reconnect));
        self.steps.extend([TestStep::End {}, TestStep::Expect(expected)]);
        Some(self.steps)
    }
}

fn convert_message(table: Table, Message { json, is_tombstone }: &Message) -> Value {
    if table == Table::Upserts && *is_tombstone { json!({"key": json, "payload": null}) } else { json!(json) }
}

fn convert_row(row: &Row) -> Value {
    let ts = row.ts.and_then(chrono::DateTime::from_timestamp_millis).map(|time| time.to_rfc3339());
    let mut converted = json!({"id": row.id, "k": row.k, "v": row.v, "ts": ts});
    if row.x.is_none_or(|x| x.abs() <= COMPARED_X_MAX) {
        converted["x"] = json!(row.x);
    }
    converted
}
