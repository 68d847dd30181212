//! Models are run, trained and rolled out.

pub mod learning;
