//! Adapts text in any encoding to decoders that read UTF-8. Only this module converts the characters of files and
//! messages.
//!
//! The encoding is detected once per file or message. UTF-8 is passed on unchanged. Other text is converted into a
//! buffer, and the decoder's offsets are converted back to those of the file.

use super::charset::{self, DetectedEncoding, TextEncoding};
use super::decode::{
    DecodeError, DecodeProgress, DecodeStartPosition, DecodeStopReason, DetectedFileFormat, FileHead,
    NulledFieldErrors, RowDecoder,
};
use crate::error::Result;
use crate::file_layout::CsvLayout;
use arrow_array::RecordBatch;
use ef_proto::connector::{OnError, TextCharset};
use ef_proto::rpc::InputWarning;
use std::sync::Arc;

/// Wraps a decoder of UTF-8 text, and converts input in other character encodings for it.
pub(super) struct TranscodingDecoder<D> {
    decoder: D,
    charset: TextCharset,
    /// The name of the table option that sets the character encoding, if the format has one.
    option: Option<&'static str>,
    /// The encoding of the current file.
    coding: TextEncoding,
    /// Bytes before the file's first row, and the line ends among them.
    preamble: u64,
    preamble_lines: u64,
    text: Vec<u8>,
    /// Whether messages may be binary, so that only files are converted.
    has_binary_messages: bool,
}

/// The result of decoding text; the error describes the row that could not be decoded.
type Parse<T> = std::result::Result<T, Box<DecodeError>>;

impl<D: RowDecoder + 'static> TranscodingDecoder<D> {
    pub fn boxed(decoder: D, charset: TextCharset, option: Option<&'static str>) -> Box<dyn RowDecoder> {
        Box::new(Self::new(decoder, charset, option))
    }

    /// Converts files, and passes messages on unchanged.
    pub fn for_files(decoder: D) -> Box<dyn RowDecoder> {
        Box::new(TranscodingDecoder { has_binary_messages: true, ..Self::new(decoder, TextCharset::Auto, None) })
    }

    fn new(decoder: D, charset: TextCharset, option: Option<&'static str>) -> TranscodingDecoder<D> {
        let preamble = 0;
        let preamble_lines = 0;
        let text = Vec::new();
        TranscodingDecoder {
            decoder,
            charset,
            option,
            coding: TextEncoding::Utf8,
            preamble,
            preamble_lines,
            text,
            has_binary_messages: false,
        }
    }
}

impl<D: RowDecoder> TranscodingDecoder<D> {
    fn detect(&self, bytes: &[u8]) -> Parse<DetectedEncoding> {
        charset::detect(bytes, self.charset).map_err(|name| {
            let reason = format!("the text is encoded as {name}, which is not supported; save it as UTF-8");
            Box::new(DecodeError { fatal: true, ..DecodeError::new(0, 0, None, reason, b"") })
        })
    }

    /// The slow path of `decode`: skips the preamble, and transcodes text that is not UTF-8.
    #[cold]
    fn decode_other(&mut self, input: &[u8], last: bool) -> DecodeProgress {
        let skip = self.preamble as usize;
        if input.len() < skip && !last {
            return DecodeProgress {
                consumed: 0,
                lines: 0,
                stop: DecodeStopReason::Input,
                nulled: NulledFieldErrors::default(),
            };
        }

        let (before, rows) = input.split_at(skip.min(input.len()));
        let lines = if before.len() == skip {
            std::mem::take(&mut self.preamble_lines)
        } else {
            memchr::memchr_iter(b'\n', before).count() as u64
        };
        self.preamble -= before.len() as u64;

        let mut decoded = match self.coding {
            TextEncoding::Utf8 => self.decoder.decode(rows, last),
            coding => self.transcode(coding, rows, last),
        };
        decoded.consumed += before.len();
        decoded.lines += lines;

        let bad = if let DecodeStopReason::Bad(error) = &mut decoded.stop { Some(error) } else { None };
        for error in bad.into_iter().chain(&mut decoded.nulled.first) {
            error.offset += before.len();
            error.line += lines;
        }
        decoded
    }

    fn transcode(&mut self, coding: TextEncoding, input: &[u8], last: bool) -> DecodeProgress {
        self.text.clear();
        coding.decode(input, &mut self.text);
        let mut decoded = self.decoder.decode(&self.text, last);
        let bytes_of = |length: usize| coding.bytes_of(&self.text[..length]);
        let bad = if let DecodeStopReason::Bad(error) = &mut decoded.stop { Some(error) } else { None };
        for error in bad.into_iter().chain(&mut decoded.nulled.first) {
            error.offset = bytes_of(error.offset);
        }

        decoded.consumed = if last && decoded.consumed == self.text.len() {
            // An incomplete character at the end of a file is not a row.
            input.len()
        } else {
            bytes_of(decoded.consumed)
        };
        decoded
    }

