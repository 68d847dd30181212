//! Splits one record of delimited text into its fields.
//!
//! The splitter is not a library's, because it must know which fields were quoted (an empty field is NULL only without
//! quotes) and where every record ends. Quoted fields may contain delimiters, line ends and doubled quotes; spaces may
//! surround the quotes.

use ef_proto::connector::CsvOptions;

/// The delimiter, quote, escape and NULL literal with which CSV records are split.
#[derive(Clone, Debug)]
pub(crate) struct CsvSyntax {
    pub delimiter: u8,
    pub quote: Option<u8>,
    pub escape: Option<u8>,
    pub null_literal: Option<Vec<u8>>,
}

impl CsvSyntax {
    pub fn new(options: &CsvOptions) -> CsvSyntax {
        CsvSyntax {
            delimiter: options.delimiter,
            quote: options.quote,
            escape: options.escape,
            null_literal: options.null_literal.as_ref().map(|text| text.clone().into_bytes()),
        }
    }
}

/// A CSV record that was split into fields, whose contents share one buffer.
#[derive(Default)]
pub(crate) struct CsvRecord {
    content: Vec<u8>,
    /// The number of bytes between two fields in the buffer.
    gap: usize,
    pub fields: Vec<CsvField>,
}

/// One field of a split CSV record: where it ends in the record's buffer, and whether it was quoted or NULL.
pub(crate) struct CsvField {
    end: usize,
    pub quoted: bool,
    /// Whether the CSV field equals the NULL literal. This is checked before escapes are resolved, because a literal
    /// like `\N` contains the escape character.
    pub null: bool,
}

/// The result of splitting the next CSV record of the input into fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CsvSplitResult {
    /// A record of this many bytes, including its line end.
    Record(usize),
    /// The input ends in the middle of a CSV record.
    Part,
    /// A CSV record of this many bytes with invalid quoting, and the reason.
    Broken(usize, &'static str),
}

impl CsvRecord {
    #[inline]
    pub fn field(&self, index: usize) -> (&[u8], &CsvField) {
        let start = if index == 0 { 0 } else { self.fields[index - 1].end + self.gap };
        let piece = &self.fields[index];
        (&self.content[start..piece.end], piece)
    }

