//! `efctl submit FILE`: plans the file locally first, so that errors have a line and column and model files can be
//! inspected. The coordinator then plans it again and runs it.

use super::consent::{self, ConsentArgs};
use super::exit::Exit;
use super::format::OutputArgs;
use super::job::{JobArgs, SqlFile};
use super::location::absolute;
use super::replace;
use super::session::CliSession;
use super::wait::{self, WaitArgs};
use ef_client::includes::{locate_error, locate_message};
use ef_client::show::{human, views};
use ef_proto::state_loss::{StateLoss, left};
use ef_proto::status::{JobStatus, SavepointStatus};
use ef_proto::wire::generated::control::{ListSavepointsRequest, SubmitRequest, SubmitResponse};
use std::collections::BTreeMap;

#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("state").args(["from_savepoint", "replace"])))]
pub struct SubmitArgs {
    #[command(flatten)]
    job: JobArgs,
    /// The job's name (default: SET 'pipeline.name', or the file's name)
    #[arg(long, conflicts_with = "replace")]
    name: Option<String>,
    /// Replace the SQL of this job (id or name): it resumes with its state, and rolls back if the new revision does not start
    #[arg(long, value_name = "JOB")]
    replace: Option<String>,
    /// Start with the state of this savepoint, or of a checkpoint by its path. `latest` is the newest savepoint of
    /// a job with the same name
    #[arg(long, value_name = "ID|PATH")]
    from_savepoint: Option<String>,
    /// Fail unless the job that is replaced runs this revision
    #[arg(long, value_name = "N", requires = "replace", value_parser = clap::value_parser!(u32).range(1..))]
    if_revision: Option<u32>,
    #[command(flatten)]
    consent: ConsentArgs,
    /// Accept any loss of operator state, but no loss of rows that wait at sites
    #[arg(long, requires = "state")]
    allow_non_restored_state: bool,
    /// Start from scratch, even if an ended job has written the same rows
    #[arg(long, conflicts_with = "state")]
    fresh: bool,
    /// Show the plan, which state would be restored and which would be lost, without running the job
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Do not ask for confirmation on a terminal before state is lost
    #[arg(short, long)]
    yes: bool,
    /// Wait until the new job is in this state. --wait alone waits until it has finished, which a streaming job never does
    #[arg(long, value_name = "STATE", value_enum, ignore_case = true, conflicts_with_all = ["replace", "dry_run"])]
    until: Option<AwaitedState>,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum AwaitedState {
    Running,
    Finished,
}

pub async fn run(args: SubmitArgs, session: &mut CliSession) -> Result<(), Exit> {
    session.format = args.output.format;

    let SqlFile { sql, name } = args.job.read().map_err(Exit::Usage)?;
    let replaced = match &args.replace {
        Some(job) => Some(replace::find(job, session).await?),
        None => None,
    };
    let given = args.name.clone().or_else(|| Some(replaced.as_ref()?.name.clone()));
    let PreparedSubmission { sql, name, models, printed_notices, shape } = plan(sql, name, given, &args.job)?;
    if args.name.as_deref() == Some("") {
        session.tell("warning: --name is empty, so the job gets a default name");
    }
    warn_of_unused_variables(&sql, &args.job.vars(), session);
    let from_savepoint = resolve_savepoint(args.from_savepoint.as_deref(), &name, session).await?;

    let mut request = SubmitRequest {
        sql,
        name,
        vars: args.job.vars(),
        parallelism: args.job.parallelism,
        from_savepoint,
        allow_non_restored_state: args.allow_non_restored_state,
        dry_run: args.dry_run,
        models,
        accept_losses: args.consent.codes.clone(),
        fresh: args.fresh,
        expected_revision: args.if_revision.or(replaced.as_ref().map(|job| job.revision)).unwrap_or_default(),
        // Identify the job to replace by its id, because its name may belong to another job by now.
        replace: replaced.map(|job| job.id).unwrap_or_default(),
        part: None,
        resume: String::new(),
    };

    let replaces = !request.replace.is_empty();
    let restores_state = replaces || !request.from_savepoint.is_empty();
    let asks = restores_state && !args.dry_run && !args.yes && session.person.is_some();
    if asks {
        let planned = submit(SubmitRequest { dry_run: true, ..request.clone() }, session).await?;
        list_consequences(&planned).iter().for_each(|line| session.tell(line));

        let loses_state = !planned.losses.is_empty() || !state_loss_of(&planned).lost.is_empty();
        if loses_state && !session.agrees("Continue?") {
            return Err(Exit::Failed("nothing has changed".into()));
        }
        // The answer covers what was shown, and nothing else.
        if !planned.losses.is_empty() {
            request.accept_losses = consent::list_codes(&planned.losses);
            request.allow_non_restored_state = false;
        }
    }

    let response = submit(request, session).await?;
    response.notices.iter().filter(|notice| !printed_notices.contains(notice)).for_each(ef_client::output::tell);
    if !replaces && args.job.parallelism.is_none() {
        warn_of_lower_parallelism(&response, session);
    }
    if shape.has_bare_select {
        let job = if args.dry_run { "JOB" } else { &response.job };
        session.tell(format_args!(
            "warning: a SELECT without INSERT INTO prints its rows on the worker, and stores none. `efctl tail {job}` \
             shows them while the job runs; `efctl run` prints them here"
        ));
    }

    session.print_result(&response)?;
    if args.dry_run && !response.unchanged {
        session.print(&dry_run(&response, args.from_savepoint.as_deref()))?;
        return consent::check_dry_run_accepted(&response.losses, Exit::Usage);
    }
    if !asks {
        list_consequences(&response).iter().for_each(|line| session.tell(line));
    }
    if replaces {
        let wait = Some(args.wait.or_unlimited()).filter(|wait| wait.is_wanted() && !args.dry_run);
        return replace::outcome(&response, wait, session).await;
    }

    session.line(format_args!("job {} ({}) submitted", response.job, response.name))?;
    let wait = if args.until.is_some() { args.wait.or_unlimited() } else { args.wait };
    if !wait.is_wanted() {
        return Ok(());
    }
    if args.until == Some(AwaitedState::Running) {
        return wait::await_running(&response.job, wait, session).await;
    }

    if args.until.is_none() && shape.is_unbounded {
        session.tell(
            "warning: --wait waits for the job's end, but its input is unbounded. Ctrl-C leaves the job running; \
             `--until running` waits only for its start",
        );
    }
    await_end(&response.job, wait, session).await
}

/// Returns the id or the absolute path of the savepoint to start from, or an empty string for none.
async fn resolve_savepoint(given: Option<&str>, job_name: &str, session: &mut CliSession) -> Result<String, Exit> {
    if given == Some("") {
        session.tell("warning: --from-savepoint is empty, so it is ignored");
    }
    if given != Some("latest") {
        return Ok(given.map(absolute).unwrap_or_default());
    }

    let savepoints = session.client.list_savepoints(ListSavepointsRequest::default()).await?.savepoints;
    // A savepoint in progress counts, so that a submission right after `stop --savepoint` does not take an older one.
    let latest = savepoints
        .into_iter()
        .filter(|savepoint| savepoint.job_name == job_name)
        .filter(|savepoint| matches!(savepoint.status(), SavepointStatus::Completed | SavepointStatus::InProgress))
        .max_by_key(|savepoint| savepoint.created_at_ms);
    let Some(latest) = latest else {
        return Err(Exit::NotFound(format!(
            "no job named `{job_name}` has a savepoint; give that job's --name, or an id from `efctl get savepoints`"
        )));
    };

    let age = human::since(session.now_ms(), latest.created_at_ms);
    session.tell(format_args!("the latest savepoint is {} of job {}, taken {age} ago", latest.id, latest.job));
    if latest.status() == SavepointStatus::InProgress {
        session.tell("waiting until it is complete");
        session.client.wait_savepoint(&latest.id, None).await?;
    }
    Ok(latest.id)
}

fn warn_of_unused_variables(sql: &str, variables: &BTreeMap<String, String>, session: &mut CliSession) {
    for name in variables.keys().filter(|name| !sql.contains(&format!("${{{name}}}"))) {
        let remedy = if name.contains('.') { "; set an option in the file, with SET 'key' = 'value'" } else { "" };
        let name = human::line(name);
        session.tell(format_args!("warning: -D {name} has no effect, because the SQL has no ${{{name}}}{remedy}"));
    }
}

/// A savepoint does not set the parallelism of the job that starts from it.
fn warn_of_lower_parallelism(response: &SubmitResponse, session: &mut CliSession) {
    let restored = response.mapping.iter().filter(|operator| operator.new_parallelism > 0);
    let old = restored.clone().map(|operator| operator.old_parallelism).max().unwrap_or(0);
    let new = restored.map(|operator| operator.new_parallelism).max().unwrap_or(0);

    if new < old {
        let job = if response.job.is_empty() { "JOB" } else { &response.job };
        session.tell(format_args!(
            "warning: the parallelism falls from {old} in the savepoint to {new}; `efctl rescale {job} -p {old}` \
             restores it"
        ));
    }
}

async fn await_end(id: &str, wait: WaitArgs, session: &mut CliSession) -> Result<(), Exit> {
    // The job was just submitted, so show all of its events, from the first one.
    let events = session.client.watch_events(id, true);
    let job = wait::job_end(session, id, wait, events).await?;
    match job.status() {
        JobStatus::Finished => session.line(format_args!("job {} finished", wait::named(&job))),
        _ => Err(wait::not_as_wanted(&job)),
    }
}

/// Submits the job, and explains a long wait for the copy of its savepoint.
pub async fn submit(request: SubmitRequest, session: &mut CliSession) -> Result<SubmitResponse, Exit> {
    let client = session.client.clone();
    let has_state = !request.from_savepoint.is_empty() || !request.resume.is_empty();
    let copies = has_state && !request.dry_run;
    let mut submitted = std::pin::pin!(async {
        let sql = request.sql.clone();
        let mut response = client.submit(request).await.map_err(|error| locate_error(&sql, &error))?;
        response.notices.iter_mut().for_each(|notice| *notice = locate_message(&sql, notice));
        Ok::<_, Exit>(response)
    });

    if let Ok(response) = tokio::time::timeout(std::time::Duration::from_secs(5), &mut submitted).await {
        return response;
    }
    if copies {
        session.tell("copying the savepoint to the job's checkpoints; the job starts afterwards, even if this command is interrupted");
    }
    submitted.await
}

/// A job's SQL and files, ready to be sent to a coordinator.
pub struct PreparedSubmission {
    pub sql: String,
    pub name: String,
    /// The files sent with the job: a `plan.v1.Model` by model path, a protobuf descriptor by
    /// `planner::descriptor_key`, and a WebAssembly module by `planner::module_key`.
    pub models: BTreeMap<String, Vec<u8>>,
    /// The planner's warnings that have already been printed.
    printed_notices: Vec<String>,
    shape: JobShape,
}

/// The properties of a plan that `efctl submit` warns about.
#[derive(Default)]
struct JobShape {
    has_bare_select: bool,
    is_unbounded: bool,
}

#[cfg(feature = "small")]
fn inspect_plan(plan: &ef_proto::plan::Plan) -> JobShape {
    use ef_proto::connector::SinkConnector;
    use ef_proto::plan::OperatorKind;

    let mut shape = JobShape::default();
    for operator in &plan.operators {
        if let OperatorKind::Sink(sink) = &operator.kind {
            shape.has_bare_select |= sink.connector == SinkConnector::Stdout;
            shape.is_unbounded |= !plan.is_bounded(operator.id);
        }
    }
    shape
}

#[cfg(feature = "small")]
pub fn plan(sql: String, file: String, named: Option<String>, job: &JobArgs) -> Result<PreparedSubmission, Exit> {
    let prepared = prepare(sql, file, named, &job.vars(), job.parallelism)
        .map_err(|error| Exit::Usage(job.explain_refusal(error)))?;
    prepared.printed_notices.iter().for_each(ef_client::output::tell);
    Ok(prepared)
}

/// Plans a job's SQL, and reads the files that it refers to. `file` names the job unless `named` or the SQL does.
#[cfg(feature = "small")]
pub fn prepare(
    mut sql: String,
    file: String,
    named: Option<String>,
    vars: &BTreeMap<String, String>,
    parallelism: Option<u32>,
) -> Result<PreparedSubmission, String> {
    let is_named = named.is_some();
    let given = named.unwrap_or(file);
    let (plan, files) = ef_client::embedded::plan_with_models(&sql, vars, &given, parallelism)?;
    let shape = inspect_plan(&plan);
    let mut name = plan.name;
    if is_named && name != given {
        // Apply `--name` by appending a SET statement: the last SET of 'pipeline.name' wins, and appending does not
        // shift the line numbers in SQL errors.
        sql.push_str(&format!("\n;\nSET 'pipeline.name' = '{}';\n", given.replace('\'', "''")));
        name = given;
    }
    let models = files.for_submission()?;
    Ok(PreparedSubmission { sql, name, models, printed_notices: files.notices, shape })
}

/// Prepares a submission in an `efctl` built without the planner: leaves all SQL checks to the coordinator, and cannot
/// submit model files.
#[cfg(not(feature = "small"))]
fn plan(sql: String, file: String, named: Option<String>, _: &JobArgs) -> Result<PreparedSubmission, Exit> {
    Ok(PreparedSubmission {
        sql,
        name: named.unwrap_or(file),
        models: BTreeMap::new(),
        printed_notices: Vec::new(),
        shape: JobShape::default(),
    })
}

/// The state that the job's new revision drops or changes, in this cluster and at its child sites.
fn state_loss_of(response: &SubmitResponse) -> StateLoss {
    left(&[&response.mapping[..], &response.at_sites].concat())
}

/// The losses of a submission, and how much state they affect.
fn list_consequences(response: &SubmitResponse) -> Vec<String> {
    let StateLoss { lost, changed } = state_loss_of(response);
    response.losses.iter().map(|loss| human::line(&loss.text)).chain(lost).chain(changed).collect()
}

fn dry_run(response: &SubmitResponse, savepoint: Option<&str>) -> String {
    let mut text = format!("{}\n", response.plan.trim_end());
    let replaced = format!("job {}", response.job);
    let replaces = response.revision > 0;
    if let Some(from) = savepoint.or(replaces.then_some(replaced.as_str())) {
        text.push_str(&format!("\nState of {from}:\n{}", views::mapping(&response.mapping)));
        let count = |is: fn(&&ef_proto::wire::generated::control::StateMapping) -> bool| {
            response.mapping.iter().filter(is).count()
        };
        let left = count(|operator| !operator.starts_empty && operator.new_parallelism == 0);
        let empty = count(|operator| operator.starts_empty);
        let restored = response.mapping.len() - left - empty;
        text.push_str(&format!("{restored} restored, {left} left behind, {empty} start empty\n"));
    }
    list_consequences(response).iter().for_each(|line| text.push_str(&format!("{line}\n")));

    let name = &response.name;
    text + &if replaces {
        format!("{replaced} ({name}) not replaced (dry run)\n")
    } else {
        format!("job {name} not submitted (dry run)\n")
    }
}
