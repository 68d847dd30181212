//! `'connector' = 'filesystem'`. Source: one file, all files under a directory, or those that a glob matches; plain, gzip
//! or zstd. Sink: files of rows in a directory, visible when their checkpoint has completed.

mod archive;
mod bytes;
mod connector;
mod content;
#[cfg(test)]
mod csv_tests;
#[cfg(test)]
mod dialect_tests;
mod file;
mod follow;
#[cfg(test)]
mod follow_sim;
#[cfg(test)]
mod follow_tests;
mod identity;
#[cfg(test)]
mod identity_tests;
pub(crate) mod images;
mod input;
pub(crate) mod listing;
mod marker;
mod names;
mod options;
pub(crate) mod order;
pub(crate) mod parquet;
mod pending;
mod position;
mod prescan;
mod reader;
mod rewind;
mod sampled_files;
pub mod sink;
mod source;
#[cfg(test)]
mod source_tests;
mod splits;
mod survey;

pub use self::parquet::read_parquet_columns;
pub(crate) use connector::FilesystemConnector;
pub use sampled_files::{FileContent, SampledFile};
pub use source::FilesystemSource;
