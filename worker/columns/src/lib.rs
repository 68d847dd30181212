//! Columnar data: batches and other stream elements, event time, keys, and expressions over columns.

pub mod debloat;
pub mod error;
pub mod expr;
pub mod frame;
#[cfg(feature = "vision")]
pub mod images;
pub mod keys;
pub mod module;
pub mod row_format;
pub mod select;
pub mod short_copy;
pub mod sync;
pub mod time;
