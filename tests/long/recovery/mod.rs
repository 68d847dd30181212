//! Jobs resume from their checkpoints, and every row counts once.

mod early_commits;
mod operators;
mod slow_store;
