//! Migrates accumulator state written for one list of aggregates to another list. The state of aggregates in both lists
//! is copied unchanged.

use super::{Accumulator, accumulator};
use crate::error::{Error, ErrorCode, Result};
use ef_proto::plan::AggregateCall;

/// Rewrites accumulator state from one list of aggregates to another, when a job's SQL is changed.
pub struct AccumulatorMigration {
    written: Vec<Box<dyn Accumulator>>,
    /// For each of the old aggregates, where its encoded state ends within the group that is being migrated.
    ends: Vec<usize>,
    parts: Vec<MigratedStateSource>,
}

/// Where an aggregate gets its state when a job's SQL is changed: from an aggregate of the previous revision, or from scratch.
enum MigratedStateSource {
    Written(usize),
    /// The aggregate is new and starts from this encoded empty state.
    Fresh(Vec<u8>),
}

impl AccumulatorMigration {
    /// Creates the migration. `from` maps the new aggregates to the old ones; see [`ef_proto::plan::StateInheritance`].
    pub fn new(
        written: &[AggregateCall],
        now: &[AggregateCall],
        from: &[usize],
        retracting: bool,
    ) -> Result<AccumulatorMigration> {
        let empty = |of: &AggregateCall| -> Result<Box<dyn Accumulator>> {
            let mut accumulator = accumulator(of, retracting)?;
            accumulator.resize(1);
            Ok(accumulator)
        };

        let part = |(of, from): (&AggregateCall, &usize)| match from.checked_sub(1) {
            Some(at) if at < written.len() => Ok(MigratedStateSource::Written(at)),
            Some(_) => Err(Error::new(
                ErrorCode::Internal,
                "the state inherited from the previous revision of the job lacks an aggregate",
            )),
            None => {
                let mut state = Vec::new();
                empty(of)?.put(0, &mut state);
                Ok(MigratedStateSource::Fresh(state))
            }
        };

        let parts = now.iter().zip(from).map(part).collect::<Result<_>>()?;
        Ok(AccumulatorMigration { written: written.iter().map(empty).collect::<Result<_>>()?, ends: Vec::new(), parts })
    }

    /// Reads one group's old state from `input` and appends the migrated state to `out`.
    pub fn group(&mut self, input: &mut &[u8], out: &mut Vec<u8>) -> Result<()> {
        let state = *input;
        self.ends.clear();
        for accumulator in &mut self.written {
            accumulator.reset(0);
            accumulator.merge_bytes(0, input)?;
            self.ends.push(state.len() - input.len());
        }

        for part in &self.parts {
            match part {
                MigratedStateSource::Written(at) => {
                    let start = at.checked_sub(1).map_or(0, |before| self.ends[before]);
                    out.extend_from_slice(&state[start..self.ends[*at]]);
                }
                MigratedStateSource::Fresh(state) => out.extend_from_slice(state),
            }
        }
        Ok(())
    }
}
