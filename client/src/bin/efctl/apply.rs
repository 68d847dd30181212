//! `efctl apply -f FILE|DIR`: makes the cluster's jobs equal to their specifications. The coordinator decides each step; this
//! command repeats the call until all jobs have settled.

pub mod specs;

use super::exit::Exit;
use super::format::OutputArgs;
use super::session::CliSession;
use super::wait::WaitArgs;
use ef_client::includes::locate_message;
use ef_client::show::human;
use ef_proto::wire::generated::control::{ApplyRequest, ApplyResponse, ApplyResult, JobSpec};
use specs::SpecFiles;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub const DONE: &str = "DONE";
pub const IN_PROGRESS: &str = "IN_PROGRESS";
pub const REFUSED: &str = "REFUSED";

const DEFAULT_OWNER: &str = "efctl";

/// How long `apply` waits unless --wait is given.
const DEFAULT_WAIT: Duration = Duration::from_secs(5 * 60);

#[derive(clap::Args)]
#[command(after_help = "Without --wait, the command waits for five minutes. --wait=false takes only the first step.")]
pub struct ApplyArgs {
    /// A StreamJob in YAML or JSON, a SQL file, or a directory of such files; may be given several times
    #[arg(short, long, value_name = "FILE|DIR", required = true)]
    file: Vec<PathBuf>,
    /// The name of this set of files. A job can be changed and pruned only by the set that has applied it
    #[arg(long, value_name = "NAME", default_value = DEFAULT_OWNER)]
    owner: String,
    /// Stop the set's jobs that are no longer in the files, each with a savepoint
    #[arg(long)]
    prune: bool,
    /// Do not continue from the state of the job with this id; may be given several times
    #[arg(long, value_name = "JOB")]
    ignore_state_of: Vec<String>,
    /// Show the next step for each job and the difference in its SQL, without changing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn run(args: ApplyArgs, session: &mut CliSession) -> Result<(), Exit> {
    session.format = args.output.format;

    let SpecFiles { mut jobs, invalid, skipped } = specs::read(&args.file).map_err(Exit::Usage)?;
    skipped.iter().for_each(|notice| session.tell(notice));
    jobs.iter_mut().for_each(|spec| spec.ignore_state_of.extend(args.ignore_state_of.iter().cloned()));

    if jobs.is_empty() && invalid.is_empty() && !args.prune {
        session.tell("warning: nothing is applied, because no .sql, .yaml, .yml or .json file there specifies a job");
    }

    // The name of a job may be in the SQL that cannot be planned.
    let prune = args.prune && invalid.is_empty();
    if args.prune && !prune {
        session.tell("nothing is pruned, because a file has errors");
    }
    let request = ApplyRequest { owner: args.owner.clone(), jobs, prune, dry_run: args.dry_run, ..Default::default() };
    if invalid.is_empty() {
        warn_of_pruning(&request, session).await?;
        return converge(request, &args, session).await;
    }

    if !request.jobs.is_empty()
        && let Err(exit) = converge(request, &args, session).await
    {
        invalid.iter().for_each(|error| session.tell(error));
        return Err(exit);
    }
    Err(Exit::Usage(invalid.join("\n")))
}

/// Warns before a pruning that is often a mistake: of all jobs, or of jobs that other repositories may have applied.
async fn warn_of_pruning(request: &ApplyRequest, session: &mut CliSession) -> Result<(), Exit> {
    let cause = match request {
        ApplyRequest { prune: true, jobs, .. } if jobs.is_empty() => "the files specify no job",
        ApplyRequest { prune: true, owner, .. } if owner == DEFAULT_OWNER => "all files without an --owner are one set",
        _ => return Ok(()),
    };

    let keep = request.jobs.iter().map(|spec| spec.name.clone()).collect();
    let trial = ApplyRequest { owner: request.owner.clone(), keep, prune: true, dry_run: true, ..Default::default() };
    let results = session.client.apply(trial).await?.results;
    let names: Vec<String> =
        results.iter().filter(|result| result.action == "PRUNE").map(|result| human::line(&result.name)).collect();
    if !names.is_empty() {
        session.tell(format_args!(
            "warning: {cause}, so --prune stops {}. Applying their files again resumes them",
            names.join(", ")
        ));
    }
    Ok(())
}

/// Applies the specifications. The result has the last step of each job, also if the command fails.
async fn converge(request: ApplyRequest, args: &ApplyArgs, session: &mut CliSession) -> Result<(), Exit> {
    let mut last_results = BTreeMap::new();
    let outcome = repeat_request(request, args, &mut last_results, session).await;
    outcome.and(session.print_result(&Vec::from_iter(last_results.values())))
}

