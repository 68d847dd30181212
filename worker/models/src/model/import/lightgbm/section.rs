//! A section of LightGBM's text file: lines of `key=value`, where a value is often a list separated by spaces.

use crate::model::import::document::{index, limited, not_numbers};

/// LightGBM writes about 20 lines in a section.
const LINES_MAX: usize = 100;

/// The header of a LightGBM file, or one of its trees.
pub struct Section<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Section<'a> {
    pub fn parse(text: &'a str) -> Result<Section<'a>, String> {
        let lines = text.lines().take(LINES_MAX + 1).map(|line| line.split_once('=').unwrap_or((line, "")));
        let lines: Vec<_> = lines.map(|(key, value)| (key.trim_ascii(), value.trim_ascii())).collect();
        if lines.len() > LINES_MAX {
            Err(format!("a section has more than {LINES_MAX} lines"))
        } else {
            Ok(Section(lines))
        }
    }

    pub fn get(&self, key: &str) -> Option<&'a str> {
        self.0.iter().find(|(found, _)| *found == key).map(|(_, value)| *value)
    }

    pub fn text(&self, key: &str) -> Result<&'a str, String> {
        self.get(key).ok_or_else(|| format!("`{key}` is missing"))
    }

    pub fn count(&self, key: &str) -> Result<usize, String> {
        self.text(key)?.parse().ok().and_then(index).ok_or_else(|| format!("`{key}` is not a non-negative integer"))
    }

    /// A list of exactly `count` words.
    pub fn words(&self, key: &str, count: usize) -> Result<Vec<&'a str>, String> {
        exactly(key, count, self.text(key)?.split(' ').take(count + 1).collect())
    }

    /// A list of exactly `count` numbers. An empty list may be absent.
    pub fn numbers(&self, key: &str, count: usize) -> Result<Vec<f64>, String> {
        let words = self.get(key).unwrap_or_default().split_ascii_whitespace().take(count + 1);
        exactly(key, count, limited(words.map(|word| word.parse().ok())).ok_or_else(|| not_numbers(key))?)
    }
}

fn exactly<T>(key: &str, count: usize, items: Vec<T>) -> Result<Vec<T>, String> {
    if items.len() == count { Ok(items) } else { Err(format!("`{key}` does not have {count} entries")) }
}
