//! Tests of the leader's state machine on a scripted cluster, one guarantee per test.

mod checkpoints;
mod consent;
mod drain;
mod idle_jobs;
mod losses;
mod parts;
mod planned_moves;
mod recovery;
mod replace;
mod requests;
mod script;
mod sites;
mod stall_detection;
mod tiers;
