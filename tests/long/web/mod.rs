//! Tests that drive a browser.

mod browser;
mod cameras;
mod flink_rest;
mod page;
