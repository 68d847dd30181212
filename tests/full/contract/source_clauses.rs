//! The clauses for sources.

use super::Clause;
use super::damaged_log::StoredLog;
use super::job::{ContractJob, ERROR_TABLE, check_present, check_unique, declare_result, format_time, read_objects};
use anyhow::{Result, bail, ensure};
use ef_proto::connector::SinkGuarantee;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

pub const ALL: &[Clause] = &[
    Clause::Recovery,
    Clause::Strongest,
    Clause::Resume,
    Clause::Watermark,
    Clause::Unreachable,
    Clause::Unchanged,
    Clause::Poison,
    Clause::Loss,
    Clause::Secret,
    Clause::Damage,
];

/// Bytes that no format decodes to a row with an id.
pub const POISON: &str = "{\"id\": \u{0}[[[\n";

/// Longer than a broadcast join waits for a table that is connected but silent.
const UNREACHABLE_TIME: Duration = Duration::from_secs(7);

const PRIMARY_KEY: &str = ", PRIMARY KEY (id) NOT ENFORCED";

/// The other side of a source with the columns `id BIGINT` and `ts TIMESTAMP(3)`.
pub trait TestInput {
    /// A connector that cannot read these columns computes them from others.
    fn declare_columns(&self) -> &'static str {
        "id BIGINT, ts TIMESTAMP(3)"
    }

    /// The name and type of a physical column by which the table can be joined.
    fn describe_key(&self) -> (&'static str, &'static str) {
        ("id", "BIGINT")
    }

    /// The options of a table that reads from the first row and never ends.
    fn format_options(&self) -> String;

    /// The options of a table that is joined by its key.
    fn format_join_options(&self) -> String {
        self.format_options()
    }

    /// Stores rows, and returns when they are acknowledged. The job has been started, but may not be connected yet.
    fn append(&mut self, ids: Range<i64>) -> Result<()>;

    /// Stores a message that cannot be decoded.
    fn append_poison(&mut self) -> Result<()> {
        bail!("the fixture stores no bad messages")
    }

    fn disconnect(&mut self) -> Result<()> {
        bail!("the fixture cannot be disconnected")
    }

    /// Makes the input look new without changing it: updates modification times, or resets connections.
    fn touch(&mut self) -> Result<()> {
        Ok(())
    }

    /// Whether the input keeps the rows that a job has read.
    fn is_replayable(&self) -> bool {
        true
    }

    /// Whether the job also counts losses while the input is idle.
    fn has_other_losses(&self) -> bool {
        false
    }

    /// Whether the input takes rows while no job reads it.
    fn is_buffered(&self) -> bool {
        true
    }

    /// Whether no row may be repeated, even if the declared guarantee is weaker because rows can be missed.
    fn forbids_duplicates(&self) -> bool {
        false
    }

    /// Whether a job must wait for an unreachable input, instead of failing.
    fn is_retried_forever(&self) -> bool {
        false
    }

    /// Whether the table is a changelog, which needs a PRIMARY KEY.
    fn is_updating(&self) -> bool {
        false
    }
}

/// A row as a line of JSON.
pub fn encode_row(id: i64) -> String {
    format!("{{\"id\":{id},\"ts\":\"{}\"}}\n", format_time(id))
}

pub fn check(clause: Clause, directory: &Path, input: &mut dyn TestInput) -> Result<()> {
    match clause {
        Clause::Recovery => check_recovery(directory, input),
        Clause::Resume => check_resume(directory, input),
        Clause::Watermark => check_watermark(directory, input),
        Clause::Unreachable => check_unreachable(directory, input),
        Clause::Unchanged => check_unchanged(directory, input),
        Clause::Poison => check_poison(directory, input),
        Clause::Loss => check_loss(directory, input),
        Clause::Damage => check_damage(directory, input),
        _ => bail!("not a clause for sources"),
    }
}

fn declare_input(input: &dyn TestInput, constraints: &str, options: &str) -> String {
    let key = if input.is_updating() { PRIMARY_KEY } else { "" };
    format!(
        "CREATE TABLE input ({} {constraints} {key}) WITH ({} {options});",
        input.declare_columns(),
        input.format_options()
    )
}

pub fn create_plain_job(directory: &Path, input: &dyn TestInput) -> ContractJob {
    create_copy_job(directory, &declare_input(input, "", ""))
}

fn create_tolerant_job(directory: &Path, input: &dyn TestInput) -> ContractJob {
    create_copy_job(directory, &format!("{ERROR_TABLE} {}", declare_input(input, "", ", 'error.table' = 'bad'")))
}

pub fn create_copy_job(directory: &Path, tables: &str) -> ContractJob {
    ContractJob::new(directory, &format!("{tables} {} SELECT * FROM input;", declare_result("debezium-json")))
}

fn read_ids(directory: &Path) -> Vec<i64> {
    read_objects(&directory.join("out")).iter().filter_map(|change| change["after"]["id"].as_i64()).collect()
}

fn deliver_rows(job: &mut ContractJob, directory: &Path, input: &mut dyn TestInput, ids: Range<i64>) -> Result<()> {
    input.append(ids.clone()).map_err(|error| error.context(job.read_log()))?;
    job.await_ok(|| check_present(&read_ids(directory), ids.clone()))
}

