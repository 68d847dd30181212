//! Protobuf conversions of the checkpoint manifest and of subtask states.

use super::WireError;
use super::enumeration::{enumeration, known};
use super::fault::{list, narrow, nested};
use super::generated::{checkpoint as wire, control};
use super::message::message;
use crate::checkpoint::{KeyedStateLayout, LossCounts, Manifest, OperatorState, StateFile, StateSummary, SubtaskState};
use crate::ids::{Epoch, Incarnation, JobId, OperatorId};
use std::ops::Range;

enumeration!(KeyedStateLayout as Layout: Entries, RocksDb);

message!(Manifest {
    job: id(JobId),
    incarnation: id(Incarnation),
    epoch: id(Epoch),
    triggered_at_ms,
    terminal,
    max_parallelism: narrow,
    operators: list,
    models: or_default(nested),
    state_description,
    losses: optional(nested),
});
message!(OperatorState { id: id(OperatorId), name, parallelism, subtasks: list });
message!(SubtaskState {
    index, key_groups: Range { start: key_groups_from, end: key_groups_to }, layout, keyed, blob, ended, contents, watermark,
    losses,
} => SubtaskState {
    index, key_groups_from: narrow, key_groups_to: narrow, layout: known, keyed: list, blob, ended, contents: optional(nested),
    watermark, losses: optional(nested),
});
message!(StateSummary as Contents { windows, keys, rows, at_least });

impl From<&Box<LossCounts>> for wire::LossCounts {
    fn from(losses: &Box<LossCounts>) -> wire::LossCounts {
        let LossCounts { counts, first_bad_row, first_bad_field } = LossCounts::clone(losses);
        wire::LossCounts { counts: counts.into(), first_bad_row, first_bad_field }
    }
}

impl TryFrom<wire::LossCounts> for Box<LossCounts> {
    type Error = WireError;

    fn try_from(losses: wire::LossCounts) -> Result<Box<LossCounts>, WireError> {
        let wire::LossCounts { counts, first_bad_row, first_bad_field } = losses;
        Ok(Box::new(LossCounts { counts: counts.into(), first_bad_row, first_bad_field }))
    }
}

/// Converts a state summary to the control API's protobuf message.
impl From<&StateSummary> for control::Contents {
    fn from(contents: &StateSummary) -> control::Contents {
        let StateSummary { windows, keys, rows, at_least } = *contents;
        control::Contents { windows, keys, rows, at_least }
    }
}

impl From<control::Contents> for StateSummary {
    fn from(contents: control::Contents) -> StateSummary {
        let control::Contents { windows, keys, rows, at_least } = contents;
        StateSummary { windows, keys, rows, at_least }
    }
}
message!(StateFile { path, name, bytes, crc32 });
