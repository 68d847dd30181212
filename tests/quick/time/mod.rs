//! Event time, watermarks and late rows.

pub mod event_time;
pub mod files;
mod history;
pub mod late;
