//! The arguments and the result of planning. A program without the planner has them too.

pub mod edition;
pub mod inspector;
pub mod options;
pub mod planned;
