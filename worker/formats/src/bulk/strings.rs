//! Copies strings whose start and end are known: plain ones, and JSON strings with escapes of one letter.

use super::ValueSpan;
use crate::column::VarLengthBuilder;
use ef_columns::short_copy::{COPY_SLACK, copy_prefix};
use ef_scan::separators::positions_of;
use ef_scan::short_number::special_bytes;

/// So many strings are copied first, and then checked together.
const GROUP: usize = 32;

/// The notation of strings and times.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quoting {
    /// In double quotes, with JSON's escapes.
    Always,
    Optional,
}

/// Appends strings until one is in another notation, and returns their number.
pub fn extend_strings(strings: &mut VarLengthBuilder, input: &[u8], spans: &[ValueSpan], quoting: Quoting) -> usize {
    let plain = |span| unquoted(input, span, quoting).filter(|(start, end)| is_plain_string(input, *start, *end));
    let mut count = 0;
    for group in spans.chunks(GROUP) {
        if plain(group[0]).is_some() && append_group(strings, input, group, quoting) {
            count += group.len();
            continue;
        }

        for span in group {
            match unquoted(input, *span, quoting) {
                Some((start, end)) if quoting == Quoting::Always && unescape(input, start, end, &mut strings.bytes) => {
                    strings.end()
                }
                Some((start, end)) if is_plain_string(input, start, end) => strings.push(&input[start..end]),
                _ => return count,
            }
            count += 1;
        }
    }
    count
}

/// Appends all strings if all are plain, and otherwise none.
fn append_group(strings: &mut VarLengthBuilder, input: &[u8], spans: &[ValueSpan], quoting: Quoting) -> bool {
    let VarLengthBuilder { offsets, bytes } = strings;
    let from = bytes.len();
    let total = spans.iter().map(|(start, end)| end - start).sum::<u32>() as usize;
    bytes.resize(from + total + COPY_SLACK, 0);

    let out = bytes.as_mut_slice();
    let mut at = from;
    let mut ends = [0; GROUP];
    for (span, offset) in spans.iter().zip(&mut ends) {
        let Some((start, end)) = unquoted(input, *span, quoting) else {
            bytes.truncate(from);
            return false;
        };
        copy_prefix(&mut out[at..], &input[start..], end - start);
        at += end - start;
        *offset = at as i32;
    }

    let text = &out[from..at];
    let ends = &ends[..spans.len()];
    let is_whole = |text: &str| ends.iter().all(|end| text.is_char_boundary(*end as usize - from));
    let is_plain = !has_special(text) && (text.is_ascii() || std::str::from_utf8(text).is_ok_and(is_whole));
    bytes.truncate(if is_plain { at } else { from });
    offsets.extend_from_slice(if is_plain { ends } else { &[] });
    is_plain
}

/// The byte that each letter stands for after a backslash, or 0.
const ESCAPED: [u8; 256] = {
    let letters = b"\"\\/bfnrt";
    let bytes = b"\"\\/\x08\x0c\n\r\t";
    let mut table = [0; 256];
    let mut at = 0;
    while at < letters.len() {
        table[letters[at] as usize] = bytes[at];
        at += 1;
    }
    table
};

/// Appends the content of a JSON string. Returns false, and appends nothing, if it is invalid, has an escape with `u`,
/// or is at the very end of the input.
fn unescape(input: &[u8], start: usize, end: usize, bytes: &mut Vec<u8>) -> bool {
    let text = &input[start..end];
    let from = bytes.len();
    let has_control = text.iter().fold(false, |any, byte| any | (*byte < 0x20));
    if has_control || !(text.is_ascii() || std::str::from_utf8(text).is_ok()) {
        return false;
    }
    bytes.resize(from + text.len() + COPY_SLACK, 0);
    let length = copy_unescaped(&input[start..], text.len(), &mut bytes[from..]);
    bytes.truncate(from + length.unwrap_or(0));
    length.is_some()
}

/// Copies the first `length` bytes with their escapes resolved, and returns the length of the copy.
fn copy_unescaped(input: &[u8], length: usize, out: &mut [u8]) -> Option<usize> {
    let mut read = 0;
    let mut written = 0;
    while read < length {
        let base = read;
        let block = input[read..].first_chunk()?;
        let end = length.min(base + 64);
        let mut marks = (positions_of(block, b'\\') | positions_of(block, b'"')) & u64::MAX >> (64 - (end - base));

        while marks != 0 {
            let at = base + marks.trailing_zeros() as usize;
            let byte = Some(ESCAPED[usize::from(input[at + 1])]).filter(|byte| *byte != 0)?;
            if input[at] != b'\\' || at + 1 == length {
                return None;
            }
            copy_prefix(&mut out[written..], &input[read..], at - read);
            written += at - read + 1;
            out[written - 1] = byte;
            read = at + 2;
            // The escaped letter may be marked too.
            marks &= !(3 << marks.trailing_zeros());
        }

        if read < end {
            copy_prefix(&mut out[written..], &input[read..], end - read);
            (written, read) = (written + end - read, end);
        }
    }
    Some(written)
}

/// The span without the quotes around it. None if it needs quotes and has none.
#[inline(always)]
pub fn unquoted(input: &[u8], (start, end): ValueSpan, quoting: Quoting) -> Option<(usize, usize)> {
    let start = start as usize;
    let end = end as usize;
    match input[start..end] {
        [b'"', .., b'"'] => Some((start + 1, end - 1)),
        _ => (quoting == Quoting::Optional).then_some((start, end)),
    }
}

/// Whether these bytes are UTF-8 without quotes, backslashes and control characters.
#[inline(always)]
pub fn is_plain_string(input: &[u8], start: usize, end: usize) -> bool {
    let text = &input[start..end];
    let (special, high) = match input[start..].first_chunk::<16>() {
        Some(sixteen) if text.len() < 16 => {
            let both = u128::from_le_bytes(*sixteen);
            let mask = (1u128 << (8 * text.len())) - 1;
            let special = u128::from(special_bytes(both as u64)) | u128::from(special_bytes((both >> 64) as u64)) << 64;
            (special & mask != 0, both & mask & u128::from_le_bytes([0x80; 16]) != 0)
        }
        _ => (has_special(text), !text.is_ascii()),
    };
    !special && (!high || std::str::from_utf8(text).is_ok())
}

/// Without an early exit, the compiler can use SIMD instructions.
#[inline(always)]
fn has_special(text: &[u8]) -> bool {
    text.iter().fold(0, |any, byte| any | u8::from((*byte < 0x20) | (*byte == b'"') | (*byte == b'\\'))) != 0
}
