//! Reads a state file in chunks and verifies it against its manifest. Corruption is detected before the last chunk is
//! returned. Each chunk is a separate request with its own retries.

use crate::{PART_BYTES, Result, StoreRoot, blocking, unavailable};
use bytes::{Bytes, BytesMut};
use ef_proto::checkpoint::StateFile;
use ef_proto::error::{Error, ErrorCode};
use object_store::path::Path as ObjectPath;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// Where a checkpoint state file is read from: an object store or a local file.
#[derive(Clone)]
pub enum ContentOrigin {
    /// The object at the file's path in this store.
    Object(StoreRoot),
    /// A local file.
    File(PathBuf),
    Held(Bytes),
}

/// A reader that returns a checkpoint's state file in chunks, and verifies its size and CRC against the checkpoint manifest.
pub struct StateFileReader {
    origin: ContentOrigin,
    file: StateFile,
    read: u64,
    crc: crc32fast::Hasher,
}

/// Returns an object's size and one range of it.
async fn get(root: &StoreRoot, object: &ObjectPath, range: Range<u64>) -> object_store::Result<(u64, Bytes)> {
    if range.is_empty() {
        return Ok((root.store.head(object).await?.size, Bytes::new()));
    }
    let found = root.store.get_opts(object, GetOptions::new().with_range(Some(range))).await?;
    Ok((found.meta.size, found.bytes().await?))
}

impl StateFileReader {
    pub fn new(origin: ContentOrigin, file: &StateFile) -> StateFileReader {
        StateFileReader { origin, file: file.clone(), read: 0, crc: crc32fast::Hasher::new() }
    }

    /// The size of the next chunk; 0 after the last one.
    pub fn next_bytes(&self) -> usize {
        (self.file.bytes - self.read).min(PART_BYTES as u64) as usize
    }

    /// Reads the next chunk. Returns `None` at the end, and immediately for an empty file.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        let end = self.read + self.next_bytes() as u64;
        if self.read == end {
            if end == 0 {
                self.read(0..0).await?;
                self.check_crc()?;
            }
            return Ok(None);
        }

        let piece = self.read(self.read..end).await?;
        self.crc.update(&piece);
        self.read = end;
        if end == self.file.bytes {
            self.check_crc()?;
        }
        Ok(Some(piece))
    }

    /// Reads all remaining content.
    pub async fn rest(&mut self) -> Result<Bytes> {
        let Some(first) = self.next().await? else { return Ok(Bytes::new()) };
        if self.next_bytes() == 0 {
            return Ok(first);
        }
        let mut content = BytesMut::with_capacity((self.file.bytes - self.read) as usize + first.len());
        content.extend_from_slice(&first);
        while let Some(piece) = self.next().await? {
            content.extend_from_slice(&piece);
        }
        Ok(content.freeze())
    }

    pub async fn read(&self, range: Range<u64>) -> Result<Bytes> {
        match &self.origin {
            ContentOrigin::Object(root) => self.read_object(root, range).await,
            ContentOrigin::File(path) => {
                let from = path.clone();
                let mut piece = vec![0; (range.end - range.start) as usize];
                let read = blocking(move || File::open(from)?.read_exact_at(&mut piece, range.start).map(|()| piece));
                let failed = |e| Error::new(ErrorCode::Unavailable, format!("cannot read `{}`: {e}", path.display()));
                read.await.map(Bytes::from).map_err(failed)
            }
            ContentOrigin::Held(bytes) => Ok(bytes.slice(range.start as usize..range.end as usize)),
        }
    }

    async fn read_object(&self, root: &StoreRoot, range: Range<u64>) -> Result<Bytes> {
        let object = root.object(&self.file.path);
        let expected = range.end - range.start;
        let (size, piece) = match root.retry(|| get(root, &object, range.clone())).await {
            Ok(read) => read,
            Err(error) => match root.store.head(&object).await {
                // Detect a truncated object by its size, because each store rejects a range beyond the object's end
                // with a different error.
                Ok(found) if found.size != self.file.bytes => (found.size, Bytes::new()),
                _ => return Err(self.unreadable(root, &error)),
            },
        };

        if size != self.file.bytes || piece.len() as u64 != expected {
            return Err(self.damaged(&format!("has {size} bytes instead of {}", self.file.bytes)));
        }
        Ok(piece)
    }

    fn check_crc(&self) -> Result<()> {
        let found = self.crc.clone().finalize();
        let expected = self.file.crc32;
        if found == expected {
            Ok(())
        } else {
            Err(self.damaged(&format!("its crc32 is {found:08x} instead of {expected:08x}")))
        }
    }

    fn shown(&self) -> String {
        match &self.origin {
            ContentOrigin::Object(root) => root.show(&self.file.path),
            ContentOrigin::File(path) => path.display().to_string(),
            ContentOrigin::Held(_) => self.file.path.clone(),
        }
    }

    fn damaged(&self, how: &str) -> Error {
        Error::corrupt(format!("state file `{}` is damaged: {how}", self.shown()))
    }

    fn unreadable(&self, root: &StoreRoot, error: &object_store::Error) -> Error {
        let shown = root.show(&self.file.path);
        match error {
            object_store::Error::NotFound { .. } => {
                Error::new(ErrorCode::NotFound, format!("state file `{shown}` does not exist"))
            }
            e => unavailable(&format!("cannot read `{shown}`"), e),
        }
    }
}
