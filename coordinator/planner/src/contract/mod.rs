//! The arguments and the result of planning. Also compiled into standalone binaries, which have no planner.

pub mod edition;
pub mod inspector;
pub mod options;
pub mod planned;
pub mod whole_sql;
