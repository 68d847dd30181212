//! The contract of schema inference.

use super::input::TextInput;
use crate::error::Result;
use ef_proto::connector::{TableFormat, TableOptions};
use ef_proto::schema::{DataType, Schema};
use std::collections::BTreeMap;

/// The planner accepts no wider table.
pub(super) const COLUMNS_MAX: usize = 4_000;

/// A table's options as written in SQL. Inference reads those of the format.
pub type FormatOptions = BTreeMap<String, String>;

#[derive(Debug)]
pub struct InferredColumn {
    pub name: String,
    pub ty: DataType,
    pub comment: Option<String>,
}

#[derive(Debug, Default)]
pub struct InferredFormat {
    pub columns: Vec<InferredColumn>,
    /// The given options, and those that the input needs.
    pub options: FormatOptions,
    pub notes: Vec<String>,
}

impl InferredFormat {
    pub(super) fn new(options: &FormatOptions) -> InferredFormat {
        InferredFormat { options: options.clone(), ..InferredFormat::default() }
    }

    pub(super) fn suggest_option(&mut self, key: &str, value: &str) {
        self.options.entry(key.into()).or_insert_with(|| value.into());
    }
}

/// How much of an input was examined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedRows {
    All,
    First(u64),
}

/// Collects the values of several files or messages of one table.
pub trait FormatInference {
    /// Examines about `rows_max` rows. Malformed rows are skipped, because the decoder reports them better.
    fn observe_input(&mut self, input: &mut TextInput<'_>, rows_max: u64) -> Result<ObservedRows>;

    fn infer_format(&self) -> Result<InferredFormat>;
}

/// Parses the options of the format `name`, and ignores all others.
pub(super) fn parse_format(name: &str, options: &FormatOptions) -> Result<TableFormat> {
    let mut options = options.clone();
    options.insert("format".into(), name.into());
    Ok(crate::options::source(&mut TableOptions::new("sample", options), &Schema::default())?)
}
