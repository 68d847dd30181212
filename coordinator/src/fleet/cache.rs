//! The compressed binaries of releases on a coordinator's disk, named by their hash. They arrive in parts, from a user,
//! the state store or the parent, and are served in parts, so that a transfer resumes where it has stopped.

use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::Release;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

/// The size of a part on a site's link. Only one is in flight, so that rows are not queued behind a whole release.
pub const PART_BYTES: u64 = 128 << 10;

/// Maximum number of files: one upgrade's releases for all architectures, and an upload.
const FILES_MAX: usize = 4;

pub struct ReleaseCache {
    directory: PathBuf,
    writing: Mutex<()>,
}

/// Runs a file operation off the async threads.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::new(ErrorCode::Internal, error.to_string()))?
}

impl ReleaseCache {
    pub fn new(data_dir: &Path) -> ReleaseCache {
        ReleaseCache { directory: data_dir.join("releases"), writing: Mutex::default() }
    }

    /// The path of a complete file. The release must have passed `package::check`.
    pub fn path(&self, release: &Release) -> PathBuf {
        self.directory.join(&release.sha256)
    }

    fn partial(&self, release: &Release) -> PathBuf {
        self.path(release).with_extension("partial")
    }

    fn failed(&self, error: &io::Error) -> Error {
        Error::new(ErrorCode::Unavailable, format!("cannot keep a release in `{}`: {error}", self.directory.display()))
    }

    /// The offset of the next part. It equals the release's size once the file is complete and verified.
    pub fn received(&self, release: &Release) -> u64 {
        if self.path(release).exists() {
            release.bytes
        } else {
            fs::metadata(self.partial(release)).map_or(0, |file| file.len()) % release.bytes
        }
    }

    /// Appends a part, unless it is not the next one. Returns the offset of the next part.
    pub fn append(&self, release: &Release, offset: u64, data: &[u8]) -> Result<u64, Error> {
        let (_writing, end) = (super::lock(&self.writing), offset.saturating_add(data.len() as u64));
        if offset != self.received(release) || offset == release.bytes {
            return Ok(self.received(release));
        }

        let partial = self.partial(release);
        let write = || {
            ef_store::create_directory(&self.directory)?;
            if offset == 0 {
                self.evict()?;
            }

            let mut file = File::options().create(true).write(true).truncate(offset == 0).open(&partial)?;
            file.seek(SeekFrom::Start(offset)).and_then(|_| file.write_all(data))?;
            if end < release.bytes {
                return Ok(true);
            }

            let is_whole = ef_tls::fingerprint_of(File::open(&partial)?)?.to_string() == release.sha256;
            if is_whole {
                ef_store::sync(&file).and_then(|()| fs::rename(&partial, self.path(release)))?;
            }
            Ok(is_whole)
        };

        let written = write().map_err(|error: io::Error| self.failed(&error));
        if written != Ok(true) {
            self.remove(release);
        }

        if written? {
            Ok(end)
        } else {
            Err(Error::corrupt(format!("release `{}` does not match its hash", release.version)))
        }
    }

    /// Reads a part. None if the file is not complete.
    pub fn read(&self, release: &Release, offset: u64, bytes: u64) -> Result<Option<Vec<u8>>, Error> {
        let mut part = Vec::new();
        let read = File::open(self.path(release)).and_then(|mut file| {
            file.seek(SeekFrom::Start(offset)).and_then(|_| file.take(bytes).read_to_end(&mut part))
        });
        match read {
            Ok(_) => Ok(Some(part)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.failed(&error)),
        }
    }

    pub fn remove(&self, release: &Release) {
        // A file that stays is evicted later.
        let _ = [self.path(release), self.partial(release)].map(fs::remove_file);
    }

    /// Deletes the oldest files, so that another one fits.
    fn evict(&self) -> io::Result<()> {
        let files = fs::read_dir(&self.directory)?.flatten();
        let mut files: Vec<_> =
            files.filter_map(|file| Some((file.metadata().ok()?.modified().ok()?, file.path()))).collect();
        files.sort();
        files.iter().rev().skip(FILES_MAX - 1).try_for_each(|(_, path)| fs::remove_file(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_resumes_and_a_damaged_one_starts_again() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let release = Release { sha256: ef_tls::fingerprint(b"abcdef").to_string(), bytes: 6, ..Release::default() };
        let append = |offset, data: &[u8]| {
            ReleaseCache::new(directory.path()).append(&release, offset, data).map_err(|e| e.code)
        };
        assert_eq!([append(0, b"abc"), append(0, b"abc"), append(3, b"xyz")], [Ok(3), Ok(3), Err(ErrorCode::Corrupt)]);
        assert_eq!(
            [append(3, b"def"), append(0, b"abc"), append(3, b"def"), append(0, b"")],
            [Ok(0), Ok(3), Ok(6), Ok(6)]
        );
        assert_eq!(ReleaseCache::new(directory.path()).read(&release, 4, 9), Ok(Some(b"ef".to_vec())));
    }
}
