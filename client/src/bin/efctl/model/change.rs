//! `efctl model promote|rollout|rollback`, and waiting for these changes to take effect.

use crate::exit::Exit;
use crate::format::{DescribeFormat, format_output};
use crate::session::CliSession;
use crate::wait::{self, WaitArgs};
use ef_client::remote::{Client, Models};
use ef_client::show::{human, models};
use ef_proto::error::Error;
use ef_proto::model::CHAMPION;
use ef_proto::status::ModelUseStatus;
use ef_proto::wire::generated::control::{ChangeModelRequest, ModelChange, ModelDescription, ModelRequest, ModelUse};
use ef_registry::changes::champion;
use std::ops::ControlFlow::{Break, Continue};

#[derive(clap::Args)]
pub struct ModelChangeArgs {
    model: String,
    /// Reason to record in the model's history
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Show what would change without changing it
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    #[command(flatten)]
    wait: WaitArgs,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "text")]
    output: DescribeFormat,
}

#[derive(clap::Args)]
pub struct PromoteArgs {
    #[command(flatten)]
    common: ModelChangeArgs,
    /// Version number or alias
    version: String,
    /// The alias to point at the version
    #[arg(long, default_value = CHAMPION)]
    alias: String,
}

#[derive(clap::Args)]
pub struct RollbackArgs {
    #[command(flatten)]
    common: ModelChangeArgs,
    /// The candidate or champion to withdraw; the command fails if that has changed. Required directly after another rollback
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
}

#[derive(clap::Args)]
pub struct RolloutArgs {
    #[command(flatten)]
    common: ModelChangeArgs,
    /// Version number or alias
    version: String,
    /// canary (default) ends automatically; ab and shadow last until you promote or roll back
    #[arg(long, value_parser = ["canary", "ab", "shadow"])]
    mode: Option<String>,
    /// Share of the keys that the candidate gets in each step (default: shadow,10%,50%,100%; with ab, 50%)
    #[arg(long, value_name = "SHARES")]
    steps: Option<String>,
    /// Waves of sites, each a selector or a percentage, such as 'plant=a;50%'
    #[arg(long, value_name = "WAVES")]
    sites: Option<String>,
    /// Minimum duration of a step (default: 30min)
    #[arg(long, value_name = "TIME")]
    every: Option<String>,
    /// Minimum number of rows scored by the candidate, per guard and step (default: 1000)
    #[arg(long, value_name = "N")]
    min_rows: Option<String>,
    /// The guards that decide on the rollout (default: errors, and the guards of 'model-guard' tables)
    #[arg(long, value_name = "NAMES")]
    guard: Option<String>,
    /// The increase in a guard's rate that counts as harmful (default: 2%)
    #[arg(long, value_name = "SHARE")]
    harm: Option<String>,
}

pub async fn promote(args: PromoteArgs, registry: &Models, session: &mut CliSession) -> Result<(), Exit> {
    let PromoteArgs { common, version, alias } = args;
    let version = registry.version(&common.model, &version).await?.number;
    let request = ChangeModelRequest { action: "promote".into(), version, alias: alias.clone(), ..Default::default() };
    change(&common, request, registry, session).await?;
    switched(&common, &alias, registry, session).await
}

pub async fn roll_back(args: RollbackArgs, registry: &Models, session: &mut CliSession) -> Result<(), Exit> {
    let RollbackArgs { common, version } = args;
    let request = ChangeModelRequest { action: "rollback".into(), version: version.unwrap_or(0), ..Default::default() };
    change(&common, request, registry, session).await?;
    switched(&common, CHAMPION, registry, session).await
}

pub async fn roll_out(args: RolloutArgs, registry: &Models, session: &mut CliSession) -> Result<(), Exit> {
    let RolloutArgs { common, version, mode, steps, sites, every, min_rows, guard, harm } = args;
    let given = ef_registry::rollout::OPTIONS.into_iter().zip([mode, steps, sites, every, min_rows, guard, harm]);
    let options = given.filter_map(|(name, value)| Some((name.to_string(), value?))).collect();
    let version = registry.version(&common.model, &version).await?.number;
    let request = ChangeModelRequest { action: "rollout".into(), version, options, ..Default::default() };
    let started = change(&common, request, registry, session).await?.number;
    let has_ended = |model: &ModelDescription| models::state(model).rollout.is_none_or(|rollout| rollout.id != started);
    let pending_message = |model: &ModelDescription| format!("the rollout waits for {}", human::line(&model.waits));
    let Some(model) = until(&common, registry, session, has_ended, pending_message).await? else { return Ok(()) };

    let newest = model.change.as_ref().map_or(started, |last| last.number);
    let changes =
        read_changes_after(started, newest, async |count| registry.history(&common.model, count).await).await?;
    let is_its = |change: &ModelChange| change.state.as_ref().is_some_and(|state| state.rollout.is_some());
    changes.iter().take_while(|change| is_its(change)).for_each(|step| session.tell(human::line(&step.message)));

    let end = changes.into_iter().find(|change| !is_its(change)).unwrap_or_default();
    if end.state.as_ref().and_then(champion) == Some(version) {
        session.print(&format_output(&end, common.output, |end| format!("{}\n", human::line(&end.message))))
    } else {
        Err(Exit::Failed(human::line(&end.message)))
    }
}

/// Reads a model's history after the entry `start`. The registry returns only its last entries, and a learner may have added
/// more since the entry `newest` was seen.
async fn read_changes_after(
    start: u32,
    newest: u32,
    read_last_changes: impl AsyncFn(u32) -> Result<Vec<ModelChange>, Error>,
) -> Result<Vec<ModelChange>, Error> {
    let mut count = newest.saturating_sub(start);
    loop {
        let mut changes = read_last_changes(count).await?;
        let needed = changes.last().map_or(0, |last| last.number.saturating_sub(start));
        if needed <= count {
            changes.retain(|change| change.number > start);
            return Ok(changes);
        }

        count = needed.saturating_mul(2);
    }
}

