//! The architecture as a test: which modules may depend on which, that every file starts with a doc comment, and that
//! no debugging leftovers remain.

mod cycles;
mod features;
mod imports;
mod layers;
mod terms;

use std::path::{Path, PathBuf};

/// Maximum line length. rustfmt wraps code at 120 columns but not comments, which may be a word longer.
const COLUMNS_MAX: usize = 130;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn sources(below: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut folders = vec![below.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).unwrap_or_else(|e| panic!("{}: {e}", folder.display())) {
            let path = entry.expect("readable").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|e| e == "rs") {
                files.push(path);
            }
        }
    }
    files.sort();
    files
}

/// `text` without its test items: those marked `#[cfg(test)]` or `#[cfg(all(test, …))]`. In formatted code an item ends
/// with the first line at its own indentation that ends with `;` or a closing brace.
fn without_tests(text: &str) -> String {
    let mut kept = String::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let attribute = line.trim_start();
        if !attribute.starts_with("#[cfg(test)]") && !attribute.starts_with("#[cfg(all(test") {
            kept.push_str(line);
            kept.push('\n');
            continue;
        }
        let indent = &line[..line.len() - attribute.len()];
        let ends = |line: &str| {
            let rest = line.strip_prefix(indent).unwrap_or(line);
            !rest.starts_with(' ') && rest.ends_with([';', '}'])
        };
        lines.by_ref().find(|line| ends(line));
    }
    kept
}

#[test]
fn every_file_has_a_doc_comment_and_no_leftovers() {
    let mut broken = Vec::new();
    for package in [
        "proto/src",
        "proto/store/src",
        "proto/tls/src",
        "coordinator/src",
        "coordinator/planner/src",
        "worker/src",
        "worker/columns/src",
        "worker/connectors/src",
        "worker/formats/src",
        "worker/models/src",
        "worker/scan/src",
        "client/src",
        "client/job_test/src",
        "tests",
        "benches",
    ] {
        for file in sources(&root().join(package)) {
            let text = std::fs::read_to_string(&file).expect("readable");
            let name = file.display();
            if !text.starts_with("//!") {
                broken.push(format!("{name}: does not open with //!"));
            }
            // The macro names are assembled here, so that this file does not match itself.
            for word in ["dbg", "todo", "unimplemented"] {
                if text.contains(&format!("{word}!(")) {
                    broken.push(format!("{name}: {word}! is left"));
                }
            }
            let long = |line: &str| line.trim_start().starts_with("//") && line.chars().count() > COLUMNS_MAX;
            if let Some(line) = text.lines().position(long) {
                broken.push(format!("{name}:{}: a comment of more than {COLUMNS_MAX} columns", line + 1));
            }
            if text.contains(&format!("#[{}]", "ignore")) {
                broken.push(format!("{name}: an ignored test without a reason"));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}
