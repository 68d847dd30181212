//! Lists the images that a table has published, so that retention deletes no others. It has one line of JSON for each, which
//! is durable before the image is published. A lock on its directory orders all processes that use it.

use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// An image as it was published. A file with another size or time belongs to someone else.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublishedImage {
    pub modified_ms: i64,
    /// Relative to the table's directory.
    pub name: PathBuf,
    pub bytes: u64,
}

impl PublishedImage {
    pub fn new(name: PathBuf, file: &fs::Metadata) -> PublishedImage {
        PublishedImage { modified_ms: file.mtime() * 1_000 + file.mtime_nsec() / 1_000_000, name, bytes: file.len() }
    }

    /// Whether the file is still this image. A backup may keep only the whole seconds of its time.
    pub fn matches(&self, file: &fs::Metadata) -> bool {
        file.len() == self.bytes && file.mtime() == self.modified_ms.div_euclid(1_000)
    }
}

/// The locked ledger of a table.
pub struct ImageLedger<'a> {
    path: &'a Path,
    directory: File,
}

impl ImageLedger<'_> {
    pub fn lock(path: &Path) -> io::Result<ImageLedger<'_>> {
        let directory = File::open(path.parent().unwrap_or(path))?;
        // NFS locks no directories. Concurrent processes may then lose entries, whose images stay.
        let _ = directory.lock();
        Ok(ImageLedger { path, directory })
    }

    pub fn append(&self, images: &[PublishedImage]) -> io::Result<()> {
        write_images(File::options().create(true).append(true).open(self.path)?, images)?;
        self.directory.sync_all()
    }

    /// Skips a line that a crash has cut off; its image is appended again.
    pub fn read(&self) -> io::Result<Vec<PublishedImage>> {
        let bytes = match fs::read(self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            bytes => bytes?,
        };
        Ok(bytes.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect())
    }

    pub fn replace(&self, images: &[PublishedImage]) -> io::Result<()> {
        let next = self.path.with_extension("next");
        write_images(File::create(&next)?, images)?;
        fs::rename(next, self.path)
    }
}

fn write_images(mut file: File, images: &[PublishedImage]) -> io::Result<()> {
    let mut lines = Vec::new();
    for image in images {
        lines.push(b'\n');
        serde_json::to_writer(&mut lines, image)?;
    }

    file.write_all(&lines)?;
    file.sync_data()
}
