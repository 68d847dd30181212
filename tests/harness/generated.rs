//! Keeps the generated parts of the manual equal to what the code declares.
//!
//! This file uses only `std`, so that a crate's unit tests can include it with `#[path]`.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

const END_MARKER: &str = "<!-- end generated -->";

/// Two tests may rewrite parts of the same page.
static PAGE_LOCK: Mutex<()> = Mutex::new(());

/// Asserts that `text` stands between the lines `<!-- generated: NAME -->` and `<!-- end generated -->` of `page`, a
/// path below `docs/`, with one blank line on each side. With `UPDATE_GOLDEN=1`, writes it there instead.
#[track_caller]
pub fn check_generated_part(page: &str, name: &str, text: &str) {
    let _guard = PAGE_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let path = find_manual().join(page);
    let stored = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("docs/{page}: {error}"));

    let marker = format!("<!-- generated: {name} -->");
    let (before, rest) = stored.split_once(&marker).unwrap_or_else(|| panic!("docs/{page} lacks the line {marker}"));
    let (part, after) = rest.split_once(END_MARKER).unwrap_or_else(|| panic!("docs/{page}: {marker} has no end"));
    assert!(!part.contains("<!-- generated:"), "docs/{page}: {marker} has no end");

    let current = format!("\n\n{}\n\n", text.trim());
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, format!("{before}{marker}{current}{END_MARKER}{after}")).expect("the page is writable");
    } else {
        assert!(part == current, "`{name}` in docs/{page} is stale; UPDATE_GOLDEN=1 rewrites it as:{current}");
    }
}

/// Checkouts that share a target directory also share their builds, so the working directory is tried first.
fn find_manual() -> PathBuf {
    let current = std::env::current_dir().unwrap_or_default();
    let folders = current.ancestors().chain(Path::new(env!("CARGO_MANIFEST_DIR")).ancestors());
    folders.map(|folder| folder.join("docs")).find(|docs| docs.join("reference").is_dir()).expect("a checkout")
}
