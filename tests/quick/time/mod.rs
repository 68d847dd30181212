//! Event time, watermarks and late rows.

pub mod event_time;
pub mod history;
pub mod late;
