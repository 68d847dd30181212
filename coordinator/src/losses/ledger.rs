//! Adds up a job's losses over restarts, rescales, new SQL and leader changes, and counts each of them once. No I/O.
//!
//! A subtask counts from its deployment. Each checkpoint stores the job's total, and the part that each running
//! deployment has in it. The current total is that of the last checkpoint plus what the deployments have counted since.
//!
//! When a deployment ends, the rows after the checkpoint are read again, so its later counts are discarded. Only those
//! that no replay repeats, such as dropped frames of a camera, go into the next checkpoint. Users see the highest total
//! so far, which does not fall while a replay catches up.

use crate::meta::{CheckpointLosses, DeploymentLosses, ReportedLosses};
use ef_proto::checkpoint::LossCounts;
use ef_proto::connector::{MqttAckMode, SourceConnector, TableFormat, TelemetryFormat};
use ef_proto::counters::{Counter, CounterKind, CounterValues};
use ef_proto::ids::Incarnation;
use ef_proto::plan::OperatorKind;

#[cfg(test)]
mod tests;

/// The longest example that is stored. Every checkpoint's record repeats it.
const EXAMPLE_CHARS_MAX: usize = 400;

/// The shortest time between two entries of the decision log about gaps.
const PERSIST_INTERVAL_MS: u64 = 10_000;

/// The losses of a job's current deployments, as heartbeats or the acknowledgements of a checkpoint have them.
#[derive(Default)]
pub struct CurrentLosses {
    deployments: Vec<DeploymentLosses>,
    examples: LossCounts,
}

impl CurrentLosses {
    pub fn add_subtask(&mut self, region: u32, incarnation: Incarnation, kind: &OperatorKind, losses: &LossCounts) {
        let counts = losses.counts;
        let unrepeated = counts.only(|counter| !is_repeated_by_replay(kind, counter));
        let subtask = DeploymentLosses { region, incarnation, counts, unrepeated };
        match self.deployments.iter_mut().find(|known| is_same_deployment(known, &subtask)) {
            Some(known) => add_counts(known, &subtask),
            None => self.deployments.push(subtask),
        }

        self.examples.fill_examples(losses);
        for example in [&mut self.examples.first_bad_row, &mut self.examples.first_bad_field] {
            if let Some((end, _)) = example.char_indices().nth(EXAMPLE_CHARS_MAX) {
                example.truncate(end);
                example.push('…');
            }
        }
    }

    /// The first bad row and field since the subtasks were deployed.
    pub fn examples(&self) -> &LossCounts {
        &self.examples
    }
}

/// Whether an operator that is restored from a checkpoint counts again what it had counted after that checkpoint.
fn is_repeated_by_replay(kind: &OperatorKind, counter: Counter) -> bool {
    let OperatorKind::Source(source) = kind else { return true };

    // These sources find a gap in the input or the ingest log that they read again. The others learn of it only once.
    let finds_gaps_again = match &source.connector {
        SourceConnector::Filesystem(_) | SourceConnector::Kafka(_) | SourceConnector::Bridge(_) => true,
        SourceConnector::Mqtt(options) => options.ack == MqttAckMode::Log,
        SourceConnector::Described(spec) => matches!(spec.connector.name.as_str(), "http" | "modbus" | "opcua"),
        _ => false,
    };
    let is_sparkplug =
        matches!(&source.format, Some(TableFormat::Telemetry(options)) if options.format == TelemetryFormat::Sparkplug);

    match counter {
        Counter::ConnectionErrors | Counter::CommitFailures | Counter::DroppedFrames => false,
        // These messages are of QoS 0, and did not reach the ingest log.
        Counter::DroppedRows => !matches!(source.connector, SourceConnector::Mqtt(_)),
        Counter::LostRows => finds_gaps_again || is_sparkplug,
        Counter::LostBytes => finds_gaps_again,
        _ => true,
    }
}

/// The losses of the checkpoint that follows `previous`, from its acknowledgements. None if there are none.
pub fn build_checkpoint_losses(
    previous: Option<&CheckpointLosses>,
    acknowledged: CurrentLosses,
    reported: &ReportedLosses,
) -> Option<Box<CheckpointLosses>> {
    let total = sum_losses(previous, &acknowledged, reported);
    total.counts.iter().next()?;
    Some(Box::new(CheckpointLosses { total, deployments: acknowledged.deployments }))
}