    pub fn texts(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.fields.len()).map(|index| self.field(index).0)
    }

    /// The number of fields in the CSV record, without trailing empty ones.
    pub fn filled(&self) -> usize {
        let full = |index: &usize| {
            let (text, piece) = self.field(*index);
            piece.quoted || !text.trim_ascii().is_empty()
        };
        (0..self.fields.len()).rev().find(full).map_or(0, |last| last + 1)
    }

    /// Splits a line without quotes, escapes or NULL literals, and returns its length. Most lines are such.
    fn split_plain(&mut self, marks: &CsvSyntax, input: &[u8]) -> Option<usize> {
        const LOW_BITS: u64 = u64::from_le_bytes([0x7f; 8]);
        let end = memchr::memchr3(b'\n', marks.quote.unwrap_or(b'\n'), marks.escape.unwrap_or(b'\n'), input)?;
        if input[end] != b'\n' || marks.null_literal.is_some() || matches!(marks.delimiter, b'\n' | b'\r') {
            return None;
        }

        let line = without_line_end(&input[..=end]);
        self.content.extend_from_slice(line);
        self.content.extend_from_slice(&[!marks.delimiter; 7]);
        self.gap = 1;

        let plain = |end| CsvField { end, quoted: false, null: false };
        for (number, word) in self.content.as_chunks::<8>().0.iter().enumerate() {
            // Compare eight bytes at once: the highest bit of each byte that equals the delimiter is set.
            let other = u64::from_le_bytes(*word) ^ u64::from_le_bytes([marks.delimiter; 8]);
            let mut found = !(((other & LOW_BITS) + LOW_BITS) | other | LOW_BITS);
            while found != 0 {
                self.fields.push(plain(8 * number + found.trailing_zeros() as usize / 8));
                found &= found - 1;
            }
        }

        self.fields.push(plain(line.len()));
        Some(end + 1)
    }

    /// Splits the first record of `input`. `last`: the input is complete.
    pub fn split(&mut self, marks: &CsvSyntax, input: &[u8], last: bool) -> CsvSplitResult {
        let CsvSyntax { delimiter, quote, escape, .. } = *marks;
        let literal = marks.null_literal.as_deref();
        self.content.clear();
        self.fields.clear();
        if let Some(length) = self.split_plain(marks, input) {
            return CsvSplitResult::Record(length);
        }

        self.gap = 0;
        let CsvRecord { content, fields, .. } = self;
        let mut at = 0;
        loop {
            let begin = at;
            let mut quoted = false;
            let mut first = input.get(at).copied();
            if first == Some(b' ')
                && let Some(leading_spaces) = quoted_after_spaces(marks, &input[at..], last)
            {
                at += leading_spaces;
                first = quote;
            }

            if quote.is_some() && first == quote {
                quoted = true;
                let quote = input[at];
                at += 1;
                loop {
                    let rest = &input[at..];
                    let Some(run) = memchr::memchr2(quote, escape.unwrap_or(quote), rest) else {
                        return if last {
                            // An unclosed quote swallows the following lines, so reject only the first line: the others
                            // may be valid rows.
                            CsvSplitResult::Broken(first_line(input), "a quoted field is never closed")
                        } else {
                            CsvSplitResult::Part
                        };
                    };

                    content.extend_from_slice(&rest[..run]);
                    at += run;
                    match (input[at], input.get(at + 1)) {
                        // The next byte decides whether this is a closing quote or half of a doubled one.
                        (_, None) if !last => return CsvSplitResult::Part,
                        (byte, Some(&next)) if escape == Some(byte) && (byte != quote || next == quote) => {
                            content.push(next);
                            at += 2;
                        }
                        (byte, Some(&next)) if byte == quote && next == quote => {
                            content.push(quote);
                            at += 2;
                        }
                        (byte, _) if byte == quote => {
                            at += 1;
                            break;
                        }
                        _ => {
                            return CsvSplitResult::Broken(
                                first_line(input),
                                "a quoted field ends after an escape character",
                            );
                        }
                    }
                }

                if input.get(at) == Some(&b' ') && delimiter != b' ' {
                    at += leading_spaces(&input[at..]);
                }
            } else {
                loop {
                    let rest = &input[at..];
                    let stop = match escape {
                        None => memchr::memchr2(delimiter, b'\n', rest),
                        Some(escape) => memchr::memchr3(delimiter, b'\n', escape, rest),
                    };

                    let Some(run) = stop else {
                        if !last {
                            return CsvSplitResult::Part;
                        }
                        content.extend_from_slice(rest);
                        at = input.len();
                        break;
                    };

                    content.extend_from_slice(&rest[..run]);
                    at += run;
                    if escape != Some(input[at]) {
                        break;
                    }

                    match input.get(at + 1) {
                        Some(&next) => content.push(next),
                        None if last => {}
                        None => return CsvSplitResult::Part,
                    }
                    at = (at + 2).min(input.len());
                }
            }

            // After a field comes the delimiter, the end of the line, or the end of the file.
            let carriage = input.get(at) == Some(&b'\r');
            let ends = match input.get(at + carriage as usize) {
                Some(b'\n') => Some(at + carriage as usize + 1),
                None if last => Some(input.len()),
                None if quoted => return CsvSplitResult::Part,
                _ => None,
            };

            if let Some(end) = ends {
                if !quoted
                    && content.len() > fields.last().map_or(0, |field| field.end)
                    && content.last() == Some(&b'\r')
                {
                    content.pop();
                }
                let null = !quoted && literal.is_some_and(|null| without_line_end(&input[begin..end]) == null);
                fields.push(CsvField { end: content.len(), quoted, null });
                return CsvSplitResult::Record(end);
            }

            if input.get(at) != Some(&delimiter) {
                let end = memchr::memchr(b'\n', &input[at..]).map(|run| at + run + 1);
                let Some(end) = end.or(last.then_some(input.len())) else { return CsvSplitResult::Part };
                return CsvSplitResult::Broken(
                    end,
                    "after a closing quote, expected a delimiter or the end of the line",
                );
            }

            let null = !quoted && literal == Some(&input[begin..at]);
            fields.push(CsvField { end: content.len(), quoted, null });
            at += 1;
        }
    }
}

/// The number of spaces before a quoted field. None: the field is not quoted, although it may contain quotes.
#[cold]
fn quoted_after_spaces(marks: &CsvSyntax, text: &[u8], last: bool) -> Option<usize> {
    let quote = marks.quote.filter(|_| marks.delimiter != b' ')?;
    let leading_spaces = leading_spaces(text);
    if text.get(leading_spaces) != Some(&quote) {
        return None;
    }

    let mut at = leading_spaces + 1;
    loop {
        match memchr::memchr(quote, &text[at..]) {
            // The record is incomplete: only the next bytes can show whether a quote follows the spaces.
            None => return (!last).then_some(leading_spaces),
            Some(run) if text.get(at + run + 1) == Some(&quote) => at += run + 2,
            Some(run) => {
                at += run + 1;
                break;
            }
        }
    }

    at += self::leading_spaces(&text[at..]);
    let ends = text.get(at).is_none_or(|b| *b == marks.delimiter || *b == b'\n' || *b == b'\r');
    ends.then_some(leading_spaces)
}

/// The number of leading spaces.
fn leading_spaces(text: &[u8]) -> usize {
    text.iter().take_while(|b| **b == b' ').count()
}

/// The length of the input's first line.
fn first_line(input: &[u8]) -> usize {
    memchr::memchr(b'\n', input).map_or(input.len(), |at| at + 1)
}

pub(crate) fn without_line_end(text: &[u8]) -> &[u8] {
    let text = text.strip_suffix(b"\n").unwrap_or(text);
    text.strip_suffix(b"\r").unwrap_or(text)
}
