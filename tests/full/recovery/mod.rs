//! Jobs resume from their checkpoints, and every row counts once.

pub mod changed_windows;
pub mod object_stores;
pub mod run;
