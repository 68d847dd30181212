//! The identity that a site stores beside its log: the stream and site that the rows belong to, the log's generation (a
//! fencing token from the parent site), and the log's history of job starts.

use crate::error::{Error, ErrorContext, Result};
use crate::journal::read_or_keep_aside;
use ef_proto::connector::BridgeSinkOptions as Options;
use ef_proto::wire::generated::bridge::Start;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::Path;

const FILE: &str = "site.json";

/// The identity of a site's log of outgoing rows, by which the parent site recognises it: stream name, site name,
/// fencing token and the job starts that wrote it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StreamIdentity {
    pub stream: String,
    pub site: String,
    /// The log's fencing token. 0: the parent site has not assigned one yet.
    pub generation: u64,
    pub starts: Vec<Start>,
}

impl StreamIdentity {
    pub fn new(stream: &str, site: &str) -> StreamIdentity {
        StreamIdentity { stream: stream.into(), site: site.into(), generation: 0, starts: Vec::new() }
    }

    pub fn read(directory: &Path) -> Result<Option<StreamIdentity>> {
        read_json_file(directory, FILE)
    }

    /// Stores the log's identity, and returns when the file is durable.
    pub fn write(&self, directory: &Path) -> Result<()> {
        write_durably(directory, FILE, self)
    }

    /// Fails if the table's options name another stream or site than the one that the stored rows were written for.
    pub fn check_matches_options(&self, options: &Options) -> Result<()> {
        if self.stream == options.stream && self.site == options.site {
            return Ok(());
        }

        Err(Error::invalid(format!(
            "the log of outgoing rows on this machine belongs to stream '{}' and site '{}', and has rows \
             that may not have arrived at the parent site; leave the options as they were, or start the job \
             from scratch in another state directory",
            self.stream, self.site
        )))
    }
}

/// Replaces the file atomically: after a crash it has the old or the new content.
pub fn write_durably(directory: &Path, name: &str, value: &impl Serialize) -> Result<()> {
    let path = directory.join(name);
    let new = directory.join(format!("{name}.new"));
    let failed = || format!("cannot write `{}`", path.display());
    let bytes = ef_store::append_checksum(serde_json::to_vec(value).internal(failed)?);

    ef_store::replace_file(&path, &new, &bytes).unavailable(failed)
}

/// The value that [`write_durably`] has written. None: there is no such file, or it is damaged.
pub fn read_json_file<T: DeserializeOwned>(directory: &Path, name: &str) -> Result<Option<T>> {
    let path = directory.join(name);
    let decode = |content: &[u8]| serde_json::from_slice(content).ok();
    let content = read_or_keep_aside(&path, &|content| decode(content).is_some());
    Ok(content.unavailable(|| format!("cannot read `{}`", path.display()))?.and_then(|content| decode(&content)))
}
