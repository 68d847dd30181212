//! `efctl tail JOB [TABLE]`: follows the rows that a job writes, and shows an updating result as a table.
//!
//! It polls the coordinator, which asks the workers for rows only while a client does so. On a terminal, updating
//! results are redrawn in place. Everything else is printed as a log.

mod grid;
mod log;
mod screen;

use super::exit::Exit;
use super::session::CliSession;
use ef_client::show::human;
use ef_client::terminal;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::results::{JobResults, ResultsRequest, TableResult};
use log::{OutputLine, ResultLog, TailFormat};
use std::time::Duration;

/// Shorter than a heartbeat, so that the coordinator drops no sampled row before it is fetched.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long `--once` waits for an updating result.
const TABLE_POLLS_MAX: u32 = 60;
/// How long to wait for rows that may never come: those of a quiet table, or the last ones of an ended job.
const QUIET_POLLS_MAX: u32 = 12;

#[derive(clap::Args)]
pub struct TailArgs {
    /// Job id or name
    job: String,
    /// A table that the job writes or reads (default: all that it writes)
    table: Option<String>,
    /// Print once and exit
    #[arg(long)]
    once: bool,
    /// Show the changes (+I, -U, +U, -D) of an updating result instead of its current rows
    #[arg(long)]
    changes: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
    output: TailFormat,
}

pub async fn run(mut args: TailArgs, session: &mut CliSession) -> Result<(), Exit> {
    let results = fetch_results(&args, session).await?;
    // Stay with this job, even if a newer one takes its name.
    args.job.clone_from(&results.job);

    let mut output = TailOutput { log: ResultLog::new(args.output), is_redrawing: false };
    let results = if args.once { results } else { follow_until_end(results, &args, &mut output, session).await? };
    let results = wait_for_rows(results, &args, session).await?;
    output.show_results(&results, true, session)?;

    if results.has_ended {
        session.tell(format_args!("job {} is {}", human::line(&results.job), human::line(&results.state)));
    }
    match results.tables.iter().find(|table| is_pending(table)).map(|table| human::line(&table.table)) {
        Some(table) if !results.has_ended => Err(Exit::GoesOn(format!(
            "the job's tasks have not reported table `{table}`; `efctl why {}` may show the cause",
            human::line(&results.job)
        ))),
        _ => Ok(()),
    }
}

async fn fetch_results(args: &TailArgs, session: &CliSession) -> Result<JobResults, Error> {
    let request = ResultsRequest { job: args.job.clone(), table: args.table.clone().unwrap_or_default() };
    let mut results = session.client.get_results(request).await?;
    if args.changes {
        results.tables.iter_mut().for_each(|table| table.current = None);
    }
    Ok(results)
}

async fn follow_until_end(
    mut results: JobResults,
    args: &TailArgs,
    output: &mut TailOutput,
    session: &mut CliSession,
) -> Result<JobResults, Exit> {
    let can_redraw = session.terminal && args.output == TailFormat::Text;
    while !results.has_ended {
        output.is_redrawing = can_redraw && results.tables.iter().any(|table| table.current.is_some());
        output.show_results(&results, false, session)?;
        tokio::time::sleep(POLL_INTERVAL).await;

        // A call can take many seconds to fail, during which the shown rows must not look current.
        let mut response = tokio::time::timeout(POLL_INTERVAL * QUIET_POLLS_MAX, fetch_results(args, session)).await;
        if response.is_err() {
            mark_as_outdated(&mut results);
            output.show_results(&results, false, session)?;
            response = Ok(fetch_results(args, session).await);
        }

        match response {
            Ok(Ok(newer)) => results = newer,
            Ok(Err(error)) if !matches!(error.code, ErrorCode::Unavailable | ErrorCode::NotLeader) => {
                return Err(error.into());
            }
            _ => mark_as_outdated(&mut results),
        }
    }
    Ok(results)
}

fn mark_as_outdated(results: &mut JobResults) {
    results.state = "UNKNOWN".into();
    results.notice = "The coordinator is not responding; retrying.".into();
    for current in results.tables.iter_mut().filter_map(|table| table.current.as_mut()) {
        current.complete = false;
        current.pending = true;
        current.notice = "These rows may be outdated.".into();
    }
}

/// Workers report with their next heartbeat, which may also follow the end of the job.
async fn wait_for_rows(mut results: JobResults, args: &TailArgs, session: &CliSession) -> Result<JobResults, Error> {
    for poll in 0..TABLE_POLLS_MAX {
        let expects_table = results.tables.iter().any(is_pending);
        let expects_rows = results.tables.iter().any(|table| {
            let has_rows = table.recent.as_ref().is_some_and(|recent| !recent.rows.is_empty());
            table.current.is_none() && (!has_rows || results.has_ended)
        });

        let keeps_waiting =
            if poll < QUIET_POLLS_MAX { expects_table || expects_rows } else { expects_table && !results.has_ended };
        if !keeps_waiting {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        results = fetch_results(args, session).await?;
    }
    Ok(results)
}

fn is_pending(table: &TableResult) -> bool {
    table.current.as_ref().is_some_and(|current| current.pending)
}

struct TailOutput {
    log: ResultLog,
    is_redrawing: bool,
}

impl TailOutput {
    fn show_results(&mut self, results: &JobResults, is_last: bool, session: &mut CliSession) -> Result<(), Exit> {
        if self.is_redrawing {
            return session.print(&screen::draw_screen(results, terminal::size()));
        }

        for line in self.log.list_new_lines(results, is_last) {
            match line {
                OutputLine::Data(text) => session.line(text)?,
                OutputLine::Notice(text) => session.tell(human::line(&text)),
            }
        }
        Ok(())
    }
}
