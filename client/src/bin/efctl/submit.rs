//! `efctl submit FILE`: plans the file locally first, so that errors have a line and column and model files can be
//! inspected. The coordinator then plans it again and runs it.

use super::describe::{DescribeFormat, shown};
use super::exit::Exit;
use super::job::{JobArgs, SqlFile};
use super::replace;
use super::session::CliSession;
use super::wait::{self, WaitArgs};
use ef_client::show::views;
use ef_proto::state_loss::{StateLoss, left};
use ef_proto::status::JobStatus;
use ef_proto::wire::generated::control::{SubmitRequest, SubmitResponse};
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
    /// Do not wait until the new revision has completed its first checkpoint
    #[arg(long, requires = "replace", conflicts_with_all = ["wait", "dry_run"])]
    detach: bool,
    /// Start with the state of this savepoint, or of a checkpoint by its path
    #[arg(long, value_name = "ID|PATH")]
    from_savepoint: Option<String>,
    /// Discard state that no operator of the new job can restore
    #[arg(long, requires = "state")]
    allow_non_restored_state: bool,
    /// Show the plan, which state would be restored and which would be lost, without running the job
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Output format of a dry run
    #[arg(short, long, value_enum, default_value = "text", requires = "dry_run")]
    output: DescribeFormat,
    /// Do not ask for confirmation on a terminal before state is lost
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(args: SubmitArgs, session: &mut CliSession) -> Result<(), Exit> {
    let SqlFile { sql, name } = args.job.read().map_err(Exit::Usage)?;
    let replaced = match &args.replace {
        Some(job) => Some(replace::find(job, session).await?),
        None => None,
    };
    let given = args.name.clone().or_else(|| Some(replaced.as_ref()?.name.clone()));
    let PreparedSubmission { sql, name, models, printed_notices } = plan(sql, name, given, &args.job)?;

    let request = SubmitRequest {
        sql,
        name,
        vars: args.job.vars(),
        parallelism: args.job.parallelism,
        from_savepoint: args.from_savepoint.as_deref().map_or_else(String::new, absolute),
        allow_non_restored_state: args.allow_non_restored_state,
        dry_run: args.dry_run,
        models,
        // Identify the job to replace by its id, because its name may belong to another job by now.
        replace: replaced.map(|job| job.id).unwrap_or_default(),
        part: None,
        resume: String::new(),
    };

    let replaces = !request.replace.is_empty();
    let restores_state = replaces || !request.from_savepoint.is_empty();
    let asks = restores_state && !args.dry_run && !args.yes && session.person.is_some();
    if asks {
        let planned = session.client.submit(SubmitRequest { dry_run: true, ..request.clone() }).await?;
        let StateLoss { lost, changed } = state_loss_of(&planned);
        lost.iter().chain(&changed).for_each(|line| session.tell(line));
        if !lost.is_empty() && !session.agrees("Continue?") {
            return Err(Exit::Failed("nothing has changed".into()));
        }
    }

    let response = submit(request, session).await?;
    response.notices.iter().filter(|notice| !printed_notices.contains(notice)).for_each(ef_client::output::tell);
    if args.dry_run && !response.unchanged {
        return session.print(&shown(&response, args.output, |found| dry_run(found, args.from_savepoint.as_deref())));
    }
    if !asks {
        let StateLoss { lost, changed } = state_loss_of(&response);
        lost.iter().chain(&changed).for_each(|line| session.tell(line));
    }
    if replaces {
        let wait = Some(args.wait).filter(|_| !args.detach && !args.dry_run);
        return replace::outcome(&response, wait, session).await;
    }

    session.line(format_args!("job {} ({}) submitted", response.job, response.name))?;
    if !args.wait.is_wanted() {
        return Ok(());
    }

    // The job was just submitted, so show all of its events, from the first one.
    let events = session.client.watch_events(&response.job, true);
    let job = wait::job_end(session, &response.job, args.wait, events).await?;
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
    let mut submitted = std::pin::pin!(client.submit(request));
    if let Ok(response) = tokio::time::timeout(std::time::Duration::from_secs(5), &mut submitted).await {
        return Ok(response?);
    }
    if copies {
        session.tell("copying the savepoint to the job's checkpoints; the job starts afterwards, even if this command is interrupted");
    }
    Ok(submitted.await?)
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
}

#[cfg(feature = "small")]
pub fn plan(sql: String, file: String, named: Option<String>, job: &JobArgs) -> Result<PreparedSubmission, Exit> {
    let prepared = prepare(sql, file, named, &job.vars(), job.parallelism).map_err(Exit::Usage)?;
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
    let mut name = plan.name;
    if is_named && name != given {
        // Apply `--name` by appending a SET statement: the last SET of 'pipeline.name' wins, and appending does not
        // shift the line numbers in SQL errors.
        sql.push_str(&format!("\n;\nSET 'pipeline.name' = '{}';\n", given.replace('\'', "''")));
        name = given;
    }
    let models = files.for_submission()?;
    Ok(PreparedSubmission { sql, name, models, printed_notices: files.notices })
}

/// Prepares a submission in an `efctl` built without the planner: leaves all SQL checks to the coordinator, and cannot
/// submit model files.
#[cfg(not(feature = "small"))]
fn plan(sql: String, file: String, named: Option<String>, _: &JobArgs) -> Result<PreparedSubmission, Exit> {
    Ok(PreparedSubmission { sql, name: named.unwrap_or(file), models: BTreeMap::new(), printed_notices: Vec::new() })
}

/// Makes a savepoint's path absolute, because the coordinator has another working directory. A savepoint id (which has
/// no slash) or a URL is returned unchanged.
pub fn absolute(place: &str) -> String {
    if !place.contains('/') || place.contains("://") {
        return place.to_string();
    }
    std::path::absolute(place).map_or_else(|_| place.to_string(), |path| path.display().to_string())
}

/// Makes a directory path absolute, because the coordinator has another working directory. A URL is returned unchanged.
pub fn absolute_directory(place: &str) -> String {
    match place {
        "" => String::new(),
        place if place.contains('/') => absolute(place),
        place => absolute(&format!("./{place}")),
    }
}

/// The state that the job's new revision drops or changes, in this cluster and at its child sites.
fn state_loss_of(response: &SubmitResponse) -> StateLoss {
    left(&[&response.mapping[..], &response.at_sites].concat())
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
        let StateLoss { lost, changed } = state_loss_of(response);
        lost.iter().chain(&changed).for_each(|line| text.push_str(&format!("{line}\n")));
    }

    let name = &response.name;
    text + &if replaces {
        format!("{replaced} ({name}) not replaced (dry run)\n")
    } else {
        format!("job {name} not submitted (dry run)\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_paths_are_made_absolute_for_the_coordinator() {
        let here = std::env::current_dir().expect("a directory");
        let below = |path: &str| here.join(path).display().to_string();
        let cases = [
            ("sp-1", "sp-1".to_string(), below("sp-1")),
            ("./sp-1", below("sp-1"), below("sp-1")),
            ("a/b", below("a/b"), below("a/b")),
            ("/a/b", "/a/b".into(), "/a/b".into()),
            ("s3://bucket/a", "s3://bucket/a".into(), "s3://bucket/a".into()),
            ("", String::new(), String::new()),
        ];
        for (given, either, directory) in cases {
            assert_eq!((absolute(given), absolute_directory(given)), (either, directory), "{given}");
        }
    }
}
