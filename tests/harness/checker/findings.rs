//! Violations found by a check: the first few of each kind are described, the rest only counted.

use std::collections::BTreeMap;

const DESCRIBED_MAX: usize = 5;

/// The violations that the exactly-once checker has found, grouped by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckFindings {
    kinds: BTreeMap<String, FindingsOfKind>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct FindingsOfKind {
    count: usize,
    first: Vec<String>,
}

impl CheckFindings {
    pub fn add(&mut self, kind: &str, what: String) {
        let kind = self.kinds.entry(kind.to_string()).or_default();
        kind.count += 1;
        if kind.first.len() < DESCRIBED_MAX {
            kind.first.push(what);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    /// How often each kind of violation was found.
    pub fn counts(&self) -> BTreeMap<&str, usize> {
        self.kinds.iter().map(|(name, kind)| (name.as_str(), kind.count)).collect()
    }

    /// Returns an error if any violation was found. The error lists all violations and the seed that reproduces them.
    pub fn verdict(&self, seed: u64) -> Result<(), String> {
        if self.is_empty() {
            return Ok(());
        }
        let mut text = format!("EDGEFLOW_SEED={seed}: what was written is not what was to be written");
        for (name, FindingsOfKind { count, first }) in &self.kinds {
            text += &format!("\n  {name}: {count}");
            first.iter().for_each(|what| text += &format!("\n    {what}"));
            if *count > first.len() {
                text += "\n    …";
            }
        }
        Err(text)
    }
}
