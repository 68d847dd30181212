//! Rows as bytes, in Arrow's row format: how operators keep single rows, and how they compare them by an order.

use crate::error::{Context, Result};
use arrow_array::ArrayRef;
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::{ArrowError, SortOptions};
use ef_proto::plan::Order;
use ef_proto::schema::{Field, Schema};

/// The format of rows whose columns have certain types.
pub struct RowFormat(RowConverter);

impl RowFormat {
    /// For rows with these columns.
    pub fn of<'a>(fields: impl IntoIterator<Item = &'a Field>) -> std::result::Result<RowFormat, ArrowError> {
        let fields = fields.into_iter().map(|field| SortField::new(field.ty.to_arrow()));
        RowConverter::new(fields.collect()).map(RowFormat)
    }

    /// For the columns of an order: their bytes compare as the rows do.
    pub fn ordered(order: &[Order], input: &Schema) -> std::result::Result<RowFormat, ArrowError> {
        let field = |by: &Order| {
            let options = SortOptions { descending: by.descending, nulls_first: by.nulls_first };
            SortField::new_with_options(input.fields[by.column].ty.to_arrow(), options)
        };
        RowConverter::new(order.iter().map(field).collect()).map(RowFormat)
    }

    /// `what` begins the message of an error.
    pub fn encode(&self, columns: &[ArrayRef], what: &str) -> Result<Rows> {
        self.0.convert_columns(columns).internal(|| what.into())
    }

    /// Rows of the state as columns. `what` names them in the message of an error.
    pub fn decode<'a>(&self, rows: impl Iterator<Item = &'a [u8]>, what: &str) -> Result<Vec<ArrayRef>> {
        let parser = self.0.parser();
        self.0.convert_rows(rows.map(|row| parser.parse(row))).corrupt(|| format!("{what} in the state"))
    }
}
