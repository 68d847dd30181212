//! Decodes runs of lines that differ only in their values, a column at a time; see [`crate::bulk`].

use super::cursor::JsonCursor;
use super::rows::JsonRowBuilder;
use super::value;
use crate::bulk::{LineBlockSplitter, Quoting, ValueSpan, append_values, count_valid};

/// The decoder for runs of flat objects that have the same keys in the same order, and the same white space.
#[derive(Default)]
pub(super) struct JsonRunDecoder {
    pub splitter: LineBlockSplitter,
    /// The form of the lines, copied from the first one of a run. Empty if it is not known.
    members: Vec<MemberTemplate>,
    spans: Vec<ValueSpan>,
}

/// The text around one value, between two commas or line ends.
struct MemberTemplate {
    before: FixedText,
    after: FixedText,
    column: Option<usize>,
}

/// A short text, in pieces that are compared as integers: each has its bytes and a mask for them.
struct FixedText {
    length: u32,
    pieces: Vec<(u128, u128)>,
}

impl FixedText {
    fn new(text: &[u8]) -> FixedText {
        let piece = |bytes: &[u8]| {
            let mut padded = [0; 16];
            padded[..bytes.len()].copy_from_slice(bytes);
            (u128::from_le_bytes(padded), u128::MAX >> (128 - 8 * bytes.len()))
        };
        FixedText { length: text.len() as u32, pieces: text.chunks(16).map(piece).collect() }
    }

    fn is_at(&self, input: &[u8], at: u32) -> bool {
        self.pieces.iter().zip((at..).step_by(16)).all(|(piece, at)| is_piece_at(piece, input, at))
    }
}

/// Whether a piece of a [`FixedText`] is at this position. It is never found in the last bytes of the input.
#[inline(always)]
fn is_piece_at((bytes, mask): &(u128, u128), input: &[u8], at: u32) -> bool {
    let found = input.get(at as usize..at as usize + 16).and_then(<[u8]>::first_chunk);
    found.is_some_and(|found| u128::from_le_bytes(*found) & mask == *bytes)
}

impl MemberTemplate {
    /// Writes the position of each field's value to `spans`, until a field has another form. Returns their number.
    #[inline(never)]
    fn find_values(&self, input: &[u8], fields: impl Iterator<Item = ValueSpan>, spans: &mut [ValueSpan]) -> usize {
        let MemberTemplate { before, after, .. } = self;
        // The usual forms have loops of their own, which keep the pieces in registers.
        match (before.pieces.as_slice(), after.pieces.as_slice()) {
            (&[key], []) => self.trim(fields, spans, |start, _| is_piece_at(&key, input, start)),
            (&[key], &[close]) => self
                .trim(fields, spans, |start, end| is_piece_at(&key, input, start) && is_piece_at(&close, input, end)),
            _ => self.trim(fields, spans, |start, end| before.is_at(input, start) && after.is_at(input, end)),
        }
    }

    /// `is_framed` takes the positions of the text before and after a value.
    #[inline(always)]
    fn trim(
        &self,
        fields: impl Iterator<Item = ValueSpan>,
        spans: &mut [ValueSpan],
        is_framed: impl Fn(u32, u32) -> bool,
    ) -> usize {
        let before = self.before.length;
        let after = self.after.length;
        let mut count = 0;
        for (span, (start, end)) in spans.iter_mut().zip(fields) {
            if end - start <= before + after || !is_framed(start, end - after) {
                break;
            }
            *span = (start + before, end - after);
            count += 1;
        }
        count
    }
}

impl JsonRunDecoder {
    /// Decodes the run at the start of `input` into a batch that is not full, and has rows from `bytes` bytes. Returns the
    /// run's lines and bytes.
    pub fn decode(&mut self, table: &mut JsonRowBuilder, input: &[u8], bytes: usize) -> (usize, usize) {
        if self.members.is_empty() {
            self.members = template(table, input).unwrap_or_default();
        }
        if self.members.is_empty() {
            self.splitter.back_off();
            return (0, 0);
        }

        let mut lines = self.splitter.split(input, b',', self.members.len(), (table.rows, bytes));
        for (index, member) in self.members.iter().enumerate() {
            let spans = &mut self.spans;
            spans.resize(lines, (0, 0));
            let framed = member.find_values(input, self.splitter.field(index, lines), spans);
            let spans = &spans[..framed];
            let cursor =
                |(start, end): ValueSpan| JsonCursor { at: start as usize, ..JsonCursor::new(&input[..end as usize]) };

            lines = match &member.column {
                Some(column) => {
                    append_values(&mut table.columns[*column], input, spans, Quoting::Always, &mut |column, at| {
                        let mut cursor = cursor(spans[at]);
                        value::value(column, &mut cursor, &mut table.scratch, 1).is_ok()
                            && cursor.at == cursor.input.len()
                    })
                }
                None => {
                    let is_value = |mut cursor: JsonCursor| cursor.skip(2).is_ok() && cursor.at == cursor.input.len();
                    count_valid(input, spans, |span| is_value(cursor(span)))
                }
            };
        }

        table.cut(table.rows + lines);
        table.columns.iter_mut().for_each(|column| column.nulls(table.rows - column.len));
        if lines == 0 {
            self.members.clear();
        }
        (lines, self.splitter.finish(lines))
    }
}

/// The form of the first line. None unless it is one object that has each column at most once, and all needed ones.
fn template(table: &mut JsonRowBuilder, input: &[u8]) -> Option<Vec<MemberTemplate>> {
    let mut cursor = JsonCursor::new(input);
    let mut members = Vec::new();
    let mut is_read = vec![false; table.columns.len()];
    let mut name = Vec::new();
    let mut first = true;
    let mut from = 0;
    cursor.space();
    (cursor.peek() == b'{').then(|| cursor.open(1))?.ok()?;

    while cursor.more(b'}', &mut first).ok()? {
        cursor.key(&mut name).ok()?;
        let column = table.keys.record_key(&name);
        let start = cursor.at;
        if column.is_some_and(|column| std::mem::replace(&mut is_read[column], true)) {
            return None;
        }

        cursor.skip(2).ok()?;
        let end = cursor.at;
        cursor.space();
        let is_last = cursor.literal(b"}");
        cursor.space();

        let before = FixedText::new(&input[from..start]);
        let after = FixedText::new(&input[end..cursor.at]);
        members.push(MemberTemplate { before, after, column });
        from = cursor.at + 1;
        if is_last {
            let is_complete = table.columns.iter().zip(&is_read).all(|(column, is_read)| *is_read || !column.needed);
            return (is_complete && cursor.peek() == b'\n').then_some(members);
        }
    }
    None
}
