//! Sources, sinks, lookups and their formats.

pub mod bad_rows;
pub mod changelog_files;
pub mod files;
pub mod follow;
pub mod formats;
pub mod http_sink;
pub mod http_source;
pub mod json_files;
mod recorded_cases;
pub mod text_files;
