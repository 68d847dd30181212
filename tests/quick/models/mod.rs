//! Models are run, trained and rolled out.

mod anomaly_recipes;
pub mod learning;
