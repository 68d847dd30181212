//! Lists and decompresses a table's files for schema inference, as the source would.

use super::bytes::DecompressingReader;
use super::listing::{self, FileCodec, ListedFile, MissingFilePolicy};
use super::options::FilesystemOptions;
use crate::error::{Error, ErrorContext, Result};
use ef_proto::connector::TableOptions;
use std::io::{self, Read};
use std::sync::Arc;

pub struct SampledFile(ListedFile);

impl SampledFile {
    pub fn list(mut options: TableOptions) -> Result<Vec<SampledFile>> {
        let source = FilesystemOptions::parse(&mut options)?.source;
        let files = listing::list(&source.path, source.compression, MissingFilePolicy::Refused)?;

        if let Some(pipe) = files.iter().find(|file| !file.regular) {
            return Err(Error::invalid(format!(
                "\"{}\" is a pipe or a device, which cannot be read twice; save its content to a file",
                pipe.path
            )));
        }
        Ok(files.into_iter().map(SampledFile).collect())
    }

    pub fn path(&self) -> &str {
        &self.0.path
    }

    pub fn open(&self) -> Result<FileContent> {
        let reader = listing::open(self.path())
            .and_then(|file| DecompressingReader::open(Arc::new(file), true, self.0.codec, 0))
            .invalid(|| "cannot open it".into())?;
        Ok(FileContent { reader, codec: self.0.codec, has_content: false })
    }
}

/// The content of a file. A truncated archive just ends: the source reports it, or keeps its rows if the options allow that.
pub struct FileContent {
    reader: DecompressingReader,
    codec: FileCodec,
    has_content: bool,
}

impl Read for FileContent {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.reader.read(buffer) {
            Err(error) if self.codec != FileCodec::Plain && self.has_content && error.raw_os_error().is_none() => Ok(0),
            result => result.inspect(|_| self.has_content = true),
        }
    }
}
