//! Models are run, trained and rolled out.

pub mod boosted_trees;
pub mod import;
pub mod inference;
pub mod learners;
pub mod rollouts;
