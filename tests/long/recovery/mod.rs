//! Jobs resume from their checkpoints, and every row counts once.

mod early_commits;
mod operators;
mod process_functions;
mod slow_store;
