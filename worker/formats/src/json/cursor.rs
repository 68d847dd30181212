//! Scans JSON text: white space, digits, strings, values to be skipped. It is strict. In files a line end is not white
//! space, so that a broken row ends with its line; in messages it is.

use crate::field_error::{FieldParseError, FieldParseResult, problem};
use crate::limits::RecordExpansion;
use ef_proto::connector::NonFinitePolicy;
use ef_scan::short_number::{HIGH, ShortJsonNumber, parse_short_number, read_word, special_bytes};
use std::fmt::Write;

/// Largest depth of arrays and objects.
pub(super) const DEPTH_MAX: u32 = 64;

/// A position in JSON text, with methods that read or skip the token there.
pub(crate) struct JsonCursor<'a> {
    pub input: &'a [u8],
    pub at: usize,
    /// Whether a JSON value that its column cannot hold becomes NULL instead of an error.
    pub lenient: bool,
    /// Whether line ends count as white space.
    pub multiline: bool,
    /// The word for the input in the error "the end of the …": "line", "file" or "message".
    pub whole: &'static str,
    /// How `NaN` and `Infinity` are read, which are not valid JSON.
    pub non_finite: Option<NonFinitePolicy>,
    /// Whether the format has the option `'json.nan'`, so that error messages can suggest it.
    pub has_nan_option: bool,
    /// Number of values that became NULL because they could not be read.
    pub nulled: u64,
    pub first_nulled: Option<Box<FieldParseError>>,
    pub expansion: RecordExpansion,
}

impl<'a> JsonCursor<'a> {
    pub fn new(input: &'a [u8]) -> JsonCursor<'a> {
        JsonCursor {
            input,
            at: 0,
            lenient: false,
            multiline: false,
            whole: "line",
            non_finite: None,
            has_nan_option: false,
            nulled: 0,
            first_nulled: None,
            expansion: RecordExpansion::default(),
        }
    }

    /// The byte at the cursor, or `\n` at the end of the input.
    #[inline(always)]
    pub fn peek(&self) -> u8 {
        match self.input.get(self.at) {
            Some(&byte) => byte,
            None => b'\n',
        }
    }

    #[inline(always)]
    pub fn space(&mut self) {
        loop {
            match self.peek() {
                b' ' | b'\t' | b'\r' => self.at += 1,
                b'\n' if self.multiline && self.at < self.input.len() => self.at += 1,
                _ => return,
            }
        }
    }

    /// Resets the count of this row's values that became NULL to `count`, forgetting the later ones.
    pub fn keep_nulled(&mut self, count: u64) {
        self.nulled = count;
        if count == 0 {
            self.first_nulled = None;
        }
    }

    /// The error for an unexpected text at the cursor.
    #[cold]
    #[inline(never)]
    pub fn unexpected(&self, expected: &str) -> Box<FieldParseError> {
        let mut reason = format!("expected {expected}, found ");
        let rest = self.input.get(self.at..).unwrap_or_default();
        match rest.first() {
            None => {
                let _ = write!(reason, "the end of the {}", self.whole);
            }
            Some(b'\n') => reason.push_str("the end of the line"),
            Some(b'{') => reason.push_str("an object"),
            Some(b'[') => reason.push_str("an array"),
            Some(&first) => {
                let ends = |byte: &u8| match first {
                    b'"' => matches!(byte, b'"' | b'\n'),
                    _ => matches!(byte, b',' | b'}' | b']' | b' ' | b'\r' | b'\n'),
                };
                let length = rest.iter().skip(1).position(ends).map_or(rest.len(), |at| at + 1);
                let length = (length + (first == b'"') as usize).min(rest.len());
                let text = String::from_utf8_lossy(&rest[..length.min(200)]);
                let cut = if text.chars().count() > 40 { "..." } else { "" };
                let text: String = text.chars().take(40).collect();
                let plain = !text.chars().any(char::is_control);
                let _ = if plain { write!(reason, "{text}{cut}") } else { write!(reason, "{text:?}{cut}") };
                if self.non_finite.is_none() && self.word_for_number().is_some() {
                    reason.push_str(if self.has_nan_option {
                        ", which 'json.nan' = 'null' or 'keep' accepts"
                    } else {
                        ", which is not valid JSON"
                    });
                }
            }
        }
        problem(reason)
    }

    /// Reads a number of at most 18 digits without an exponent. None for anything else, and the cursor stays.
    #[inline(always)]
    pub fn short(&mut self) -> Option<ShortJsonNumber> {
        let (number, end) = parse_short_number(self.input, self.at)?;
        self.at = end;
        Some(number)
    }

    /// The text of a number, by JSON's grammar.
    pub fn number(&mut self) -> FieldParseResult<&'a [u8]> {
        let start = self.at;
        let run = |at: &mut usize| {
            let from = *at;
            while self.input.get(*at).is_some_and(u8::is_ascii_digit) {
                *at += 1;
            }
            *at - from
        };

        let mut at = start + (self.peek() == b'-') as usize;
        let whole = at;
        let count = run(&mut at);
        if count == 0 {
            return Err(self.unexpected("a number"));
        }

        if count > 1 && self.input[whole] == b'0' {
            return Err(problem(format!(
                "a number may not begin with 0: {}",
                String::from_utf8_lossy(&self.input[start..at.min(start + 40)])
            )));
        }

        if self.input.get(at) == Some(&b'.') {
            at += 1;
            if run(&mut at) == 0 {
                return Err(problem("a number needs a digit after its point"));
            }
        }

        if matches!(self.input.get(at), Some(b'e' | b'E')) {
            at += 1;
            if matches!(self.input.get(at), Some(b'+' | b'-')) {
                at += 1;
            }
            if run(&mut at) == 0 {
                return Err(problem("a number needs a digit in its exponent"));
            }
        }

        self.at = at;
        Ok(&self.input[start..at])
    }

