//! Arrow's row format, in which operators store single rows and compare them by a sort order.

use crate::error::{ErrorContext, Result};
use arrow_array::ArrayRef;
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::{ArrowError, SortOptions};
use ef_proto::plan::SortColumn;
use ef_proto::schema::{Field, Schema};

/// Encodes and decodes rows of given column types in Arrow's row format.
pub struct RowFormat(RowConverter);

impl RowFormat {
    /// Creates the format for rows with these columns.
    pub fn of<'a>(fields: impl IntoIterator<Item = &'a Field>) -> std::result::Result<RowFormat, ArrowError> {
        let fields = fields.into_iter().map(|field| SortField::new(field.ty.to_arrow()));
        RowConverter::new(fields.collect()).map(RowFormat)
    }

    /// Creates the format for a sort key: the encoded bytes compare in the given order.
    pub fn ordered(order: &[SortColumn], input: &Schema) -> std::result::Result<RowFormat, ArrowError> {
        let field = |by: &SortColumn| {
            let options = SortOptions { descending: by.descending, nulls_first: by.nulls_first };
            SortField::new_with_options(input.fields[by.column].ty.to_arrow(), options)
        };
        RowConverter::new(order.iter().map(field).collect()).map(RowFormat)
    }

    /// Encodes columns as rows. `what` is the prefix of the error message.
    pub fn encode(&self, columns: &[ArrayRef], what: &str) -> Result<Rows> {
        self.0.convert_columns(columns).internal(|| what.into())
    }

    /// Decodes stored rows into columns. `what` is the prefix of the error message.
    pub fn decode<'a>(&self, rows: impl Iterator<Item = &'a [u8]>, what: &str) -> Result<Vec<ArrayRef>> {
        let parser = self.0.parser();
        self.0.convert_rows(rows.map(|row| parser.parse(row))).corrupt(|| format!("{what} in the state"))
    }
}