/// Repeats the request until each job is as specified or refused.
async fn repeat_request(
    mut request: ApplyRequest,
    args: &ApplyArgs,
    last_results: &mut BTreeMap<String, ApplyResult>,
    session: &mut CliSession,
) -> Result<(), Exit> {
    let started = Instant::now();
    let limit = if args.wait.is_given() { args.wait.limit().unwrap_or(Duration::MAX) } else { DEFAULT_WAIT };
    let mut refused = Vec::new();
    // The last line that was printed for each job.
    let mut printed: BTreeMap<String, String> = BTreeMap::new();

    loop {
        let ApplyResponse { mut results, sequence } = session.client.apply(request.clone()).await?;
        request.sequence = sequence;
        results.retain(|result| !refused.contains(&result.name));
        results.iter_mut().for_each(|result| locate_result(result, &request.jobs));
        for result in &results {
            record_result(result, last_results);
            let before = printed.get(&result.name);
            let line = describe(result, before.is_none_or(|line| line.starts_with("unchanged")), args.dry_run);
            let is_waiting = result.action == "NONE" && result.outcome == IN_PROGRESS;
            if before.is_none_or(|before| !is_waiting && *before != line) {
                session.line(format_args!("job {}: {line}", human::line(&result.name)))?;
                result.notices.iter().for_each(|notice| session.tell(format_args!("  {notice}")));
                let spec = request.jobs.iter().find(|spec| spec.name == result.name);
                session.print(&spec.map(|spec| difference(result, spec)).unwrap_or_default())?;
                printed.insert(result.name.clone(), line);
            }
        }

        refused.extend(results.iter().filter(|result| result.outcome == REFUSED).map(|result| result.name.clone()));
        request.jobs.retain(|spec| !refused.contains(&spec.name));
        request.keep.clone_from(&refused);
        match results.iter().find(|result| result.outcome == IN_PROGRESS).filter(|_| !args.dry_run) {
            Some(_) if started.elapsed() < limit => sleep(session.refresh / 4).await,
            _ if !refused.is_empty() => return Err(Exit::Failed(format!("not applied: {}", refused.join(", ")))),
            Some(result) if !limit.is_zero() => {
                let name = &result.name;
                let message = &result.message;
                return Err(Exit::GoesOn(format!(
                    "job {name} is not as specified yet: {message}; apply again to continue"
                )));
            }
            _ => return Ok(()),
        }
    }
}

/// Keeps the last action that was taken, so that a script can distinguish a changed job from an unchanged one.
fn record_result(result: &ApplyResult, last_results: &mut BTreeMap<String, ApplyResult>) {
    let earlier = last_results.remove(&result.name).filter(|_| result.action == "NONE");
    let action = earlier.map_or_else(|| result.action.clone(), |earlier| earlier.action);
    last_results.insert(result.name.clone(), ApplyResult { action, ..result.clone() });
}

/// Makes the coordinator's messages name the lines of the job's files.
fn locate_result(result: &mut ApplyResult, specs: &[JobSpec]) {
    let Some(spec) = specs.iter().find(|spec| spec.name == result.name) else { return };

    for message in result.notices.iter_mut().chain([&mut result.message]) {
        *message = locate_message(&spec.sql, message);
    }
}

fn describe(result: &ApplyResult, is_unchanged: bool, dry_run: bool) -> String {
    let message = human::line(&result.message);
    let (action, doing) = match (result.action.as_str(), result.outcome.as_str()) {
        (_, REFUSED) => return format!("refused: {}", result.message),
        ("NONE", DONE) => {
            let state = if is_unchanged { "unchanged" } else { "done" };
            return if message.is_empty() { state.into() } else { format!("{state}; {message}") };
        }
        ("NONE", _) => return format!("waiting; {message}"),
        ("PRUNE", DONE) if !dry_run => return "pruned".into(),
        ("CREATE", _) => ("create", "creating"),
        ("REPLACE", _) => ("replace its SQL", "replacing its SQL"),
        ("RESCALE", _) => ("rescale", "rescaling"),
        ("SUSPEND", _) => ("suspend", "suspending"),
        ("RESUME", _) => ("resume", "resuming"),
        ("PRUNE", _) => ("prune", "pruning"),
        _ => ("adopt", "adopting"),
    };
    if dry_run { format!("would {action} (dry run)") } else { doing.into() }
}

/// The difference between a job and its specification. It omits the values of variables, which may be credentials.
fn difference(result: &ApplyResult, spec: &JobSpec) -> String {
    let diff = |current: &String| {
        similar::TextDiff::from_lines(current, &spec.sql).unified_diff().header("cluster", "file").to_string()
    };
    let variables = result.changed_vars.iter().map(|name| format!("~ variable {}\n", human::line(name)));
    result.current_sql.iter().map(diff).chain(variables).collect()
}
