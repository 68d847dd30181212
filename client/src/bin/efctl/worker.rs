//! `efctl cordon|uncordon|drain WORKER`: prepares a worker for removal, or returns it to service.

use super::exit::Exit;
use super::format::OutputArgs;
use super::session::CliSession;
use super::wait::{self, WaitArgs};
use ef_proto::status::JobStatus;
use ef_proto::wire::generated::control::*;
use std::ops::ControlFlow::{Break, Continue};

#[derive(clap::Args)]
pub struct CordonArgs {
    worker: String,
    /// Check whether the change is possible without making it
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(clap::Args)]
pub struct DrainArgs {
    worker: String,
    /// Show which jobs would move without moving them
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn cordon(args: CordonArgs, cordoned: bool, session: &mut CliSession) -> Result<(), Exit> {
    let CordonArgs { worker, dry_run, output } = args;
    session.format = output.format;

    let worker = session.client.cordon_worker(CordonWorkerRequest { worker, cordoned, dry_run }).await?;
    let verb = if cordoned { "cordoned" } else { "uncordoned" };
    session.report(&worker, format_args!("worker {} {verb}{}", worker.id, wait::dry(dry_run)))
}

pub async fn drain(args: DrainArgs, session: &mut CliSession) -> Result<(), Exit> {
    let DrainArgs { worker, dry_run, wait, output } = args;
    session.format = output.format;

    let response = session.client.drain_worker(DrainWorkerRequest { worker: worker.clone(), dry_run }).await?;
    session.print_result(&response)?;

    let id = response.worker.map_or(worker, |worker| worker.id);
    let moved = match response.jobs.len() {
        0 => "the worker has no tasks".to_string(),
        1 => format!("job {} moves", response.jobs[0]),
        _ => format!("jobs {} move", response.jobs.join(", ")),
    };
    session.line(format_args!("worker {id} draining: {moved}{}", wait::dry(dry_run)))?;
    if !wait.is_wanted() {
        return Ok(());
    }

    let client = session.client.clone();
    let done = client.until(wait.limit(), async |client| {
        let tasks = client.describe_worker(WorkerRequest { worker: id.clone() }).await?.tasks.len();
        Ok(if tasks == 0 { Break(tasks) } else { Continue(tasks) })
    });
    let pending_message =
        format!("worker {id} stays cordoned and continues to drain; `efctl uncordon {id}` undoes this");
    let waited = session.unless_interrupted(pending_message, done).await?;
    wait::reached(waited, wait, |tasks| format!("worker {id} still has {tasks} tasks"))?;

    // A job stays RUNNING for a moment after its tasks have left the worker, so ask for its placement too.
    let redeployed = client.until(wait.limit(), async |client| {
        for job in &response.jobs {
            let described = client.describe_job(JobRequest { job: job.clone() }).await?;
            let status = described.job.unwrap_or_default().status();
            let is_placed = described.operators.iter().flat_map(|op| &op.workers).all(|worker| !worker.is_empty());
            if !(status.has_ended() || status == JobStatus::Running && is_placed) {
                return Ok(Continue(job.clone()));
            }
        }
        Ok(Break(String::new()))
    });

    let waited =
        session.unless_interrupted(format!("worker {id} is drained, and its jobs are starting"), redeployed).await?;
    wait::reached(waited, wait, |job| format!("worker {id} is drained, but job {job} is not running again"))?;
    session.line(format_args!("worker {id} drained"))
}
