//! The clauses for sinks.

use super::Clause;
use super::damaged_log::StoredLog;
use super::job::{ContractJob, ERROR_TABLE, check_present, check_unique, publish_file, read_objects};
use anyhow::{Context, Result, bail, ensure};
use ef_proto::connector::SinkGuarantee;
use ef_tests::proxy::LinkProxy;
use ef_tests::wait;
use serde_json::{Value, json};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

pub const ALL: &[Clause] = &[
    Clause::Recovery,
    Clause::Strongest,
    Clause::Resume,
    Clause::Rewind,
    Clause::Keyed,
    Clause::DistinctKeys,
    Clause::RefusedRow,
    Clause::Loss,
    Clause::Secret,
    Clause::Damage,
    Clause::Outage,
    Clause::Text,
];

/// The id of the row that [`TestOutput::prepare_refusal`] makes the sink refuse.
pub const REFUSED_ID: i64 = 5;

/// Text that has a meaning in SQL, JSON, line protocol, RESP, paths, topics or option values.
const SPECIAL_TEXTS: [&str; 5] =
    ["'); DROP TABLE t; --", "\"},{\"id\":9,\\", "a=1,b c\r\n*1\r\n$4\r\nPING", "../%2F+#", "${secret:x} {id} ü𝄞"];

/// An id and a text.
pub type OutputRow = (i64, String);

/// The other side of a sink with the columns `id BIGINT` and `text STRING`.
pub trait TestOutput {
    fn format_options(&self) -> String;

    /// The rows that a consumer sees, with repetitions.
    fn read(&mut self) -> Result<Vec<OutputRow>>;

    /// Whether `id` is the PRIMARY KEY, and the sink applies updates and deletes.
    fn is_keyed(&self) -> bool {
        false
    }

    /// Declares the table `output`, and inserts the view `written` into it.
    fn format_insert(&self, options: &str) -> String {
        let key = if self.is_keyed() { ", PRIMARY KEY (id) NOT ENFORCED" } else { "" };
        format!(
            "CREATE TABLE output (id BIGINT, text STRING {key}) WITH ({options}); INSERT INTO output SELECT * FROM written;"
        )
    }

    /// Declares the table `output` with the further columns `a` and `b` as its key, and inserts the view `written` into it.
    fn prepare_composite_key(&mut self) -> Result<String> {
        Ok(format_composite_insert(&self.format_options()))
    }

    /// Returns a text with which the row [`REFUSED_ID`] cannot be written.
    fn prepare_refusal(&mut self) -> Result<String> {
        bail!("the fixture refuses no rows")
    }

    /// The link over which the sink reaches its server.
    fn link(&self) -> Option<&LinkProxy> {
        None
    }
}

pub fn format_composite_insert(options: &str) -> String {
    format!(
        "CREATE TABLE output (id BIGINT, text STRING, a STRING, b STRING, PRIMARY KEY (a, b) NOT ENFORCED) WITH ({options});
         INSERT INTO output SELECT * FROM written;"
    )
}

pub fn decode_row(object: &Value) -> Result<OutputRow> {
    let row = object["id"].as_i64().zip(object["text"].as_str().map(str::to_owned));
    row.with_context(|| format!("not a row: {object}"))
}

pub fn decode_lines(lines: &str) -> Result<Vec<OutputRow>> {
    lines.lines().filter(|line| !line.is_empty()).map(|line| decode_row(&serde_json::from_str(line)?)).collect()
}

pub fn check(clause: Clause, directory: &Path, output: &mut dyn TestOutput) -> Result<()> {
    std::fs::create_dir(directory.join("in"))?;

    match clause {
        Clause::Recovery => check_recovery(directory, output),
        Clause::Resume => check_resume(directory, output),
        Clause::Rewind => check_rewind(directory, output),
        Clause::Keyed => check_keyed(directory, output),
        Clause::DistinctKeys => check_distinct_keys(directory, output),
        Clause::RefusedRow => check_refused_row(directory, output),
        Clause::Loss => check_loss(directory, output),
        Clause::Damage => check_damage(directory, output),
        Clause::Outage => check_outage(directory, output),
        Clause::Text => check_text(directory, output),
        _ => bail!("not a clause for sinks"),
    }
}

const COPY: &str = "SELECT * FROM input";

fn create_job(directory: &Path, output: &dyn TestOutput, query: &str, options: &str) -> ContractJob {
    let sql = format!(
        "{ERROR_TABLE} CREATE TABLE input (id BIGINT, text STRING)
         WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'json', 'source.monitor-interval' = '50 ms');
         CREATE VIEW written AS {query}; {}",
        output.format_insert(&(output.format_options() + options))
    );
    ContractJob::new(directory, &sql)
}

pub fn create_plain_job(directory: &Path, output: &dyn TestOutput) -> ContractJob {
    create_job(directory, output, COPY, "")
}

/// Whether the sink has refused older state, and named the option that allows it.
fn is_rewind_refused(directory: &Path) -> bool {
    std::fs::read_to_string(directory.join("log")).is_ok_and(|log| log.contains("sink.allow-output-rewind"))
}

