//! `efctl` as users and their scripts call it.

pub mod bad_input;
pub mod command_line;
pub mod declarations;
pub mod demo;
mod job_tests;
mod questions;
pub mod sample;
