//! The flag `-o`, and the JSON and YAML that it selects.

use clap::ValueEnum;
use ef_client::show::yaml;
use serde::Serialize;
use serde_json::Value;

/// The output format of commands that list resources. `Wide` is a table with more columns.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ListFormat {
    #[value(alias = "text")]
    Table,
    Wide,
    Json,
    Yaml,
}

/// The output format of commands that show or change one resource.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DescribeFormat {
    Text,
    Json,
    Yaml,
}

impl From<DescribeFormat> for ListFormat {
    fn from(format: DescribeFormat) -> ListFormat {
        match format {
            DescribeFormat::Text => ListFormat::Table,
            DescribeFormat::Json => ListFormat::Json,
            DescribeFormat::Yaml => ListFormat::Yaml,
        }
    }
}

#[derive(clap::Args, Clone, Copy)]
pub struct OutputArgs {
    /// Output format
    #[arg(id = "output", short = 'o', long = "output", value_name = "FORMAT", value_enum, default_value = "text")]
    pub format: DescribeFormat,
}

/// Converts an API message to JSON.
pub fn value(message: &impl Serialize) -> Value {
    serde_json::to_value(message).expect("messages are made of text, numbers, lists and maps with text as keys")
}

/// A value as JSON or YAML.
pub fn document(value: &Value, format: ListFormat) -> String {
    match format {
        ListFormat::Yaml => yaml::write(value),
        _ => format!("{value:#}\n"),
    }
}

pub fn format_output<T: Serialize>(found: &T, output: DescribeFormat, text: impl FnOnce(&T) -> String) -> String {
    match output {
        DescribeFormat::Text => text(found),
        DescribeFormat::Json | DescribeFormat::Yaml => document(&value(found), output.into()),
    }
}

/// Formats one item of a stream. JSON takes one line, so that readers can split the stream.
pub fn format_stream_item<T: Serialize>(item: &T, output: DescribeFormat, line: impl FnOnce(&T) -> String) -> String {
    match output {
        DescribeFormat::Text => format!("{}\n", line(item)),
        DescribeFormat::Json => format!("{}\n", value(item)),
        DescribeFormat::Yaml => format!("---\n{}", yaml::write(&value(item))),
    }
}
