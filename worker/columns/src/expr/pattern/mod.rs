//! Java's date and time patterns (`yyyy-MM-dd HH:mm:ss.SSSXXX`), for DATE_FORMAT, TO_TIMESTAMP and their relatives.
//!
//! `compile` turns a pattern into `items`, which `format` writes and `parse` reads. Names and weeks are those of the
//! locale en-US. A letter that is not supported is an error when the pattern is compiled.

mod compile;
mod fixed;
mod format;
mod items;
mod parse;

pub use compile::pattern_letters;
pub use items::{DateTimePattern, PatternDialect, PatternZone};
pub use parse::ParsedTime;
