//! Infers columns and format options from a sample of CSV, JSON or plain values.
//!
//! A type is chosen only if it keeps all values that were seen: `007`, mixed types and ambiguous dates stay STRING, with a
//! comment. The parsers are those of the decoders, and the caller validates the result by decoding the sample.

mod csv;
mod csv_header;
mod inferred;
mod input;
mod json;
mod names;
mod numbers;
mod scalars;
mod shape;
mod text_format;
mod times;

pub use csv::{CsvInference, WordRows};
pub use inferred::{FormatInference, FormatOptions, InferredColumn, InferredFormat, ObservedRows};
pub use input::TextInput;
pub use json::JsonInference;
pub use names::is_declarable;
pub use text_format::{detect_text_format, infer_raw_format};
