//! Infers the declaration of a table from its input, for `efctl`. Jobs never infer schemas.
//!
//! `ef_formats::infer` chooses the types. This module supplies it with `files`, or with the `messages` that `capture` has
//! received, and then decodes the sample with the declaration. That validates it, and measures the `disorder` of its times.

mod capture;
mod declaration;
mod disorder;
mod files;
mod messages;

pub use capture::{CapturedMessages, capture_messages};
pub use files::{infer_file_table, sample_files};
pub use messages::infer_message_table;
