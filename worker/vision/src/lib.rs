//! The algorithms behind cameras and image models. Nothing here does I/O, reads a clock or knows about rows.
//!
//! An image in a column is the bytes of an image file. `header` checks such bytes, `image` decodes them, `input`
//! turns an image into a model's input, and `detect` turns the model's output into boxes. `tracker` follows boxes through
//! frames, and `patches` learns what good parts look like. All positions are shares of the image, from its top left corner.

mod assignment;
mod bmp;
mod detect;
mod draw;
mod font;
mod freeze;
mod ground;
mod header;
mod image;
mod input;
mod motion;
mod patches;
mod resize;
mod samples;
mod tiff;
mod tracker;

pub use detect::{BoundingBox, Detection, DetectionDecoder, OutputTensor, matched_share};
pub use draw::Canvas;
pub use freeze::FreezeDetector;
pub use ground::GroundPlane;
pub use header::{IMAGE_BYTES_MAX, ImageHeader, ImageKind, PIXELS_MAX};
pub use image::{JPEG_QUALITY, RgbImage};
pub use input::{ImagePlacement, InputGeometry, tiles};
pub use motion::{MotionGate, MotionSignature};
pub use patches::{PatchSample, farthest_patch};
pub use tracker::{TrackState, TrackedObject, Tracker};