/// Brings `reported` up to date with the job's last checkpoint and its latest heartbeats.
pub fn record_losses(reported: &mut ReportedLosses, checkpoint: Option<&CheckpointLosses>, current: &CurrentLosses) {
    reported.deployments.retain(|deployment| !is_settled(deployment, checkpoint));
    for deployment in &current.deployments {
        if deployment.unrepeated.iter().next().is_some() && !is_settled(deployment, checkpoint) {
            remember_deployment(&mut reported.deployments, deployment, checkpoint);
        }
    }

    let total = sum_losses(checkpoint, current, reported);
    reported.highest.raise_to(&total);
}

fn remember_deployment(
    remembered: &mut Vec<DeploymentLosses>,
    deployment: &DeploymentLosses,
    checkpoint: Option<&CheckpointLosses>,
) {
    if let Some(known) = remembered.iter_mut().find(|known| is_same_deployment(known, deployment)) {
        // A new leader hears of a deployment's subtasks one worker at a time.
        known.unrepeated = known.unrepeated.with(&deployment.unrepeated, u64::max);
        known.counts = known.unrepeated;
        return;
    }

    // A job that restarts again and again without a checkpoint must not make the list grow.
    let is_mergeable = |known: &DeploymentLosses| {
        known.region == deployment.region
            && known.incarnation < deployment.incarnation
            && find_in_checkpoint(known, checkpoint).is_none()
    };
    if let (Some(first), Some(last)) =
        (remembered.iter().position(is_mergeable), remembered.iter().rposition(is_mergeable))
        && first < last
    {
        let oldest = remembered.remove(first);
        add_counts(&mut remembered[last - 1], &oldest);
    }
    remembered.push(DeploymentLosses { counts: deployment.unrepeated, ..deployment.clone() });
}

fn sum_losses(checkpoint: Option<&CheckpointLosses>, current: &CurrentLosses, reported: &ReportedLosses) -> LossCounts {
    let mut total = checkpoint.map(|checkpoint| checkpoint.total.clone()).unwrap_or_default();
    total.fill_examples(&current.examples);

    let mut add_growth = |deployment: &DeploymentLosses, select: fn(&DeploymentLosses) -> CounterValues| {
        if !is_settled(deployment, checkpoint) {
            let stored = find_in_checkpoint(deployment, checkpoint).map(select).unwrap_or_default();
            total.counts.add(&select(deployment).with(&stored, u64::saturating_sub));
        }
    };
    for deployment in &current.deployments {
        add_growth(deployment, |losses| losses.counts);
    }
    for deployment in &reported.deployments {
        if !current.deployments.iter().any(|running| is_same_deployment(running, deployment)) {
            add_growth(deployment, |losses| losses.unrepeated);
        }
    }
    total
}

/// Whether the deployment had ended before the checkpoint, which therefore has all that counts of it.
fn is_settled(deployment: &DeploymentLosses, checkpoint: Option<&CheckpointLosses>) -> bool {
    let Some(CheckpointLosses { deployments, .. }) = checkpoint else { return false };
    find_in_checkpoint(deployment, checkpoint).is_none()
        && deployments.iter().any(|later| later.incarnation >= deployment.incarnation)
}

fn find_in_checkpoint<'a>(
    deployment: &DeploymentLosses,
    checkpoint: Option<&'a CheckpointLosses>,
) -> Option<&'a DeploymentLosses> {
    checkpoint?.deployments.iter().find(|stored| is_same_deployment(stored, deployment))
}

fn is_same_deployment(left: &DeploymentLosses, right: &DeploymentLosses) -> bool {
    left.region == right.region && left.incarnation == right.incarnation
}

fn add_counts(sum: &mut DeploymentLosses, more: &DeploymentLosses) {
    sum.counts.add(&more.counts);
    sum.unrepeated.add(&more.unrepeated);
}

/// Whether the counts of a running job must be written to the decision log again, `age_ms` after they last were.
///
/// Checkpoints store them too, and a job that constantly loses rows must not fill the log. So they are written when one
/// has doubled, and for a loss that no replay would count again.
pub fn must_persist_losses(persisted: &ReportedLosses, current: &ReportedLosses, age_ms: u64) -> bool {
    let pairs = [(&persisted.highest, &current.highest), (&persisted.elsewhere, &current.elsewhere)];
    let has_doubled = pairs.into_iter().any(|(old, new)| {
        new.counts.iter().any(|(counter, count)| count.leading_zeros() < old.counts[counter].leading_zeros())
    });

    let count_gaps = |deployment: &DeploymentLosses| deployment.unrepeated.only(|it| it.kind() == CounterKind::Loss);
    let has_new_gap = current.deployments.iter().any(|deployment| {
        let known = persisted.deployments.iter().find(|known| is_same_deployment(known, deployment));
        count_gaps(deployment) != known.map(count_gaps).unwrap_or_default()
    });
    has_doubled || (has_new_gap && age_ms >= PERSIST_INTERVAL_MS)
}
