//! `efctl resume JOB`: starts an ended job again from its savepoint or last checkpoint, with its SQL, variables and parallelism.

use super::consent::{self, ConsentArgs};
use super::exit::Exit;
use super::format::OutputArgs;
use super::session::CliSession;
use super::submit;
use super::wait::{self, WaitArgs};
use ef_client::show::human;
use ef_proto::wire::generated::control::SubmitRequest;

#[derive(clap::Args)]
pub struct ResumeArgs {
    /// Job id or name
    job: String,
    /// The new parallelism (default: the job's last one)
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    parallelism: Option<u32>,
    /// Check whether the job can be resumed without resuming it
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn run(args: ResumeArgs, session: &mut CliSession) -> Result<(), Exit> {
    let ResumeArgs { job, parallelism, dry_run, consent, wait, output } = args;
    session.format = output.format;

    if job.is_empty() {
        return Err(Exit::Usage("the job's id or name is empty".into()));
    }

    let accept_losses = consent.codes;
    let request = SubmitRequest { resume: job, parallelism, dry_run, accept_losses, ..SubmitRequest::default() };
    let response = submit::submit(request, session).await?;
    response.notices.iter().for_each(|notice| session.tell(notice));
    session.print_result(&response)?;

    let name = human::line(&response.name);
    if dry_run {
        consent::check_dry_run_accepted(&response.losses, Exit::Usage)?;
        return session.line(format_args!("job {name} not resumed (dry run)"));
    }
    session.line(format_args!("job {} ({name}) resumed", response.job))?;
    if wait.is_wanted() { wait::await_running(&response.job, wait, session).await } else { Ok(()) }
}
