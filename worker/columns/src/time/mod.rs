//! Event time: parsing and formatting of civil time, merging of watermarks over channels or partitions, and the local
//! time of windows.

pub mod civil;
pub mod lenient;
mod merge;
mod idle_time;
mod wall;

pub use merge::{WatermarkChange, WatermarkMerger};
pub use idle_time::IdleEventTime;
pub use wall::WindowTimeZone;
