//! `INCLUDE 'tables.sql';` inserts a file of declarations into a job's SQL. Only `efctl` uses this module.
//!
//! Includes are expanded before planning, so coordinators and sites of any release receive plain SQL and never read a path.
//! A path is relative to the including file, and a file is inserted only once. The result does not depend on the working
//! directory, because `efctl apply` compares it with the running job's SQL.

mod origins;
mod statements;

pub use origins::{locate_error, locate_message};

use origins::{disable_markers, format_marker, format_origin};
use statements::{ScannedSql, SqlToken, is_query, scan_sql};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

const DEPTH_MAX: usize = 16;
const FILES_MAX: usize = 256;
/// Bounds memory only: the planner has a lower limit for a job's SQL.
const BYTES_MAX: usize = 16 << 20;

/// A job's SQL without INCLUDE statements.
#[derive(Debug, Default)]
pub struct ExpandedSql {
    pub sql: String,
    /// The canonical paths of the included files.
    pub included: Vec<PathBuf>,
}

/// Reads a job's SQL file, and expands its includes. The errors of `embedded::plan` then name the right file and line.
pub fn read_sql_file(path: &Path) -> Result<ExpandedSql, String> {
    expand_includes(&read_text(path)?, Some(path))
}

/// Expands the includes of SQL from the file `path`. Without a file, paths are relative to the working directory.
pub fn expand_includes(sql: &str, path: Option<&Path>) -> Result<ExpandedSql, String> {
    let normalized = normalize_text(sql);
    let scanned = scan_sql(&normalized);
    if !scanned.tokens.split_inclusive(|token| token.is(";")).any(|statement| statement[0].is("INCLUDE")) {
        return Ok(ExpandedSql { sql: disable_markers(sql), included: Vec::new() });
    }

    let mut expander = IncludeExpander {
        directory: path.and_then(Path::parent).unwrap_or(Path::new("")),
        open_files: path.and_then(|path| path.canonicalize().ok()).into_iter().collect(),
        expanded: ExpandedSql::default(),
    };
    expander.append_file(&IncludingFile { name: "", sql: &normalized })?;
    Ok(expander.expanded)
}

struct IncludingFile<'a> {
    /// The path from the directory of the job's own file; empty for that file.
    name: &'a str,
    sql: &'a str,
}

impl IncludingFile<'_> {
    fn find_line_and_column(&self, offset: usize) -> (usize, usize) {
        let before = &self.sql[..offset];
        (before.matches('\n').count() + 1, before.chars().rev().take_while(|character| *character != '\n').count() + 1)
    }

    fn format_error(&self, offset: usize, reason: &str) -> String {
        let (line, column) = self.find_line_and_column(offset);
        format!("{}, column {column}: {reason}", format_origin(self.name, line))
    }

    fn check_declarations(&self, scanned: &ScannedSql<'_>) -> Result<(), String> {
        if let Some(offset) = scanned.unclosed {
            return Err(self.format_error(offset, "this quote or comment is not closed"));
        }

        let reason = "found a query, but an included file may only have declarations and SET statements; move the \
                      query to the job's file, or declare it with CREATE VIEW";
        let query = scanned.tokens.split_inclusive(|token| token.is(";")).find(|statement| is_query(statement));
        query.map_or(Ok(()), |query| Err(self.format_error(query[0].start, reason)))
    }
}

struct IncludeExpander<'a> {
    directory: &'a Path,
    /// The canonical paths of the files that are being expanded, outermost first.
    open_files: Vec<PathBuf>,
    expanded: ExpandedSql,
}

