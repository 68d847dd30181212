//! Checks the documents of a column and records where their values are, so that all paths share one pass.
//!
//! It handles the usual documents only. It gives up on invalid ones, on deep ones, on exponents and on some escapes, and
//! leaves them to the general parser.

use super::path::Step;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::{Arc, Weak};

const LEVELS_MAX: u32 = 16;

/// Limits an index to 5 MB. The documents after so many values are not indexed.
const VALUES_MAX: usize = 1 << 18;

/// The values of the JSON documents in one column.
#[derive(Default)]
pub struct DocumentIndex {
    /// All values in the order of their start.
    values: Vec<IndexedValue>,
    /// The first value of each row's document.
    roots: Vec<Option<u32>>,
}

/// The position of a value in its document.
struct IndexedValue {
    /// The name of an object's member, without quotes.
    key: Range<u32>,
    text: Range<u32>,
    /// The next value that is not inside this one.
    next: u32,
}

thread_local! {
    /// The last indexed column. A query's calls are compiled separately, but evaluated one after the other on each batch.
    static LAST: RefCell<Option<(Weak<dyn Array>, Rc<DocumentIndex>)>> = const { RefCell::new(None) };
}

impl DocumentIndex {
    /// The index of a string column.
    pub fn of(column: &ArrayRef) -> Rc<DocumentIndex> {
        // The weak reference keeps another column from getting the same address.
        LAST.with_borrow_mut(|last| match last.take() {
            Some(same) if Weak::ptr_eq(&same.0, &Arc::downgrade(column)) => last.insert(same).1.clone(),
            other => {
                let mut index = other.and_then(|(_, index)| Rc::into_inner(index)).unwrap_or_default();
                index.values.clear();
                index.roots.clear();
                column.as_string::<i32>().iter().for_each(|text| index.add(text.unwrap_or_default()));
                last.insert((Arc::downgrade(column), Rc::new(index))).1.clone()
            }
        })
    }

    pub fn add(&mut self, text: &str) {
        let root = self.values.len();
        let mut scan = DocumentScan { bytes: text.as_bytes(), values: &mut self.values };
        let is_valid = scan.value(scan.space(0), 0..0, 0).is_some_and(|end| scan.space(end) == text.len());
        if !is_valid && self.values.len() < VALUES_MAX {
            self.values.truncate(root);
        }
        self.roots.push(is_valid.then_some(root as u32));
    }

    /// The value at `steps` in the document `text` of this row, if there is one. The outer None: no answer.
    pub fn find<'a>(&self, row: usize, text: &'a str, steps: &[Step]) -> Option<Option<&'a str>> {
        let bytes = |range: &Range<u32>| &text.as_bytes()[range.start as usize..range.end as usize];
        // A constant has one row.
        let mut at = self.roots[row.min(self.roots.len() - 1)]? as usize;
        if !steps.iter().all(|step| matches!(step, Step::Key(_) | Step::Index(0..))) {
            return None;
        }

        for step in steps {
            let outer = &self.values[at];
            let end = self.values[at].next as usize;
            let within = |at: usize| (at < end).then_some(at);
            let mut members = std::iter::successors(within(at + 1), |at| within(self.values[*at].next as usize));
            let member = match (step, bytes(&outer.text)[0]) {
                // The last of several equal keys wins.
                (Step::Key(key), b'{') => members.filter(|at| bytes(&self.values[*at].key) == key.as_bytes()).last(),
                (Step::Index(index), b'[') => members.nth(usize::try_from(*index).ok()?),
                _ => None,
            };
            let Some(member) = member else { return Some(None) };
            at = member;
        }
        Some(Some(&text[self.values[at].text.start as usize..self.values[at].text.end as usize]))
    }
}

/// Each method takes the position of something, and returns the position after it.
struct DocumentScan<'a> {
    bytes: &'a [u8],
    values: &'a mut Vec<IndexedValue>,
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

    /// Characters of a string that need no escape.
    #[inline(always)]
    fn plain(&self, at: usize) -> usize {
        self.run(at, |byte| byte != b'"' && byte != b'\\' && byte >= b' ')
    }

    #[inline(always)]
    fn string(&self, at: usize) -> Option<usize> {
        let mut at = self.plain(at + 1);
        while let [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] = self.bytes[at..] {
            at = self.plain(at + 2);
        }
        self.byte(at, b'"')
    }

    /// A number without an exponent.
    #[inline(always)]
    fn number(&self, at: usize) -> Option<usize> {
        let digits = |at: usize| Some(self.run(at, |byte| byte.is_ascii_digit())).filter(|end| *end > at);
        let at = self.byte(at, b'-').unwrap_or(at);
        let end = self.byte(at, b'0').or_else(|| digits(at))?;
        self.byte(end, b'.').map_or(Some(end), digits)
    }

    #[inline(always)]
    fn value(&mut self, at: usize, key: Range<u32>, level: u32) -> Option<usize> {
        let number = Some(self.values.len()).filter(|number| *number < VALUES_MAX)?;
        self.values.push(IndexedValue { key, text: at as u32..0, next: 0 });
        let word = |word: &[u8]| self.bytes[at..].starts_with(word).then_some(at + word.len());
        let end = match self.bytes.get(at)? {
            b'"' => self.string(at),
            b't' => word(b"true"),
            b'f' => word(b"false"),
            b'n' => word(b"null"),
            b'{' | b'[' => self.members(at, level + 1),
            _ => self.number(at),
        }?;

        (self.values[number].text.end, self.values[number].next) = (end as u32, self.values.len() as u32);
        Some(end)
    }

    /// An object or an array.
    fn members(&mut self, at: usize, level: u32) -> Option<usize> {
        let close = if self.bytes[at] == b'{' { b'}' } else { b']' };
        let mut at = (level <= LEVELS_MAX).then_some(self.space(at + 1))?;
        if let Some(end) = self.byte(at, close) {
            return Some(end);
        }

        loop {
            let mut key = 0..0;
            if close == b'}' {
                let end = self.byte(self.plain(self.byte(at, b'"')?), b'"')?;
                key = at as u32 + 1..end as u32 - 1;
                at = self.space(self.byte(self.space(end), b':')?);
            }
            let end = self.value(at, key, level)?;
            at = self.space(end);
            let Some(after) = self.byte(at, b',') else { return self.byte(at, close) };
            at = self.space(after);
        }
    }
}