fn check_recovery(directory: &Path, input: &mut dyn TestInput) -> Result<()> {
    let mut job = create_plain_job(directory, input);
    let guarantee = job.find_declared_guarantee()?;
    let uniqueness = if input.forbids_duplicates() { SinkGuarantee::ExactlyOnce } else { guarantee };

    job.start(1)?;
    deliver_rows(&mut job, directory, input, 0..10)?;
    job.kill();
    job.back_up(&["state", "out"]);

    job.start(3)?;
    deliver_rows(&mut job, directory, input, 10..20)?;
    input.append(20..30)?;

    job.start(2)?;
    deliver_rows(&mut job, directory, input, 30..40)?;
    if guarantee != SinkGuarantee::None {
        job.await_ok(|| check_present(&read_ids(directory), 0..40))?;
    }
    job.stop()?;
    check_unique(&read_ids(directory), uniqueness)?;

    job.restore(&["state", "out"])?;
    job.start(2)?;
    deliver_rows(&mut job, directory, input, 40..50)?;
    if input.is_replayable() {
        job.await_ok(|| check_present(&read_ids(directory), 0..50))?;
    }
    job.stop()?;
    check_unique(&read_ids(directory), uniqueness)
}

fn check_resume(directory: &Path, input: &mut dyn TestInput) -> Result<()> {
    let job = create_plain_job(directory, input).serve();
    input.append(0..10)?;
    job.await_ok(|| check_present(&read_ids(directory), 0..10))?;
    job.stop()?;

    let first_after_resume = if input.is_buffered() { input.append(10..20).map(|()| 20)? } else { 10 };
    job.resume()?;
    input.append(first_after_resume..30)?;
    job.await_ok(|| check_present(&read_ids(directory), 0..30))?;
    job.stop()?;
    check_unique(&read_ids(directory), SinkGuarantee::ExactlyOnce)
}

fn create_window_job(directory: &Path, table: &str) -> ContractJob {
    let query = "SELECT COUNT(*) AS n FROM TUMBLE(TABLE input, DESCRIPTOR(ts), INTERVAL '1' SECOND) GROUP BY window_start, window_end";
    ContractJob::new(directory, &format!("{table} {} {query};", declare_result("json")))
}

fn check_watermark(directory: &Path, input: &mut dyn TestInput) -> Result<()> {
    let mut job = create_window_job(directory, &declare_input(input, ", WATERMARK FOR ts AS ts", ""));
    job.start(4)?;

    for second in 0..6 {
        input.append(second * 10..second * 10 + 10)?;
    }

    job.await_ok(|| {
        let counts: Vec<_> = read_objects(&directory.join("out")).iter().map(|row| row["n"].clone()).collect();
        ensure!(counts == [10; 5], "five windows of ten rows are complete, but these fired: {counts:?}");
        Ok(())
    })
}

/// The job may fail or wait, and must name the table as the cause. It must not finish, and a join must not conclude
/// that its row has no match.
fn check_unreachable(directory: &Path, input: &mut dyn TestInput) -> Result<()> {
    input.disconnect()?;

    let mut copy = create_copy_job(&directory.join("copy"), &declare_input(input, "", ""));
    let (key, key_type) = input.describe_key();
    let sql = format!(
        "CREATE TABLE input ({}, PRIMARY KEY ({key}) NOT ENFORCED) WITH ({});
         CREATE TABLE probes (n {key_type}, proc AS PROCTIME()) WITH ('connector' = 'datagen', 'rows-per-second' = '5');
         SELECT n, id FROM probes LEFT JOIN input FOR SYSTEM_TIME AS OF probes.proc ON n = {key};",
        input.declare_columns(),
        input.format_join_options()
    );
    let mut join = ContractJob::new(&directory.join("join"), &sql);
    for job in [&mut copy, &mut join] {
        // The planner's refusal would also be an error that names the table.
        job.explain()?;
        job.start(1)?;
    }

    join.await_report()?;
    wait::until(UNREACHABLE_TIME, || join.process().ended());

    for job in [&mut copy, &mut join] {
        job.await_stall_or_failure("input")?;

        let printed = job.process().printed();
        ensure!(printed.is_empty(), "the job took the table as empty\n{printed}{}", job.read_log());
        if job.process().ended() {
            ensure!(!input.is_retried_forever(), "the job did not wait for its input\n{}", job.read_log());
            ensure!(!job.await_end()?, "the job finished without its input\n{}", job.read_log());
        }
    }
    Ok(())
}

fn check_unchanged(directory: &Path, input: &mut dyn TestInput) -> Result<()> {
    let mut job = create_plain_job(directory, input);
    job.start(1)?;
    deliver_rows(&mut job, directory, input, 0..10)?;

    input.touch()?;
    wait::lasting(Duration::from_secs(1));
    job.stop()?;

    job.start(1)?;
    wait::lasting(Duration::from_secs(1));
    deliver_rows(&mut job, directory, input, 10..11)?;
    job.stop()?;
    check_unique(&read_ids(directory), SinkGuarantee::ExactlyOnce)
}

