//! Event time: parsing and formatting of civil time, merging of watermarks over channels or partitions, and the local
//! time of windows.

pub mod civil;
mod idle_time;
pub mod lenient;
mod merge;
mod wall;

pub use idle_time::IdleEventTime;
pub use merge::{ChannelGroup, WatermarkChange, WatermarkMerger};
pub use wall::WindowTimeZone;