    #[cold]
    fn decode_other_record(&mut self, payload: &[u8], nulled: &mut NulledFieldErrors) -> Parse<usize> {
        let detected = self.detect(payload);
        let DetectedEncoding { coding, mark } =
            detected.map_err(|error| Box::new(DecodeError { fatal: false, ..*error }))?;
        let payload = &payload[mark..];
        if coding == TextEncoding::Utf8 {
            return self.decoder.decode_record(payload, nulled);
        }
        self.text.clear();
        coding.decode(payload, &mut self.text);
        self.decoder.decode_record(&self.text, nulled)
    }

    /// Adds a hint about the charset option to `error`, if a wrong character encoding may be its cause.
    #[cold]
    fn explain(&self, error: &mut DecodeError) {
        if let Some(option) = self.option.filter(|_| error.reason.contains("UTF-8")) {
            error.reason.push_str(&format!("; set '{option}' if the text has another encoding, like 'windows-1252'"));
        }
    }
}

impl<D: RowDecoder> RowDecoder for TranscodingDecoder<D> {
    fn examine(&self, head: FileHead<'_>) -> Parse<Option<DetectedFileFormat>> {
        if !head.last && charset::is_open(head.bytes) {
            return Ok(None);
        }
        if let Some(what) = super::signature::binary_file(head.bytes) {
            return Err(Box::new(DecodeError { fatal: true, ..DecodeError::new(0, 0, None, what.into(), b"") }));
        }

        let DetectedEncoding { mut coding, mark } = self.detect(head.bytes)?;
        let bytes = &head.bytes[mark..];
        if coding == TextEncoding::Utf8 && mark == 0 && self.charset == TextCharset::Auto {
            coding = charset::detect_bytes(bytes);
        }

        let mut text = Vec::new();
        let text = match coding {
            TextEncoding::Utf8 => bytes,
            _ => {
                coding.decode(bytes, &mut text);
                &text
            }
        };

        let Some(mut form) = self.decoder.examine(FileHead { bytes: text, ..head })? else { return Ok(None) };
        form.preamble = (mark + coding.bytes_of(&text[..form.preamble as usize])) as u64;
        form.coding = coding;
        if coding != TextEncoding::Utf8 {
            form.notes.insert(0, format!("read as {}", coding.name()));
        }
        Ok(Some(form))
    }

    fn begin(&mut self, form: &Arc<DetectedFileFormat>, at: DecodeStartPosition) {
        self.coding = form.coding;
        self.preamble = form.preamble.saturating_sub(at.offset);
        self.preamble_lines = form.preamble_lines;
        self.decoder.begin(form, at);
    }

    #[inline]
    fn decode(&mut self, input: &[u8], last: bool) -> DecodeProgress {
        let mut decoded = if self.coding == TextEncoding::Utf8 && self.preamble == 0 {
            self.decoder.decode(input, last)
        } else {
            self.decode_other(input, last)
        };
        if let DecodeStopReason::Bad(error) = &mut decoded.stop {
            self.explain(error);
        }
        if let Some(error) = &mut decoded.nulled.first {
            self.explain(error);
        }
        decoded
    }

    #[inline]
    fn decode_record(&mut self, payload: &[u8], nulled: &mut NulledFieldErrors) -> Parse<usize> {
        let plain = charset::is_plain(payload) && matches!(self.charset, TextCharset::Auto | TextCharset::Utf8);
        let decoded = if plain || self.has_binary_messages {
            self.decoder.decode_record(payload, nulled)
        } else {
            self.decode_other_record(payload, nulled)
        };
        decoded.map_err(|mut error| {
            self.explain(&mut error);
            error
        })
    }

    fn announce(&mut self, topic: &[u8], received_ms: i64) {
        self.decoder.announce(topic, received_ms);
    }

    fn agrees(&mut self) -> bool {
        self.decoder.agrees()
    }

    fn changed_layout(&mut self) -> Option<CsvLayout> {
        self.decoder.changed_layout()
    }

    fn notes(&mut self) -> Vec<String> {
        self.decoder.notes()
    }

    fn count_bytes(&self) -> usize {
        self.decoder.count_bytes()
    }

    fn list_warnings(&self) -> Vec<InputWarning> {
        self.decoder.list_warnings()
    }

    fn take_skipped(&mut self) -> Option<DecodeError> {
        self.decoder.take_skipped()
    }

    fn rows(&self) -> usize {
        self.decoder.rows()
    }

    fn take(&mut self) -> Result<RecordBatch> {
        self.decoder.take()
    }

    fn on_error(&self) -> OnError {
        self.decoder.on_error()
    }
}
