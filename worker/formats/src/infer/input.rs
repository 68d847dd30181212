//! Reads a file or message in any supported encoding as UTF-8, a window at a time.

use crate::charset::{self, DetectedEncoding, TextEncoding};
use crate::decode::{FileHead, HEAD_BYTES, LINE_BYTES};
use crate::error::{Error, Result};
use crate::signature::binary_file;
use ef_proto::connector::TextCharset;
use std::io::Read;

/// The text of a file or message.
pub struct TextInput<'a> {
    reader: &'a mut dyn Read,
    encoding: TextEncoding,
    /// Bytes that are read but not converted yet, such as half a character.
    pending: Vec<u8>,
    /// The text that is not consumed yet.
    pub(super) window: Vec<u8>,
    /// Whether the window reaches to the end of the input.
    pub(super) is_complete: bool,
}

impl<'a> TextInput<'a> {
    pub fn new(reader: &'a mut dyn Read) -> TextInput<'a> {
        TextInput { reader, encoding: TextEncoding::Utf8, pending: Vec::new(), window: Vec::new(), is_complete: false }
    }

    /// Detects the encoding as the decoders do, and fills the window for the first time.
    pub(super) fn read_head(&mut self, charset: TextCharset) -> Result<FileHead<'_>> {
        self.read_bytes(HEAD_BYTES)?;
        if let Some(reason) = binary_file(&self.pending) {
            return Err(Error::invalid(reason));
        }

        let DetectedEncoding { coding, mark } = charset::detect(&self.pending, charset).map_err(|name| {
            Error::invalid(format!("the text is encoded as {name}, which is not supported; save it as UTF-8"))
        })?;
        let is_undecided = coding == TextEncoding::Utf8 && mark == 0 && charset == TextCharset::Auto;
        self.encoding = if is_undecided { charset::detect_bytes(&self.pending) } else { coding };
        self.pending.drain(..mark);

        self.convert_pending();
        Ok(FileHead { bytes: &self.window, whole: self.is_complete, last: true })
    }

    /// Drops the first `consumed` bytes of the window, and appends more text.
    pub(super) fn advance(&mut self, consumed: usize) -> Result<()> {
        self.window.drain(..consumed);
        if self.window.len() > LINE_BYTES {
            return Err(Error::invalid(format!("a record is longer than {} MiB", LINE_BYTES >> 20)));
        }

        // Doubling keeps the attempts to parse a long record linear.
        self.read_bytes(HEAD_BYTES.max(self.window.len()))?;
        self.convert_pending();
        Ok(())
    }

    fn read_bytes(&mut self, wanted: usize) -> Result<()> {
        let count = Read::take(&mut *self.reader, wanted as u64).read_to_end(&mut self.pending);
        self.is_complete = count.map_err(|error| Error::invalid(error.to_string()))? < wanted;
        Ok(())
    }

    fn convert_pending(&mut self) {
        let start = self.window.len();
        self.encoding.decode(&self.pending, &mut self.window);
        self.pending.drain(..self.encoding.bytes_of(&self.window[start..]));
    }
}
