//! Finds test files, and reads them and the files that they name.

use crate::report::{TestError, TestResult};
use crate::script::{AtLine, TestScript};
use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};

const FILE_BYTES_MAX: u64 = 64 << 20;
const SUFFIXES: [&str; 2] = [".test.yaml", ".test.yml"];

/// Lists the given files, and the test files below the given directories, each of which must have one.
pub fn find_test_files(paths: &[PathBuf]) -> Result<Vec<PathBuf>, String> {
    let mut files = Vec::new();

    for path in paths {
        let earlier_files = files.len();
        if path.is_dir() {
            collect_test_files(path, &mut BTreeSet::new(), &mut files)?;
        } else {
            files.push(path.clone());
        }
        if files.len() == earlier_files {
            return Err(format!("found no file named *.test.yaml below `{}`", path.display()));
        }
    }
    Ok(files)
}

fn collect_test_files(
    directory: &Path,
    visited: &mut BTreeSet<PathBuf>,
    files: &mut Vec<PathBuf>,
) -> Result<(), String> {
    let describe_error = |error| format!("cannot read {}: {error}", directory.display());
    if !visited.insert(directory.canonicalize().map_err(describe_error)?) {
        return Ok(());
    }

    let entries = directory.read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let entries: BTreeSet<PathBuf> = entries.map_err(describe_error)?;
    for path in entries {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        if name.starts_with('.') {
            continue;
        }

        if path.is_dir() {
            collect_test_files(&path, visited, files)?;
        } else if SUFFIXES.iter().any(|suffix| name.ends_with(suffix)) {
            files.push(path);
        }
    }
    Ok(())
}

pub fn read_file(path: &Path) -> TestResult<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| TestError::invalid(format!("cannot read {}: {error}", path.display())))?;

    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(TestError::invalid(format!("{} has more than {} MiB", path.display(), FILE_BYTES_MAX >> 20)));
    }
    Ok(bytes)
}

/// Decodes UTF-8 or UTF-16, and ends all lines with LF.
pub fn decode_text(bytes: &[u8]) -> TestResult<String> {
    let utf8 = ef_worker::format::document(bytes).map_err(TestError::invalid)?;
    let text = str::from_utf8(&utf8).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| TestError::invalid("the file is not text; save it as UTF-8"))?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Returns the tests of a file, each with the file's settings.
pub fn read_tests(path: &Path) -> TestResult<Vec<AtLine<TestScript>>> {
    if path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("sql")) {
        return Err(TestError::invalid("expected a test file, which names this SQL as `job`; see `efctl test --help`"));
    }

    let mut file = parse_script(&decode_text(&read_file(path)?)?)?;
    let tests = std::mem::take(&mut file.tests);
    if tests.is_empty() || !file.steps.is_empty() || !file.name.is_empty() {
        return Err(TestError::invalid("expected a list of `tests`, with `name` and `steps` inside each of them"));
    }

    let mut names = BTreeSet::new();
    for AtLine { line, value: test } in &tests {
        if test.name.is_empty() || !names.insert(&test.name) {
            return Err(TestError::invalid("each test needs a `name` of its own").at_line(*line));
        }
        if !test.tests.is_empty() {
            return Err(TestError::invalid("a test cannot have `tests`").at_line(*line));
        }
    }
    Ok(tests.into_iter().map(|test| AtLine { line: test.line, value: test.value.inherit_settings(&file) }).collect())
}

fn parse_script(text: &str) -> TestResult<TestScript> {
    // `on`, `no` and `007` are common strings in readings.
    let options = serde_saphyr::options! { strict_booleans: true, leading_zero_numbers_as_strings: true };

    serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        let message = error.without_snippet().render_with_formatter(&serde_saphyr::UserMessageFormatter);
        let line = error.location().map_or(0, |location| location.line());
        TestError::invalid(message + &explain_indentation(text).unwrap_or_default()).at_line(line)
    })
}

fn explain_indentation(text: &str) -> Option<String> {
    (1..).zip(text.lines()).find_map(|(number, line)| {
        if line.trim_start_matches(' ').starts_with('\t') {
            return Some(format!("; line {number} is indented with a tab, and YAML accepts only spaces"));
        }
        line.contains('\u{a0}').then(|| format!("; line {number} has a no-break space (U+00A0) in place of a space"))
    })
}