/// The message is stored before the table has an error table. Adding one must be enough to get past it.
fn check_poison(directory: &Path, input: &mut dyn TestInput) -> Result<()> {
    let mut strict = create_plain_job(directory, input);
    strict.start(1)?;
    deliver_rows(&mut strict, directory, input, 0..10)?;
    input.append_poison()?;
    wait::until(Duration::from_secs(2), || strict.process().ended());
    strict.kill();

    let mut job = create_tolerant_job(directory, input);
    job.start(1)?;
    deliver_rows(&mut job, directory, input, 20..30)
}

fn check_loss(directory: &Path, input: &mut dyn TestInput) -> Result<()> {
    let mut job = create_tolerant_job(directory, input).serve();
    input.append(0..10)?;
    job.await_ok(|| check_present(&read_ids(directory), 0..10))?;

    // The later rows show that a checkpoint has passed the message.
    input.append_poison()?;
    input.append(20..30)?;
    job.await_ok(|| check_present(&read_ids(directory), 20..30))?;
    job.check_loss((!input.has_other_losses()).then_some(1))
}

/// The job takes no checkpoint, so each start reads the whole log again. Each row is awaited, and so has its own chunk.
fn check_damage(directory: &Path, input: &mut dyn TestInput) -> Result<()> {
    let table = declare_input(input, "", "");
    let sql =
        format!("SET 'execution.checkpointing.interval' = '1 h'; {table} SELECT id FROM input WHERE id IS NOT NULL;");
    let mut job = ContractJob::new(directory, &sql);
    let may_repeat = create_plain_job(directory, input).find_declared_guarantee()? != SinkGuarantee::ExactlyOnce
        && !input.forbids_duplicates();

    // Returns the ids that this start has printed, and the end of the log.
    let mut deliver_row = |job: &mut ContractJob, id: i64| -> Result<(Vec<i64>, u64)> {
        input.append(id..id + 1)?;
        let mut ids = Vec::new();
        wait::until(PATIENCE, || {
            let rows = objects(job.process().printed().rsplit_once('\n').unwrap_or_default().0);
            ids = rows.iter().filter_map(|row| row["id"].as_i64()).collect();
            ids.contains(&id) || job.process().ended()
        });
        ensure!(ids.contains(&id), "row {id} does not follow {ids:?}\n{}", job.read_log());
        Ok((ids, StoredLog::read(directory)?.end()))
    };

    job.start(1)?;
    let damaged = deliver_row(&mut job, 0)?.1..deliver_row(&mut job, 1)?.1;
    deliver_row(&mut job, 2)?;
    job.kill();
    StoredLog::read(directory)?.damage(&damaged);

    for (id, expected) in [(3, vec![0, 2, 3]), (4, vec![0, 2, 3, 4])] {
        job.start(1)?;
        let (mut ids, _) = deliver_row(&mut job, id)?;
        // A sender may repeat the row that a kill has left unacknowledged.
        if may_repeat {
            ids.dedup();
        }
        ensure!(ids == expected, "the intact rows are {expected:?}, but these have arrived: {ids:?}");
    }

    let lost = job.stop_and_count_damage()?;
    let records = damaged.end - damaged.start;
    let is_counted = if input.has_other_losses() { lost >= records } else { lost == records };
    ensure!(is_counted, "{records} records are damaged, but {lost} are counted");
    Ok(())
}

/// Compares a disturbed run of a generator with an undisturbed run of one subtask.
pub fn check_generator(clause: Clause, directory: &Path, declare: fn(&Path, bool) -> String) -> Result<()> {
    let create_job = match clause {
        Clause::Recovery => create_copy_job,
        Clause::Watermark => create_window_job,
        _ => bail!("the clause needs an exemption"),
    };
    let read_lines = |directory: &Path| {
        let mut lines: Vec<_> = read_objects(&directory.join("out")).iter().map(ToString::to_string).collect();
        lines.sort();
        lines
    };
    let await_more = |job: &mut ContractJob, count: usize| {
        job.await_ok(|| {
            ensure!(read_lines(directory).len() > count, "no further rows arrive");
            Ok(())
        })
    };

    let mut reference = create_job(&directory.join("reference"), &declare(directory, false));
    reference.start(1)?;
    ensure!(reference.await_end()?, "{}", reference.read_log());
    let expected = read_lines(&directory.join("reference"));

    let mut job = create_job(directory, &declare(directory, true));
    job.start(4)?;
    await_more(&mut job, 0)?;

    if clause == Clause::Recovery {
        job.kill();
        job.back_up(&["state", "out"]);
        let count = read_lines(directory).len();

        job.start(1)?;
        await_more(&mut job, count)?;
        job.restore(&["state", "out"])?;
        job.start(2)?;
    } else {
        ensure!(read_lines(directory).len() < expected.len(), "no window fired before the input ended");
    }

    ensure!(job.await_end()?, "{}", job.read_log());
    let found = read_lines(directory);
    ensure!(found == expected, "the {} rows differ from the {} of an undisturbed run", found.len(), expected.len());
    Ok(())
}
