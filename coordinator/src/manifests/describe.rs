//! Describes a manifest for users: operators, sizes, files and key groups.

use ef_proto::checkpoint::{Manifest, OperatorState, StateSummary, SubtaskState};
use ef_proto::wire::generated::control::{OperatorStateDescription, StateDescription};

/// Describes a manifest. The caller must fill in `path` and `job_name`, which the manifest does not contain. It has no
/// row counts either.
pub fn describe_manifest(manifest: &Manifest) -> StateDescription {
    let operators: Vec<_> = manifest.operators.iter().map(operator).collect();
    StateDescription {
        path: String::new(),
        job: manifest.job.0.clone(),
        job_name: String::new(),
        epoch: manifest.epoch.0,
        triggered_at_ms: manifest.triggered_at_ms.max(0) as u64,
        max_parallelism: manifest.max_parallelism.into(),
        bytes: operators.iter().map(|operator| operator.bytes).sum(),
        files: operators.iter().map(|operator| operator.files).sum(),
        operators,
    }
}

fn operator(state: &OperatorState) -> OperatorStateDescription {
    OperatorStateDescription {
        id: state.id.to_string(),
        name: state.name.clone(),
        parallelism: state.parallelism,
        bytes: bytes(state),
        files: state.subtasks.iter().map(|subtask| subtask.keyed.len() as u64).sum(),
        key_groups: state.subtasks.iter().map(key_groups).collect(),
        rows: None,
    }
}

/// The size of an operator's state: its files plus the data inlined in the manifest.
pub(super) fn bytes(state: &OperatorState) -> u64 {
    let of = |subtask: &SubtaskState| {
        subtask.blob.len() as u64 + subtask.keyed.iter().map(|file| file.content_bytes()).sum::<u64>()
    };
    state.subtasks.iter().map(of).sum()
}

/// Summarizes what an operator's checkpointed state contains, as counted by the workers. None if dropping it would lose
/// nothing that matters to users.
pub fn summarize_operator_state(state: &OperatorState) -> Option<StateSummary> {
    let of = |subtask: &SubtaskState| match subtask.contents {
        // An older worker version wrote this state without counting its contents.
        None if !subtask.keyed.is_empty() => Some(StateSummary { at_least: true, ..StateSummary::default() }),
        counted => counted,
    };
    state.subtasks.iter().filter_map(of).reduce(StateSummary::with).filter(|contents| !contents.is_empty())
}

/// Formats a subtask's key group range, both ends inclusive. Empty if it has no keyed state.
fn key_groups(subtask: &SubtaskState) -> String {
    if subtask.key_groups.is_empty() {
        String::new()
    } else {
        format!("{}..{}", subtask.key_groups.start, subtask.key_groups.end - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifests::tests::{file, manifest};

    #[test]
    fn description_adds_up_files_and_blobs_and_names_key_groups() {
        let mut manifest = manifest(9, 2, [file(1, 3, "a"), file(1, 9, "b")]);
        manifest.operators[0].subtasks[0].key_groups = 0..44;
        let blob = SubtaskState { index: 1, blob: vec![0; 5], ..SubtaskState::default() };
        manifest.operators[0].subtasks.push(blob);
        let described = describe_manifest(&manifest);
        assert_eq!((described.epoch, described.bytes, described.files, described.max_parallelism), (9, 11, 2, 128));
        assert_eq!(described.operators[0].key_groups, ["0..43", ""]);
        assert_eq!(described.operators[0].id, "0000000000000007");
    }
}
