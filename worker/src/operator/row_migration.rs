//! When a job's SQL is changed, removes and reorders the columns of the rows that a regular join, a Top-N or a
//! changelog normalizer has stored.
//!
//! A stored value is a header followed by rows. Each row has its length, some attached bytes that depend on the
//! operator, and its columns in Arrow's row format. The header and the attached bytes are copied unchanged.

use super::join::segments::{JoinSegment, SegmentKey};
use super::keyed::take_u32;
use super::row_format::RowFormat;
use crate::error::{Error, ErrorContext, Result};
use ef_proto::plan::OperatorKind;
use ef_proto::schema::Field;
use ef_proto::state_transfer::RowProjection;

/// The kind of operator whose stored values are migrated. The operators' modules describe the bytes.
#[derive(Clone, Copy, PartialEq)]
enum RowLayout {
    /// Header: depends on the segment. Attached: the row's arrival time and match count (u32 each).
    Join,
    /// Header: the time of the last change (i64). Attached: the sort key, whose length precedes the row's length.
    TopN,
    /// Header: the times of the last change and of a timer (i64 each). Nothing is attached.
    Normalizer,
}

const U32_BYTES: u32 = 4;
const I64_BYTES: u32 = 8;

struct MigratedRow<'a> {
    attached: &'a [u8],
    columns: &'a [u8],
}

impl RowLayout {
    fn header_bytes(self, value: &[u8]) -> Result<u32> {
        Ok(match self {
            RowLayout::Join => JoinSegment::parse(value)?.header.len() as u32,
            RowLayout::TopN => I64_BYTES,
            RowLayout::Normalizer => 2 * I64_BYTES,
        })
    }

    #[inline]
    fn read_row<'a>(self, value: &mut &'a [u8]) -> Result<MigratedRow<'a>> {
        let attached_bytes = match self {
            RowLayout::Join => 2 * U32_BYTES,
            RowLayout::TopN => take_u32(value)?,
            RowLayout::Normalizer => 0,
        };
        let column_bytes = take_u32(value)?;
        Ok(MigratedRow { attached: take_prefix(value, attached_bytes)?, columns: take_prefix(value, column_bytes)? })
    }

    #[inline]
    fn write_row(self, row: MigratedRow<'_>, out: &mut Vec<u8>) {
        if self == RowLayout::TopN {
            out.extend_from_slice(&(row.attached.len() as u32).to_le_bytes());
        }
        out.extend_from_slice(&(row.columns.len() as u32).to_le_bytes());
        out.extend_from_slice(row.attached);
        out.extend_from_slice(row.columns);
    }
}

/// Projects stored rows.
pub struct RowMigration {
    layout: RowLayout,
    inputs: Vec<InputProjection>,
}

/// How the stored rows of one input change.
struct InputProjection {
    old_format: RowFormat,
    kept_columns: Vec<usize>,
    new_format: RowFormat,
}

const FAILED: &str = "cannot migrate the rows from before the job's SQL was changed";

impl RowMigration {
    pub fn new(kind: &OperatorKind, projections: &[RowProjection]) -> Result<RowMigration> {
        let layout = match kind {
            OperatorKind::TopN(top) if top.normalizes => RowLayout::Normalizer,
            OperatorKind::TopN(_) => RowLayout::TopN,
            _ => RowLayout::Join,
        };

        let mut inputs = Vec::new();
        for RowProjection { written: stored_types, kept } in projections {
            let fields: Vec<Field> = stored_types.iter().map(|ty| Field::new("", ty.clone(), true)).collect();
            let old_format = RowFormat::of(&fields).internal(|| FAILED.into())?;
            let new_format = RowFormat::of(kept.iter().map(|column| &fields[*column])).internal(|| FAILED.into())?;
            inputs.push(InputProjection { old_format, kept_columns: kept.clone(), new_format });
        }
        Ok(RowMigration { layout, inputs })
    }

    pub fn migrate_value(&self, key: &[u8], mut value: &[u8], out: &mut Vec<u8>) -> Result<()> {
        let input = if self.layout == RowLayout::Join { SegmentKey::parse(key)?.input } else { 0 };
        let InputProjection { old_format, kept_columns, new_format } = &self.inputs[input];

        let header_bytes = self.layout.header_bytes(value)?;
        out.extend_from_slice(take_prefix(&mut value, header_bytes)?);

        // A normalizer marks a deleted key with a row of length 0, which has no columns to migrate.
        let is_deleted_key = self.layout == RowLayout::Normalizer && value == 0u32.to_le_bytes();
        if is_deleted_key {
            out.extend_from_slice(value);
            return Ok(());
        }

        let mut rows = Vec::new();
        while !value.is_empty() {
            rows.push(self.layout.read_row(&mut value)?);
        }

        let columns = old_format.decode(rows.iter().map(|row| row.columns), FAILED)?;
        let new_columns: Vec<_> = kept_columns.iter().map(|column| columns[*column].clone()).collect();
        let projected = new_format.encode(&new_columns, FAILED)?;

        for (old_row, new_row) in rows.iter().zip(&projected) {
            self.layout.write_row(MigratedRow { attached: old_row.attached, columns: new_row.data() }, out);
        }
        Ok(())
    }
}

fn take_prefix<'a>(value: &mut &'a [u8], length: u32) -> Result<&'a [u8]> {
    value.split_off(..length as usize).ok_or_else(|| Error::corrupt(format!("{FAILED}: a value is cut short")))
}
