//! Keeps images in the tier that reads them, such as the gateways beside the cameras (`'residency.images'`).
//!
//! This is a taint analysis. [`operators`] and [`expressions`] find the table columns that each value depends on, and
//! [`tables`] decides which of these are images. [`adapt`] moves operators to the images where it can, and [`check`]
//! rejects the job if an image could still reach a higher tier.

pub mod adapt;
pub mod check;
mod expressions;
pub mod operators;
pub mod tables;
mod value;
