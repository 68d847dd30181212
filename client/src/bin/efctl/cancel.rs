//! `efctl cancel JOB`: ends all tasks immediately. Output covered by the last checkpoint stays published; later rows
//! are lost unless the job is resubmitted from that checkpoint. Deleting rows that sites have not sent needs consent.

use super::consent::{self, ConsentArgs};
use super::exit::Exit;
use super::format::OutputArgs;
use super::namesakes::warn_of_namesakes;
use super::session::CliSession;
use super::wait::{self, WaitArgs};
use ef_client::show::human;
use ef_proto::status::JobStatus;
use ef_proto::wire::generated::control::{CancelJobRequest, CancelJobResponse};

#[derive(clap::Args)]
pub struct CancelArgs {
    /// Job id or name
    job: String,
    /// Check whether the job can be cancelled without cancelling it
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    #[command(flatten)]
    consent: ConsentArgs,
    /// Cancel even if sites are offline or have unsent rows; all those rows are lost
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn run(args: CancelArgs, session: &mut CliSession) -> Result<(), Exit> {
    let CancelArgs { job: named, dry_run, consent, force, wait, output } = args;
    session.format = output.format;

    let events = if wait.is_wanted() { Some(wait::future_events(session, &named).await?) } else { None };
    let request = CancelJobRequest { job: named.clone(), dry_run, accept_losses: consent.codes, force };
    let response = session.client.cancel_job(request).await?;
    let CancelJobResponse { job, lost, losses } = &response;
    consent::check_dry_run_accepted(losses, Exit::Failed)?;
    warn_of_namesakes(&named, job, session).await;
    if !lost.is_empty() {
        session.tell(human::line(lost));
    }

    session.report(&response, format_args!("job {job} cancelling{}", wait::dry(dry_run)))?;
    let Some(events) = events else { return Ok(()) };
    let ended = wait::job_end(session, job, wait, events).await?;
    match ended.status() {
        JobStatus::Cancelled => session.line(format_args!("job {} cancelled", wait::named(&ended))),
        // The job finished before the cancellation took effect.
        JobStatus::Finished => {
            session.line(format_args!("job {} had finished already, so nothing was cancelled", wait::named(&ended)))
        }
        _ => Err(wait::not_as_wanted(&ended)),
    }
}
