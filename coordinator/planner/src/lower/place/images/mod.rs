//! Keeps images at the tier that reads them (`'residency.images'`).
//!
//! [`operators`] and [`expressions`] find what each value depends on, and [`tables`] which of that is an image.
//! [`adapt`] changes the job where that keeps its images in place, and [`check`] refuses it if one could still leave.

pub mod adapt;
pub mod check;
mod expressions;
mod operators;
mod tables;
mod value;