fn make_rows(ids: Range<i64>) -> Vec<OutputRow> {
    ids.map(|id| (id, "plain".into())).collect()
}

/// Adds a file to the input, named after its first id.
fn append_rows(directory: &Path, rows: &[OutputRow]) -> Result<()> {
    let lines: String = rows.iter().map(|(id, text)| format!("{}\n", json!({"id": id, "text": text}))).collect();
    publish_file(&directory.join("in"), &rows[0].0.to_string(), lines)
}

fn read_ids(output: &mut dyn TestOutput) -> Result<Vec<i64>> {
    Ok(output.read()?.into_iter().map(|(id, _)| id).collect())
}

/// Adds rows to the input, and waits until they and all earlier rows have arrived.
fn deliver_rows(job: &mut ContractJob, directory: &Path, output: &mut dyn TestOutput, ids: Range<i64>) -> Result<()> {
    append_rows(directory, &make_rows(ids.clone()))?;
    job.await_ok(|| check_present(&read_ids(output)?, 0..ids.end))
}

fn await_rows(job: &mut ContractJob, output: &mut dyn TestOutput, expected: &[OutputRow]) -> Result<()> {
    job.await_ok(|| {
        let mut found = output.read()?;
        found.sort();
        ensure!(found == expected, "expected {expected:?}, found {:.2000}", format!("{found:?}"));
        Ok(())
    })
}

fn check_recovery(directory: &Path, output: &mut dyn TestOutput) -> Result<()> {
    let mut job = create_plain_job(directory, output);
    let guarantee = job.find_declared_guarantee()?;

    job.start(1)?;
    deliver_rows(&mut job, directory, output, 0..10)?;
    job.stop()?;
    job.back_up(&["state"]);

    // Each kill follows new rows by less than a checkpoint interval.
    for (parallelism, first) in [(1, 10), (3, 30)] {
        job.start(parallelism)?;
        deliver_rows(&mut job, directory, output, first..first + 10)?;
        append_rows(directory, &make_rows(first + 10..first + 20))?;
        wait::lasting(Duration::from_millis(120));
    }

    job.start(2)?;
    deliver_rows(&mut job, directory, output, 50..60)?;
    job.stop()?;
    check_unique(&read_ids(output)?, guarantee)?;

    // The input since the backup is gone, so the restored job cannot rewrite what it replaces.
    job.restore(&["state"])?;
    for first in (10..60).step_by(10) {
        std::fs::remove_file(directory.join(format!("in/{first}")))?;
    }

    job.start(1)?;
    append_rows(directory, &make_rows(60..70))?;

    job.await_ok(|| if is_rewind_refused(directory) { Ok(()) } else { check_present(&read_ids(output)?, 0..70) })?;
    if is_rewind_refused(directory) {
        job = create_job(directory, output, COPY, ", 'sink.allow-output-rewind' = 'true'");
        job.start(1)?;
    }
    job.await_ok(|| check_present(&read_ids(output)?, 0..70))
}

fn check_resume(directory: &Path, output: &mut dyn TestOutput) -> Result<()> {
    let job = create_plain_job(directory, output).serve();
    append_rows(directory, &make_rows(0..10))?;
    job.await_ok(|| check_present(&read_ids(output)?, 0..10))?;

    append_rows(directory, &make_rows(10..20))?;
    job.stop()?;
    append_rows(directory, &make_rows(20..30))?;
    job.resume()?;
    job.await_ok(|| check_present(&read_ids(output)?, 0..30))?;
    job.stop()?;
    check_unique(&read_ids(output)?, SinkGuarantee::ExactlyOnce)
}

/// The restored job reads the later input again. The sink must refuse that, or absorb it.
fn check_rewind(directory: &Path, output: &mut dyn TestOutput) -> Result<()> {
    let mut job = create_plain_job(directory, output);
    job.start(1)?;
    deliver_rows(&mut job, directory, output, 0..10)?;
    job.stop()?;
    job.back_up(&["state"]);

    job.start(2)?;
    deliver_rows(&mut job, directory, output, 10..20)?;
    job.stop()?;

    job.restore(&["state"])?;
    job.start(1)?;
    append_rows(directory, &make_rows(20..30))?;
    job.await_ok(|| if is_rewind_refused(directory) { Ok(()) } else { check_present(&read_ids(output)?, 0..30) })?;
    check_unique(&read_ids(output)?, SinkGuarantee::ExactlyOnce)
}

/// Each pair of keys is equal if its values are joined by some separator without escapes.
fn check_distinct_keys(directory: &Path, output: &mut dyn TestOutput) -> Result<()> {
    const SEPARATORS: [&str; 8] = ["", ":", "_", "/", ",", " ", "=", "\",\""];

    let keys = SEPARATORS.iter().flat_map(|between| [format!("'x{between}1', 'y'"), format!("'x', '1{between}y'")]);
    let rows: Vec<String> =
        keys.enumerate().map(|(id, key)| format!("(CAST({id} AS BIGINT), 'plain', {key})")).collect();
    let view = format!("CREATE VIEW written AS SELECT * FROM (VALUES {}) AS t (id, text, a, b);", rows.join(", "));

    let mut job = ContractJob::new(directory, &format!("{view} {}", output.prepare_composite_key()?));
    job.start(2)?;
    job.await_ok(|| check_present(&read_ids(output)?, 0..rows.len() as i64))
}

