//! Tests of cameras and image models that take minutes.

mod defects;
mod runtimes;
mod sites;
mod videos;