    /// The end of the run of plain characters from `at` on (at a quote, a backslash or a control character), and
    /// whether all are ASCII.
    #[inline(always)]
    fn plain_run(&self, mut at: usize) -> (usize, bool) {
        let mut high = 0;
        while let Some(word) = read_word(self.input, at) {
            let stop = special_bytes(word);
            if stop != 0 {
                let bits = stop.trailing_zeros() - 7;
                high |= word & HIGH & !(u64::MAX << bits);
                return (at + bits as usize / 8, high == 0);
            }
            high |= word & HIGH;
            at += 8;
        }

        while let Some(&byte) = self.input.get(at) {
            if byte == b'"' || byte == b'\\' || byte < 0x20 {
                break;
            }
            high |= (byte & 0x80) as u64;
            at += 1;
        }
        (at, high == 0)
    }

    /// Reads the string whose opening quote is at the cursor, and checks that it is UTF-8. None if it has escapes, and
    /// the cursor stays.
    #[inline(always)]
    pub fn plain_string(&mut self) -> FieldParseResult<Option<&'a [u8]>> {
        let start = self.at + 1;
        let (end, ascii) = self.plain_run(start);
        match self.input.get(end) {
            Some(b'"') => {
                let content = &self.input[start..end];
                if !ascii {
                    utf8(content)?;
                }
                self.at = end + 1;
                Ok(Some(content))
            }
            Some(b'\\') => Ok(None),
            other => Err(broken_string(other)),
        }
    }

    /// Appends the string whose opening quote is at the cursor, with its escapes resolved.
    #[inline(never)]
    pub fn escaped_string(&mut self, out: &mut Vec<u8>) -> FieldParseResult<()> {
        let mut at = self.at + 1;
        loop {
            let (end, ascii) = self.plain_run(at);
            let run = &self.input[at..end];
            if !ascii {
                utf8(run)?;
            }

            match self.input[at..].first_chunk::<16>() {
                // Runs between escapes are short, and a copy of fixed size needs no call.
                Some(sixteen) if run.len() <= 16 => {
                    out.extend_from_slice(sixteen);
                    out.truncate(out.len() - 16 + run.len());
                }
                _ => out.extend_from_slice(run),
            }

            match self.input.get(end) {
                Some(b'\\') if self.input.get(end + 1) == Some(&b'"') => {
                    out.push(b'"');
                    at = end + 2;
                }
                Some(b'"') => {
                    self.at = end + 1;
                    return Ok(());
                }
                Some(b'\\') => at = self.escape(end + 1, out)?,
                other => return Err(broken_string(other)),
            }
        }
    }

    /// Resolves the escape whose letter is at `at`, and returns its end.
    fn escape(&self, at: usize, out: &mut Vec<u8>) -> FieldParseResult<usize> {
        let letter = match self.input.get(at) {
            Some(b'u') => {
                let first = self.hex(at + 1)?;
                let (code, end) = match first {
                    0xd800..=0xdbff => {
                        let second = match self.input.get(at + 5..at + 7) {
                            Some(b"\\u") => self.hex(at + 7)?,
                            _ => 0,
                        };
                        if !(0xdc00..=0xdfff).contains(&second) {
                            return Err(problem(format!(
                                "a JSON string has only half of a surrogate pair: \\u{first:04x}"
                            )));
                        }
                        (0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00), at + 11)
                    }
                    _ => (first, at + 5),
                };

                let Some(char) = char::from_u32(code) else {
                    return Err(problem(format!("a JSON string has only half of a surrogate pair: \\u{first:04x}")));
                };

                out.extend_from_slice(char.encode_utf8(&mut [0; 4]).as_bytes());
                return Ok(end);
            }
            Some(&byte @ (b'"' | b'\\' | b'/')) => byte,
            Some(b'b') => 8,
            Some(b'f') => 12,
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b't') => b'\t',
            Some(&byte) if byte >= 0x20 => {
                return Err(problem(format!("unknown escape \\{} in a string", byte.escape_ascii())));
            }
            other => return Err(broken_string(other)),
        };

        out.push(letter);
        Ok(at + 1)
    }

    fn hex(&self, at: usize) -> FieldParseResult<u32> {
        let digits = self.input.get(at..at + 4).filter(|digits| digits.iter().all(u8::is_ascii_hexdigit));
        let text = digits.and_then(|digits| std::str::from_utf8(digits).ok());
        text.and_then(|text| u32::from_str_radix(text, 16).ok())
            .ok_or_else(|| problem("\\u in a string needs four hexadecimal digits"))
    }

    /// Reads the given word: `null`, `true` or `false`. False: there is something else.
    #[inline]
    pub fn literal(&mut self, text: &[u8]) -> bool {
        let here = self.input[self.at..].starts_with(text);
        self.at += if here { text.len() } else { 0 };
        here
    }

    /// Finds `NaN`, `nan`, `Infinity`, `-inf` or the like at the cursor, as some devices and scripts write them
    /// without quotes. Returns the length and the name.
    #[cold]
    fn word_for_number(&self) -> Option<(usize, &'static str)> {
        let rest = self.input.get(self.at..).unwrap_or_default();
        let sign = matches!(rest.first(), Some(b'-' | b'+')) as usize;
        let letters = rest[sign..].iter().take(10).take_while(|byte| byte.is_ascii_alphanumeric()).count();
        let name = match rest[sign..sign + letters].to_ascii_lowercase().as_slice() {
            b"nan" => "NaN",
            b"inf" | b"infinity" if rest[0] == b'-' => "-Infinity",
            b"inf" | b"infinity" => "Infinity",
            _ => return None,
        };
        Some((sign + letters, name))
    }

    /// Consumes `NaN`, `Infinity` or the like and returns its name. For anything else returns None without moving the cursor.
    pub fn take_word_for_number(&mut self) -> Option<&'static str> {
        let (length, name) = self.word_for_number()?;
        self.at += length;
        Some(name)
    }

    /// Reads the key at the cursor into `name`, and moves the cursor to its value.
    pub fn key(&mut self, name: &mut Vec<u8>) -> FieldParseResult<()> {
        if self.peek() != b'"' {
            return Err(self.unexpected("a key in double quotes"));
        }
        name.clear();
        self.escaped_string(name)?;
        self.colon()
    }

    /// Skips the colon after a key, and the space around it.
    #[inline(always)]
    pub fn colon(&mut self) -> FieldParseResult<()> {
        self.space();
        if self.peek() != b':' {
            return Err(self.unexpected("a colon after the key"));
        }
        self.at += 1;
        self.space();
        Ok(())
    }

    /// Skips any value, and checks it as strictly as one that is read.
    pub fn skip(&mut self, depth: u32) -> FieldParseResult<()> {
        match self.peek() {
            b'"' => self.skip_string(),
            b'-' if self.skips_word() => Ok(()),
            b'-' | b'0'..=b'9' => match self.short() {
                Some(_) => Ok(()),
                None => self.number().map(drop),
            },
            b'{' => {
                self.open(depth)?;
                let mut first = true;
                while self.more(b'}', &mut first)? {
                    if self.peek() != b'"' {
                        return Err(self.unexpected("a key in double quotes"));
                    }
                    self.skip_string()?;
                    self.colon()?;
                    self.skip(depth + 1)?;
                }
                Ok(())
            }
            b'[' => {
                self.open(depth)?;
                let mut first = true;
                while self.more(b']', &mut first)? {
                    self.skip(depth + 1)?;
                }
                Ok(())
            }
            _ if self.literal(b"null") || self.literal(b"true") || self.literal(b"false") => Ok(()),
            _ if self.skips_word() => Ok(()),
            _ => Err(self.unexpected("a value")),
        }
    }

    fn skips_word(&mut self) -> bool {
        let digit = self.input.get(self.at + 1).is_some_and(u8::is_ascii_digit);
        (self.lenient || self.non_finite.is_some()) && !digit && self.take_word_for_number().is_some()
    }

    #[inline(always)]
    fn skip_string(&mut self) -> FieldParseResult<()> {
        if self.plain_string()?.is_none() {
            self.escaped_string(&mut Vec::new())?;
        }
        Ok(())
    }

    /// The content of the string at the cursor: a part of the input, or in `scratch` if it has escapes.
    #[inline(always)]
    pub fn string<'s>(&mut self, scratch: &'s mut Vec<u8>) -> FieldParseResult<&'s [u8]>
    where
        'a: 's,
    {
        if let Some(text) = self.plain_string()? {
            return Ok(text);
        }
        scratch.clear();
        self.escaped_string(scratch)?;
        Ok(scratch)
    }

    /// Moves the cursor into the array or object that begins here.
    #[inline(always)]
    pub fn open(&mut self, depth: u32) -> FieldParseResult<()> {
        if depth > DEPTH_MAX {
            return Err(problem(format!("the JSON is nested deeper than {DEPTH_MAX} levels")));
        }
        self.at += 1;
        self.space();
        Ok(())
    }

    /// Advances to the next element of an array or object. Returns false, with the cursor after the `close` bracket, if
    /// there is none.
    #[inline(always)]
    pub fn more(&mut self, close: u8, first: &mut bool) -> FieldParseResult<bool> {
        let mut byte = self.peek();
        if matches!(byte, b' ' | b'\t' | b'\r' | b'\n') {
            self.space();
            byte = self.peek();
        }
        if byte == close {
            self.at += 1;
            return Ok(false);
        }
        if std::mem::take(first) {
            return Ok(true);
        }
        if byte != b',' {
            return Err(self.unexpected(if close == b'}' { "a comma or }" } else { "a comma or ]" }));
        }

        self.at += 1;
        self.space();
        if self.peek() == close {
            return Err(self.unexpected("a value after the comma"));
        }
        Ok(true)
    }
}

#[cold]
#[inline(never)]
fn broken_string(byte: Option<&u8>) -> Box<FieldParseError> {
    match byte {
        None | Some(b'\n') => problem("a string is not closed before the end of the line"),
        Some(byte) => problem(format!("a control character in a string must be escaped: \\u{byte:04x}")),
    }
}

#[cold]
#[inline(never)]
fn utf8(bytes: &[u8]) -> FieldParseResult<()> {
    match std::str::from_utf8(bytes) {
        Ok(_) => Ok(()),
        Err(_) => Err(problem("a string is not UTF-8")),
    }
}
