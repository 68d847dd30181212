//! The demo on one screen: the job, its first alarm, and a `kill -9` after which it resumes with the totals of an
//! uninterrupted run. Every number is read from the files that the job has committed.

use super::job::{DemoJob, JobProcess};
use super::verdicts::{Verdict, count_totals, describe_detections};
use crate::version::is_slow_build;
use ef_client::cli::exit::{Exit, print};
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The job is killed when it has committed this many readings, or a quarter of all.
const READINGS_BEFORE_KILL_MAX: u64 = 100_000;

const INTRODUCTION: &str = "\
20 simulated pumps send readings, and some fail. The job, shortened:
  CREATE VIEW features AS SELECT pump, window_start, AVG(vibration), ...
    FROM TUMBLE(TABLE clean, DESCRIPTOR(ts), INTERVAL '5' SECOND) GROUP BY ...;
  SELECT * FROM ML_PREDICT(TABLE features, MODEL pump_health, ...);

";

/// Runs the tour. After a signal, the job's process is killed and the caller can delete its files.
pub async fn run(job: &DemoJob, rows_per_second: u64) -> Result<(), Exit> {
    let mut interrupt = handle_signal(SignalKind::interrupt())?;
    let mut terminate = handle_signal(SignalKind::terminate())?;

    tokio::select! {
        biased;
        _ = interrupt.recv() => Err(Exit::Interrupted),
        _ = terminate.recv() => Err(Exit::Interrupted),
        result = show_steps(job, rows_per_second) => result,
    }
}

fn handle_signal(kind: SignalKind) -> Result<Signal, Exit> {
    signal(kind).map_err(|error| Exit::Failed(format!("cannot handle signals: {error}")))
}

async fn show_steps(job: &DemoJob, rows_per_second: u64) -> Result<(), Exit> {
    print(INTRODUCTION)?;

    let was_killed = kill_midway(job, rows_per_second).await?;
    let committed = job.read_verdicts("killed")?;
    print(&format_first_alarm(&committed))?;

    if was_killed {
        print("The job was just killed with kill -9. It resumes from its last checkpoint:\n")?;
    } else {
        print("The job finished before it could be killed; try a lower --rows-per-second.\n")?;
    }
    print("  RUN             VALID READINGS   WINDOWS   ALARMS\n")?;
    print(&format_totals(if was_killed { "until the kill" } else { "first" }, &committed))?;

    wait_until_finished(job.start_process("killed", rows_per_second)?).await?;
    let resumed = job.read_verdicts("killed")?;
    print(&format_totals("after resuming", &resumed))?;

    wait_until_finished(job.start_process("uninterrupted", 0)?).await?;
    let uninterrupted = job.read_verdicts("uninterrupted")?;
    print(&format_totals("never killed", &uninterrupted))?;

    if count_totals(&resumed) != count_totals(&uninterrupted) {
        return Err(Exit::Failed("the totals differ, which is a bug in EdgeFlow; please report it".into()));
    }
    print("The totals are equal: no reading was lost or counted twice.\n")?;
    print(&format!("{}.\n\n", describe_detections(&resumed)))?;

    if is_slow_build() {
        print("This is not the fast build: `make build` makes that, with all connectors.\n")?;
    }
    let efctl = std::env::args_os().next().unwrap_or_else(|| "efctl".into());
    print(&format!("Next, read the whole job: {} demo --print-sql\n", efctl.display()))
}

/// Starts the job, and kills it once it has committed a part of its results. Returns false if it finished first.
async fn kill_midway(job: &DemoJob, rows_per_second: u64) -> Result<bool, Exit> {
    let readings_before_kill = READINGS_BEFORE_KILL_MAX.min(job.rows / 4);
    let mut process = job.start_process("killed", rows_per_second)?;

    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let committed = count_totals(&job.read_verdicts("killed")?);
        if process.has_finished()? {
            return Ok(false);
        }
        if committed.readings > readings_before_kill {
            drop(process);
            return Ok(true);
        }
    }
}

async fn wait_until_finished(mut process: JobProcess) -> Result<(), Exit> {
    while !process.has_finished()? {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// A table of the windows of one pump around the first alarm.
fn format_first_alarm(verdicts: &[Verdict]) -> String {
    let Some(alarm) = verdicts.iter().find(|verdict| verdict.is_alarm()) else {
        return "The model has raised no alarm so far.\n\n".into();
    };
    let windows: Vec<&Verdict> = verdicts.iter().filter(|verdict| verdict.pump == alarm.pump).collect();
    let healthy_windows = windows.iter().take_while(|window| !window.is_alarm()).count();

    let mut table = String::from("The model judges each pump's averages every 5 seconds. Its first alarm:\n");
    table += "  PUMP   WINDOW     VIBRATION   TEMPERATURE   PRESSURE    FLOW   MODEL\n";
    for window in windows.iter().skip(healthy_windows.saturating_sub(1)).take(4) {
        let Verdict { pump, window_start, vibration, temperature, pressure, flow, .. } = window;
        let time = window_start.split([' ', '.']).nth(1).unwrap_or(window_start);
        let prediction = if window.is_alarm() { "ALARM" } else { "healthy" };
        table += &format!(
            "  {pump:>4}   {time}   {vibration:>9.2}   {temperature:>11.1}   {pressure:>8.2}   {flow:>5.1}   {prediction}\n"
        );
    }
    table + "\n"
}

fn format_totals(run: &str, verdicts: &[Verdict]) -> String {
    let totals = count_totals(verdicts);
    format!("  {run:<14}  {:>14}   {:>7}   {:>6}\n", totals.readings, totals.windows, totals.alarms)
}
