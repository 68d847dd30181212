//! `efctl` as users and their scripts call it.

pub mod bad_input;
pub mod command_line;
pub mod demo;
mod questions;