impl IncludeExpander<'_> {
    fn append_file(&mut self, file: &IncludingFile<'_>) -> Result<(), String> {
        let scanned = scan_sql(file.sql);
        if !file.name.is_empty() {
            file.check_declarations(&scanned)?;
        }

        let mut copied = 0;
        for statement in scanned.tokens.split_inclusive(|token| token.is(";")) {
            let last = statement[statement.len() - 1];
            if statement[0].is("INCLUDE") {
                self.expanded.sql += &file.sql[copied..statement[0].start];
                self.include_file(file, statement)?;
                copied = last.end();
                self.append_marker(file, copied);
            } else if !last.is(";") && !file.name.is_empty() {
                self.expanded.sql.extend([&file.sql[copied..last.end()], ";"]);
                copied = last.end();
            }
        }

        self.expanded.sql += &file.sql[copied..];
        Ok(())
    }

    fn include_file(&mut self, parent: &IncludingFile<'_>, statement: &[SqlToken<'_>]) -> Result<(), String> {
        let locate = |reason: String| parent.format_error(statement[0].start, &reason);
        let name = Path::new(parent.name).with_file_name(parse_path(statement).map_err(locate)?);
        let path = self.directory.join(&name);

        let canonical = self.resolve_path(&path).map_err(locate)?;
        if self.expanded.included.contains(&canonical) {
            return Ok(());
        }

        let sql = normalize_text(&read_text(&path).map_err(locate)?);
        let name = name.to_string_lossy();
        let file = IncludingFile { name: &name, sql: &sql };
        self.expanded.included.push(canonical.clone());
        self.open_files.push(canonical);

        self.append_marker(&file, 0);
        self.append_file(&file)?;
        self.open_files.pop();
        Ok(())
    }

    /// Returns the canonical path of a file that may be included now.
    fn resolve_path(&self, path: &Path) -> Result<PathBuf, String> {
        let shown = path.display();
        let canonical = path
            .canonicalize()
            .map_err(|error| format!("cannot include {shown}: {error}; the path is relative to the including file"))?;

        if !canonical.is_file() {
            return Err(format!("cannot include {shown}: it is not a regular file"));
        }
        if let Some(first) = self.open_files.iter().position(|open| *open == canonical) {
            let cycle = self.open_files[first..].iter().chain([&canonical]);
            let names: Vec<_> = cycle.map(|file| file.file_name().unwrap_or_default().to_string_lossy()).collect();
            return Err(format!("the includes form a cycle: {}; remove one of them", names.join(" -> ")));
        }
        if self.open_files.len() > DEPTH_MAX {
            return Err(format!("includes are nested more than {DEPTH_MAX} deep"));
        }
        if self.expanded.included.len() >= FILES_MAX || self.expanded.sql.len() > BYTES_MAX {
            return Err(format!("a job may include at most {FILES_MAX} files and {} MiB", BYTES_MAX >> 20));
        }
        Ok(canonical)
    }

    /// Marks what follows as coming from `offset` of the file, and keeps its column.
    fn append_marker(&mut self, file: &IncludingFile<'_>, offset: usize) {
        let (line, column) = file.find_line_and_column(offset);
        let sql = &mut self.expanded.sql;

        if !sql.is_empty() && !sql.ends_with('\n') {
            sql.push('\n');
        }
        sql.push_str(&format_marker(file.name, line));
        if !file.sql[offset..].starts_with('\n') {
            sql.push_str(&" ".repeat(column - 1));
        }
    }
}

fn parse_path(statement: &[SqlToken<'_>]) -> Result<String, String> {
    let ends_after_path = statement.get(2).is_none_or(|token| token.is(";"));
    let literal = statement.get(1).and_then(|token| token.text.strip_prefix('\'')?.strip_suffix('\''));

    match literal.filter(|path| ends_after_path && !path.is_empty() && !path.contains(char::is_control)) {
        Some(path) if path.contains("${") => {
            Err("the path of an INCLUDE cannot have variables; use them inside the included file".into())
        }
        Some(path) => Ok(path.replace("''", "'")),
        None => Err("expected a path in single quotes and a semicolon, as in INCLUDE 'tables.sql';".into()),
    }
}

fn read_text(path: &Path) -> Result<String, String> {
    let shown = path.display();
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read {shown}: {error}"))?;

    if bytes.len() > BYTES_MAX {
        return Err(format!("cannot read {shown}: it has more than {} MiB", BYTES_MAX >> 20));
    }
    let is_utf16 = bytes.iter().take(2).any(|byte| *byte == 0);
    let text = String::from_utf8(bytes).ok().filter(|_| !is_utf16);
    text.ok_or_else(|| format!("cannot read {shown}: it is not UTF-8 text; save it as UTF-8"))
}

/// Removes the byte order mark and unifies line ends, which may differ between the files.
fn normalize_text(sql: &str) -> String {
    let sql = sql.trim_start_matches('\u{feff}');
    let line_end = if sql.trim_end().contains('\n') { "\r\n" } else { "\r" };
    disable_markers(&sql.replace(line_end, "\n"))
}
