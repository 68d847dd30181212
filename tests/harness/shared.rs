//! The public data sets in `../shared`, which a public clone does not have. Tests that read them are marked
//! `#[ignore = "needs ../shared"]`, and each tier includes them when the folder exists.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};

/// The path of `../shared`, the folder of public data sets beside the checkout.
#[track_caller]
pub fn folder() -> PathBuf {
    let folder = crate::repository().join("../shared");
    assert!(folder.is_dir(), "the public data sets are missing: {}", folder.display());
    folder
}

/// Prints a line that is shown even when the test passes, unlike the output of `println!`, which the test runner captures.
pub fn say(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Reads a file as a string, decompressing it if its name ends in `.gz`.
pub fn text(path: &Path) -> String {
    let bytes = std::fs::read(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    if path.extension().is_some_and(|e| e == "gz") {
        let mut text = String::new();
        flate2::read::MultiGzDecoder::new(&bytes[..]).read_to_string(&mut text).expect("a good gzip of text");
        return text;
    }
    String::from_utf8(bytes).expect("text")
}

/// The path of `<name>` or `<name>.gz`, whichever exists.
pub fn either(folder: &Path, name: &str) -> PathBuf {
    let plain = folder.join(name);
    if plain.exists() { plain } else { folder.join(format!("{name}.gz")) }
}
