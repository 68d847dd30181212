//! Event time: parsing and formatting of civil time, merging of watermarks over channels or partitions, and the local
//! time of windows.

pub mod civil;
pub mod forms;
mod merge;
mod pause;
mod wall;

pub use merge::{Change, Merge};
pub use pause::Pause;
pub use wall::Wall;
