//! Matches the rows of a regular join and produces its output: joined pairs and null-padded rows.

use super::side::JoinRowPosition;
use super::{JoinCandidates, JoinInputBatch, RegularJoinOperator};
use crate::error::{ErrorContext, Result};
use crate::expr::EvalContext;
use crate::frame::BATCH_ROWS;
use crate::operator::OperatorContext;
use crate::operator::batches::{pick, spread};
use arrow_array::{Array, ArrayRef, Int8Array, RecordBatch, UInt32Array, new_null_array};
use ef_proto::plan::JoinKind;
use ef_proto::schema::RowKind;
use std::sync::Arc;

/// An output row of the join, to be inserted or retracted.
pub struct JoinOutputChange {
    kind: RowKind,
    /// The index of the row in the input batch.
    own: Option<u32>,
    /// The position of the matching row in the other input's state.
    other: Option<JoinRowPosition>,
}

impl RegularJoinOperator {
    /// Whether unmatched rows of this input are emitted.
    fn is_outer(&self, input: usize) -> bool {
        match self.kind {
            JoinKind::Left => input == 0,
            JoinKind::Right => input == 1,
            JoinKind::Full => true,
            JoinKind::Inner | JoinKind::Semi | JoinKind::Anti => false,
        }
    }

    fn is_half(&self) -> bool {
        matches!(self.kind, JoinKind::Semi | JoinKind::Anti)
    }

    /// Returns the pairs that satisfy the join filter.
    pub(super) fn filtered(&mut self, arrived: &JoinInputBatch, pairs: JoinCandidates) -> Result<JoinCandidates> {
        let Some(mut filter) = self.filter.take() else { return Ok(pairs) };
        let mut kept = Vec::with_capacity(pairs.len());
        for piece in pairs.chunks(BATCH_ROWS) {
            let own = UInt32Array::from_iter_values(piece.iter().map(|(row, _)| *row));
            let own = pick(arrived.rows.columns(), &own, "cannot select the rows of a join")?;
            let other = self.sides[1 - arrived.input].decode(piece.iter().map(|(_, place)| *place))?;
            let columns = if arrived.input == 0 { [own, other] } else { [other, own] }.concat();
            let batch = RecordBatch::try_new(self.pair.clone(), columns)
                .internal(|| "cannot build the row pairs of a join".into())?;
            let passes = filter.passes(&batch, &EvalContext::at(self.now_ms))?;
            let is_true = |at: &usize| passes.is_valid(*at) && passes.value(*at);
            kept.extend((0..piece.len()).filter(is_true).map(|at| piece[at]));
        }

        self.filter = Some(filter);
        Ok(kept)
    }

    /// Appends the output changes for one batch row and its matches.
    pub(super) fn change(
        &mut self,
        arrived: &JoinInputBatch,
        row: u32,
        partners: &[(u32, JoinRowPosition)],
        changes: &mut Vec<JoinOutputChange>,
    ) {
        let input = arrived.input;
        let retracts = arrived.retracts[row as usize];
        let (kind, back) =
            if retracts { (RowKind::Delete, RowKind::Insert) } else { (RowKind::Insert, RowKind::Delete) };
        if self.is_half() && input == 0 {
            if partners.is_empty() == (self.kind == JoinKind::Anti) {
                changes.push(JoinOutputChange { kind, own: Some(row), other: None });
            }
            return;
        }

        if partners.is_empty() && self.is_outer(input) {
            changes.push(JoinOutputChange { kind, own: Some(row), other: None });
        }

        let counts = self.is_half() || self.is_outer(1 - input);
        for (_, place) in partners {
            let pair = JoinOutputChange { kind, own: Some(row), other: Some(*place) };
            if !counts {
                changes.push(pair);
                continue;
            }

            let before = self.sides[1 - input].rows(place.0)[place.1 as usize].partners;
            let after = if retracts { before.saturating_sub(1) } else { before + 1 };
            self.sides[1 - input].set_partners(*place, after);
            let turns = if retracts { after == 0 } else { before == 0 };

            // The null-padded row is retracted when its first match arrives, and emitted again when its last match is retracted.
            let alone = JoinOutputChange { kind: back, own: None, other: Some(*place) };
            match self.kind {
                JoinKind::Semi if turns => changes.push(JoinOutputChange { kind, ..alone }),
                JoinKind::Anti if turns => changes.push(alone),
                JoinKind::Semi | JoinKind::Anti => {}
                _ if retracts => {
                    changes.push(pair);
                    changes.extend(turns.then_some(alone));
                }
                _ => {
                    changes.extend(turns.then_some(alone));
                    changes.push(pair);
                }
            }
        }
    }

    pub(super) fn emit(
        &self,
        arrived: &JoinInputBatch,
        changes: &mut Vec<JoinOutputChange>,
        scope: &mut OperatorContext<'_>,
    ) -> Result<()> {
        for piece in changes.chunks(BATCH_ROWS) {
            let own: UInt32Array = piece.iter().map(|change| change.own).collect();
            let other = &self.sides[1 - arrived.input];
            let own = || pick(arrived.rows.columns(), &own, "cannot select the rows of a join");
            let others = || -> Result<Vec<ArrayRef>> {
                let columns = other.decode(piece.iter().filter_map(|change| change.other))?;
                let missing = piece.iter().any(|change| change.other.is_none());
                if columns.first().is_some_and(|column| column.is_empty()) {
                    let null = |field: &Arc<arrow_schema::Field>| new_null_array(field.data_type(), piece.len());
                    return Ok(other.schema.fields().iter().map(null).collect());
                }
                if !missing {
                    return Ok(columns);
                }

                pick(
                    &columns,
                    &spread(piece.iter().map(|change| change.other.is_some())),
                    "cannot read the rows of a join",
                )
            };

            let mut columns = match (self.is_half(), arrived.input) {
                (true, 0) => own()?,
                (true, _) => others()?,
                (false, 0) => [own()?, others()?].concat(),
                (false, _) => [others()?, own()?].concat(),
            };

            if self.updates {
                columns.push(Arc::new(Int8Array::from_iter_values(piece.iter().map(|change| change.kind as i8))));
            }
            scope.emit(&self.output, columns, "cannot build the output of a join")?;
        }

        changes.clear();
        Ok(())
    }
}
