//! Derives the columns of a table from the footers and the partition folders of its Parquet files.

use super::file::ParquetFile;
use super::options::ParquetTableOptions;
use super::partition::list_columns;
use super::store::{FileStore, split_glob};
use crate::SubtaskContext;
use crate::error::{Error, Result};
use arrow_schema::DataType as Arrow;
use ef_proto::connector::TableOptions;
use ef_proto::schema::{DataType, Field, Schema};

/// Returns the union of the columns of the first `files_max` files.
pub fn read_parquet_columns(
    mut options: TableOptions,
    context: &SubtaskContext,
    files_max: usize,
) -> Result<Vec<Field>> {
    let options = ParquetTableOptions::parse(&mut options, &Schema::default())?;
    let (root, pattern) = split_glob(&options.path)?;
    let store = FileStore::open(root, &options.store, context)?;
    let files = store.select_files(&store.list("")?, pattern.as_ref());
    if files.is_empty() {
        return Err(Error::invalid(format!("path \"{}\": there is no such file", options.path)));
    }

    let mut columns = Vec::new();
    for file in files.iter().take(files_max) {
        let refuse = |reason: String| Error::invalid(format!("file \"{}\": {reason}", store.show(&file.name)));
        let parquet = ParquetFile::open(&store, file)?.ok_or_else(|| refuse("it has no Parquet footer".into()))?;
        for field in parquet.fields() {
            add_column(&mut columns, field.name(), field.data_type()).map_err(refuse)?;
        }
    }

    for name in files.iter().flat_map(|file| list_columns(&file.name)) {
        if !columns.iter().any(|column| column.name.eq_ignore_ascii_case(&name)) {
            columns.push(Field::new(name, DataType::String, true));
        }
    }
    for column in columns.iter_mut().filter(|column| column.ty == DataType::Null) {
        column.ty = DataType::String;
    }
    Ok(columns)
}

fn add_column(columns: &mut Vec<Field>, name: &str, stored: &Arrow) -> std::result::Result<(), String> {
    let ty = match stored {
        Arrow::UInt64 => Some(DataType::Decimal { precision: 20, scale: 0 }),
        other => DataType::from_arrow(other).filter(|ty| *ty != DataType::Interval),
    };
    let ty =
        ty.ok_or_else(|| format!("column {name:?} has the unsupported type {stored}; declare a table without it"))?;

    match columns.iter_mut().find(|column| column.name == name) {
        None => columns.push(Field::new(name, ty, true)),
        Some(known) if known.ty == DataType::Null => known.ty = ty,
        Some(known) if known.ty == ty || ty == DataType::Null => {}
        Some(known) => {
            return Err(format!(
                "column {name:?} is {ty}, but {} in an earlier file; declare a table with a type that holds both",
                known.ty
            ));
        }
    }
    Ok(())
}