fn check_loss(directory: &Path, output: &mut dyn TestOutput) -> Result<()> {
    let mut rows = make_rows(0..10);
    rows[REFUSED_ID as usize].1 = output.prepare_refusal()?;
    append_rows(directory, &rows)?;

    // A row in the error table shows that a checkpoint has passed its refusal.
    let mut job = create_job(directory, output, COPY, ", 'error.table' = 'bad'").serve();
    job.await_ok(|| {
        ensure!(!read_objects(&directory.join("bad")).is_empty(), "the error table is empty");
        Ok(())
    })?;
    job.check_loss(Some(1))
}

/// The rows wait in the sink's log, a record each, because its server is unreachable.
fn check_damage(directory: &Path, output: &mut dyn TestOutput) -> Result<()> {
    output.link().context("the fixture has no link")?.cut();
    let mut job = create_plain_job(directory, output);
    job.start(1)?;

    let mut ends = vec![0];
    for first in [0, 10, 20] {
        append_rows(directory, &make_rows(first..first + 10))?;
        let least = ends[ends.len() - 1] + 10;
        job.await_ok(|| {
            ensure!(StoredLog::read(directory)?.end() >= least, "the rows are not in the log");
            Ok(())
        })?;
        ends.push(StoredLog::read(directory)?.end());
    }
    job.stop()?;
    StoredLog::read(directory)?.damage(&(ends[1]..ends[2]));

    output.link().context("the fixture has no link")?.heal();
    job.start(1)?;
    append_rows(directory, &make_rows(30..40))?;
    await_rows(&mut job, output, &[make_rows(0..10), make_rows(20..40)].concat())?;

    let lost = job.stop_and_count_damage()?;
    ensure!(lost == ends[2] - ends[1], "the records {} to {} are damaged, but {lost} are counted", ends[1], ends[2]);
    Ok(())
}

fn check_keyed(directory: &Path, output: &mut dyn TestOutput) -> Result<()> {
    let query = "SELECT MOD(id, 10) AS id, CAST(COUNT(*) AS STRING) AS text FROM input GROUP BY MOD(id, 10) HAVING COUNT(*) < 3";
    let mut job = create_job(directory, output, query, "");
    if !output.is_keyed() {
        let refusal = job.explain().err().context("an updating query is accepted")?;
        ensure!(refusal.to_string().contains("updat"), "refused for another reason: {refusal}");
        return Ok(());
    }

    job.start(1)?;
    deliver_rows(&mut job, directory, output, 0..10)?;
    job.stop()?;

    job.start(3)?;
    append_rows(directory, &make_rows(10..25))?;
    await_rows(&mut job, output, &(5..10).map(|id| (id, "2".into())).collect::<Vec<_>>())
}

fn check_refused_row(directory: &Path, output: &mut dyn TestOutput) -> Result<()> {
    let mut rows = make_rows(0..10);
    rows[REFUSED_ID as usize].1 = output.prepare_refusal()?;
    append_rows(directory, &rows)?;

    let mut job = create_job(directory, output, COPY, ", 'error.table' = 'bad'");
    job.start(1)?;

    rows.remove(REFUSED_ID as usize);
    await_rows(&mut job, output, &rows)?;
    job.await_ok(|| {
        let count = read_objects(&directory.join("bad")).len();
        ensure!(count == 1, "the error table has {count} rows");
        Ok(())
    })
}

/// The server is unreachable when the job resumes, and once more while it runs.
fn check_outage(directory: &Path, output: &mut dyn TestOutput) -> Result<()> {
    let set_link =
        |output: &dyn TestOutput, change: fn(&LinkProxy)| output.link().map(change).context("the fixture has no link");
    let mut job = create_plain_job(directory, output);

    job.start(1)?;
    deliver_rows(&mut job, directory, output, 0..5)?;
    job.stop()?;

    set_link(output, LinkProxy::cut)?;
    append_rows(directory, &make_rows(5..10))?;
    job.start(1)?;
    job.await_report()?;
    set_link(output, LinkProxy::heal)?;
    deliver_rows(&mut job, directory, output, 10..20)?;

    set_link(output, LinkProxy::cut)?;
    append_rows(directory, &make_rows(20..30))?;
    wait::lasting(Duration::from_secs(1));
    set_link(output, LinkProxy::heal)?;
    deliver_rows(&mut job, directory, output, 30..40)?;

    check_unique(&read_ids(output)?, job.find_declared_guarantee()?)
}

fn check_text(directory: &Path, output: &mut dyn TestOutput) -> Result<()> {
    let rows: Vec<OutputRow> = (0..).zip(SPECIAL_TEXTS.map(String::from)).collect();
    append_rows(directory, &rows)?;

    let mut job = create_plain_job(directory, output);
    job.start(1)?;
    await_rows(&mut job, output, &rows)
}
