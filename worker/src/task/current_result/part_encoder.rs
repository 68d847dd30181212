//! Encodes the rows of a current result as JSON, up to the size limit of a part, and without withheld columns.

use crate::format::encode::lines;
use arrow_array::{ArrayRef, RecordBatch, new_null_array};
use ef_proto::rpc::{ResultGap, ResultPart};
use ef_proto::schema::{Field, Schema};

/// Collects the rows of one [`ResultPart`] at a time.
pub struct PartEncoder {
    schema: Schema,
    /// The columns whose values must not reach the coordinator.
    withheld_columns: Vec<usize>,
    part: ResultPart,
}

impl PartEncoder {
    pub fn new(fields: &[Field], withheld_columns: Vec<usize>) -> PartEncoder {
        PartEncoder { schema: Schema::new(fields.to_vec()), withheld_columns, part: ResultPart::default() }
    }

    /// The first gap of a part is the one that users see.
    pub fn record_gap(&mut self, gap: Option<ResultGap>) {
        self.part.gap = self.part.gap.or(gap);
    }

    /// Appends rows, and returns whether all of them have fit. A trailing column of row kinds is ignored.
    pub fn append_rows(&mut self, columns: &[ArrayRef]) -> bool {
        let Some(rows) = self.encode_rows(columns) else {
            self.record_gap(Some(ResultGap::Unreadable));
            return false;
        };

        self.part.rows.extend(rows);
        let row_count = self.part.rows.len();
        self.part.truncate(ResultPart::ROWS_MAX, ResultPart::BYTES_MAX);
        self.part.rows.len() == row_count
    }

    pub fn take_part(&mut self) -> ResultPart {
        std::mem::take(&mut self.part)
    }

    fn encode_rows(&self, columns: &[ArrayRef]) -> Option<Vec<String>> {
        let shown_columns = self.schema.fields.iter().zip(columns).enumerate().map(|(index, (field, column))| {
            let is_withheld = self.withheld_columns.contains(&index);
            (&field.name, if is_withheld { new_null_array(column.data_type(), column.len()) } else { column.clone() })
        });
        let batch = RecordBatch::try_from_iter(shown_columns).ok()?;

        let mut text = Vec::new();
        lines(&self.schema, false).write(&batch, &mut text, &mut |text| text.push(b'\n')).ok()?;
        Some(String::from_utf8_lossy(&text).lines().map(String::from).collect())
    }
}