async fn change(
    args: &ModelChangeArgs,
    request: ChangeModelRequest,
    registry: &Models,
    session: &mut CliSession,
) -> Result<ModelChange, Exit> {
    let ModelChangeArgs { model, reason, dry_run, wait, output } = args;
    if wait.is_wanted() && matches!(registry, Models::Own { .. }) {
        return Err(Exit::Usage(
            "--wait needs a coordinator, which knows the jobs that use the model; `efctl run --listen` also \
             acts as a coordinator"
                .into(),
        ));
    }

    let reason = reason.clone().unwrap_or_default();
    let changed =
        registry.change(ChangeModelRequest { model: model.clone(), reason, dry_run: *dry_run, ..request }).await?;
    let line = |it: &ModelChange| format!("model `{model}`: {}{}\n", human::line(&it.message), wait::dry(*dry_run));
    session.print(&format_output(&changed, *output, line))?;
    Ok(changed)
}

/// With `--wait`, polls the model's status in the registry until `is_done` accepts it, and returns that status. Without
/// `--wait`, returns None.
async fn until(
    args: &ModelChangeArgs,
    registry: &Models,
    session: &mut CliSession,
    is_done: impl Fn(&ModelDescription) -> bool,
    pending_message: impl FnOnce(&ModelDescription) -> String,
) -> Result<Option<ModelDescription>, Exit> {
    let (Models::Cluster(client), true) = (registry, args.wait.is_wanted()) else { return Ok(None) };
    let look = async |client: &Client| {
        let model = client.describe_model(ModelRequest { model: args.model.clone() }).await?;
        Ok(if is_done(&model) { Break(model) } else { Continue(model) })
    };
    let interrupted =
        format!("the model change is still being applied; `efctl describe model {}` shows its progress", args.model);
    let waited = session.unless_interrupted(interrupted, client.until(args.wait.limit(), look)).await?;
    wait::reached(waited, args.wait, pending_message).map(Some)
}

/// With `--wait`, waits until every job that uses the model alias (such as `champion`) has switched to the new model
/// version, has refused it, or is at an offline site.
async fn switched(
    args: &ModelChangeArgs,
    alias: &str,
    registry: &Models,
    session: &mut CliSession,
) -> Result<(), Exit> {
    let reference = format!("{}@{alias}", args.model);
    let open = |model: &ModelDescription| -> Vec<ModelUse> {
        let state = models::state(model);
        let wanted = state.aliases.get(alias).copied();
        let candidate = state.rollout.map_or(0, |it| it.candidate);
        let has_it = |used: &ModelUse| Some(used.version) == wanted && [0, candidate].contains(&used.candidate);
        model.uses.iter().filter(|used| used.reference == reference && !has_it(used)).cloned().collect()
    };

    let refuses = |model: &ModelDescription, used: &ModelUse| {
        let wanted = models::state(model).aliases.get(alias).copied().unwrap_or(0);
        // A job's REFUSED state may be left over from an earlier model version, so check which version it refused.
        used.status() == ModelUseStatus::Refused
            && match used.refused_version {
                // EdgeFlow 0.1.0 does not set `refused_version`; it names the model version only in the reason text.
                0 => used.reason.contains(&format!("version {wanted} of")),
                refused => refused == wanted,
            }
    };

    let is_done = |model: &ModelDescription| {
        open(model).iter().all(|used| used.status() == ModelUseStatus::Offline || refuses(model, used))
    };
    let pending_message = |model: &ModelDescription| {
        let waiting =
            open(model).into_iter().map(|used| format!("{} is {} {}", models::user(&used), used.state, used.reason));
        human::line(waiting.take(3).collect::<Vec<_>>().join("; ").trim_end())
    };
    let Some(model) = until(args, registry, session, is_done, pending_message).await? else { return Ok(()) };
    let open = open(&model);

    for used in model.uses.iter().filter(|used| used.reference == reference && used.scores) {
        let ModelUse { version, generation, since_epoch, .. } = used;
        match open.contains(used) {
            true if used.status() == ModelUseStatus::Offline => session.tell(format_args!(
                "{} switches to the new model version when it is back online, and keeps its current version \
                 until then",
                models::user(used)
            )),
            true => {}
            false => session.tell(format_args!(
                "{} has version {version}: generation {generation}, after checkpoint {since_epoch}",
                models::user(used)
            )),
        }
    }

    open.iter().find(|used| refuses(&model, used)).map_or(Ok(()), |used| {
        let user = models::user(used);
        let reason = human::line(&used.reason);
        let name = &args.model;
        Err(Exit::Failed(format!(
            "{user} keeps version {}: {reason}; `efctl model rollback {name}` undoes the change",
            used.version
        )))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test]
    async fn end_of_a_rollout_is_read_while_a_learner_registers_versions() {
        for added_per_request in [0, 1, 5] {
            let newest = Cell::new(10u32);
            let read_last_changes = async |count: u32| {
                newest.set(newest.get() + added_per_request);
                let numbers = newest.get().saturating_sub(count) + 1..=newest.get();
                Ok(numbers.map(|number| ModelChange { number, ..ModelChange::default() }).collect())
            };

            let changes = read_changes_after(9, 10, read_last_changes).await.expect("the history is read");

            let numbers: Vec<u32> = changes.iter().map(|change| change.number).collect();
            assert_eq!(numbers, Vec::from_iter(10..=newest.get()), "{added_per_request} entries per request");
        }
    }
}
