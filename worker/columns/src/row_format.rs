//! Arrow's row format, in which operators store single rows and compare them by a sort order.

mod flat;

use crate::error::{ErrorContext, Result};
use arrow_array::ArrayRef;
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::{ArrowError, DataType, SortOptions};
use ef_proto::features::CLUSTER;
use ef_proto::plan::SortColumn;
use ef_proto::schema::{Field, Schema};

/// Encodes and decodes rows of given column types in Arrow's row format.
pub struct RowFormat {
    converter: RowConverter,
    /// The column types, if `flat` can decode them all.
    flat_types: Option<Vec<DataType>>,
}

impl RowFormat {
    /// Creates the format for rows with these columns.
    pub fn of<'a>(fields: impl IntoIterator<Item = &'a Field>) -> std::result::Result<RowFormat, ArrowError> {
        let types: Vec<DataType> = fields.into_iter().map(|field| field.ty.to_arrow()).collect();
        let converter = RowConverter::new(types.iter().cloned().map(SortField::new).collect())?;
        Ok(RowFormat { converter, flat_types: (CLUSTER && types.iter().all(flat::supports_type)).then_some(types) })
    }

    /// Creates the format for a sort key: the encoded bytes compare in the given order.
    pub fn ordered(order: &[SortColumn], input: &Schema) -> std::result::Result<RowFormat, ArrowError> {
        let field = |by: &SortColumn| {
            let options = SortOptions { descending: by.descending, nulls_first: by.nulls_first };
            SortField::new_with_options(input.fields[by.column].ty.to_arrow(), options)
        };
        RowConverter::new(order.iter().map(field).collect()).map(|converter| RowFormat { converter, flat_types: None })
    }

    /// Encodes columns as rows. `what` is the prefix of the error message.
    pub fn encode(&self, columns: &[ArrayRef], what: &str) -> Result<Rows> {
        self.converter.convert_columns(columns).internal(|| what.into())
    }

    /// Decodes stored rows into columns. `what` is the prefix of the error message.
    pub fn decode<'a>(&self, rows: impl Iterator<Item = &'a [u8]>, what: &str) -> Result<Vec<ArrayRef>> {
        if CLUSTER && let Some(types) = &self.flat_types {
            return flat::decode_rows(types, rows.collect())
                .ok_or_else(|| ArrowError::ParseError("the rows are malformed or exceed 2 GiB".into()))
                .corrupt(|| format!("{what} in the state"));
        }

        let parser = self.converter.parser();
        self.converter.convert_rows(rows.map(|row| parser.parse(row))).corrupt(|| format!("{what} in the state"))
    }
}
