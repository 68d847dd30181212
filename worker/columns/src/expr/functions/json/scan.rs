//! Checks a document and finds the value at a path of keys and indexes, in one pass.
//!
//! It handles the usual documents only. It gives up on invalid ones, on deep ones and on escapes, and leaves them to the
//! general parser.

use super::path::Step;
use std::ops::Range;

const LEVELS_MAX: u32 = 16;

/// The position of the value at `steps`, which must all be keys or indexes from 0. The outer None: no answer.
pub fn find(text: &str, steps: &[Step]) -> Option<Option<Range<usize>>> {
    let mut scan = DocumentScan { bytes: text.as_bytes(), found: None };
    let end = scan.value(scan.space(0), Some(steps), 0)?;
    (scan.space(end) == text.len()).then_some(scan.found)
}

/// Each method takes the position of something, and returns the position after it.
struct DocumentScan<'a> {
    bytes: &'a [u8],
    found: Option<Range<usize>>,
}

impl DocumentScan<'_> {
    #[inline(always)]
    fn run(&self, mut at: usize, continues: impl Fn(u8) -> bool) -> usize {
        while self.bytes.get(at).is_some_and(|byte| continues(*byte)) {
            at += 1;
        }
        at
    }

    #[inline(always)]
    fn space(&self, at: usize) -> usize {
        self.run(at, |byte| byte <= b' ' && matches!(byte, b' ' | b'\n' | b'\r' | b'\t'))
    }

    #[inline(always)]
    fn byte(&self, at: usize, byte: u8) -> Option<usize> {
        (self.bytes.get(at) == Some(&byte)).then_some(at + 1)
    }

    #[inline(always)]
    fn string(&self, at: usize) -> Option<usize> {
        self.byte(self.run(self.byte(at, b'"')?, |byte| byte != b'"' && byte != b'\\' && byte >= b' '), b'"')
    }

    /// A number without an exponent.
    #[inline(always)]
    fn number(&self, at: usize) -> Option<usize> {
        let digits = |at: usize| Some(self.run(at, |byte| byte.is_ascii_digit())).filter(|end| *end > at);
        let at = self.byte(at, b'-').unwrap_or(at);
        let end = self.byte(at, b'0').or_else(|| digits(at))?;
        self.byte(end, b'.').map_or(Some(end), digits)
    }

    /// `steps` is the rest of the path, if this value is on it.
    #[inline(always)]
    fn value(&mut self, at: usize, steps: Option<&[Step]>, level: u32) -> Option<usize> {
        let word = |word: &[u8]| self.bytes[at..].starts_with(word).then_some(at + word.len());
        let end = match self.bytes.get(at)? {
            b'"' => self.string(at),
            b't' => word(b"true"),
            b'f' => word(b"false"),
            b'n' => word(b"null"),
            b'{' | b'[' => self.members(at, steps.and_then(<[Step]>::split_first), level + 1),
            _ => self.number(at),
        }?;
        if steps.is_some_and(<[Step]>::is_empty) {
            self.found = Some(at..end);
        }
        Some(end)
    }

    /// An object or an array.
    fn members(&mut self, at: usize, next: Option<(&Step, &[Step])>, level: u32) -> Option<usize> {
        let close = if self.bytes[at] == b'{' { b'}' } else { b']' };
        let mut at = Some(self.space(at + 1)).filter(|_| level <= LEVELS_MAX)?;
        if let Some(end) = self.byte(at, close) {
            return Some(end);
        }
        for index in 0.. {
            let is_on_path = if close == b'}' {
                let end = self.string(at)?;
                let key = &self.bytes[at + 1..end - 1];
                at = self.space(self.byte(self.space(end), b':')?);
                matches!(next, Some((Step::Key(wanted), _)) if wanted.as_bytes() == key)
            } else {
                matches!(next, Some((Step::Index(wanted), _)) if *wanted == index)
            };
            if is_on_path {
                // The last of several equal keys wins.
                self.found = None;
            }
            let end = self.value(at, next.filter(|_| is_on_path).map(|(_, rest)| rest), level)?;
            at = self.space(end);
            let Some(after) = self.byte(at, b',') else { break };
            at = self.space(after);
        }
        self.byte(at, close)
    }
}
