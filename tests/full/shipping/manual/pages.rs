//! Parses the pages of the manual into examples with their line numbers, links with their targets, and tables.

use std::path::{Path, PathBuf};

pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().expect("the repository")
}

/// One Markdown file of the manual: README.md or a page of docs/.
pub struct ManualPage {
    /// The page's path, such as `docs/operate/run.md`.
    pub name: String,
    pub text: String,
}

/// README.md, then the pages of docs/ and its folders by file name. The examples run in this order, in one directory.
pub fn pages() -> Vec<ManualPage> {
    let mut names: Vec<String> = Vec::new();
    let mut folders = vec!["docs".to_string()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(root().join(&folder)).expect("the manual") {
            let name = format!("{folder}/{}", entry.expect("readable").file_name().display());
            if root().join(&name).is_dir() {
                folders.push(name);
            } else if name.ends_with(".md") {
                names.push(name);
            }
        }
    }
    names.sort_by_key(|name| (name.rsplit('/').next().map(str::to_string), name.clone()));
    names.insert(0, "README.md".into());
    let read = |name: &String| std::fs::read_to_string(root().join(name)).expect("UTF-8");
    names.iter().map(|name| ManualPage { name: name.clone(), text: read(name) }).collect()
}

/// A code block in a Markdown page of the manual.
#[derive(Debug)]
pub struct ManualCodeBlock {
    pub line: usize,
    pub text: String,
}

impl ManualPage {
    /// The page's code blocks: fenced, or indented after an empty line.
    pub fn examples(&self) -> Vec<ManualCodeBlock> {
        let mut examples: Vec<ManualCodeBlock> = Vec::new();
        let (mut fenced, mut open, mut before) = (false, false, "");
        for (at, line) in self.text.lines().enumerate() {
            let is_fence = line.starts_with("```");
            let code = line.strip_prefix("    ").filter(|_| !fenced && (open || before.is_empty()));
            before = line;
            if is_fence {
                fenced = !fenced;
                open = false;
            } else if fenced || code.is_some() || open && line.is_empty() {
                if !open {
                    examples.push(ManualCodeBlock { line: at + 1, text: String::new() });
                    open = true;
                }
                let example = examples.last_mut().expect("one has begun");
                example.text += &format!("{}\n", code.unwrap_or(line));
            } else {
                open = false;
            }
        }
        examples
    }

    /// The rows of the page's tables, each as a list of cells.
    pub fn rows(&self) -> impl Iterator<Item = Vec<String>> {
        let lines = self.text.lines().filter_map(|line| line.strip_prefix("| ")?.strip_suffix(" |"));
        let cell = |cell: &str| cell.trim().replace('\u{1}', "|");
        lines.map(move |line| line.replace("\\|", "\u{1}").split(" | ").map(cell).collect())
    }

    /// The targets of the page's links, such as `run.md#run-summary` or `#options`.
    pub fn links(&self) -> impl Iterator<Item = &str> {
        self.text.split("](").skip(1).filter_map(|rest| rest.split(')').next())
    }

    /// The path in the repository of a `file` that the page links to. An empty `file` is the page itself.
    pub fn resolve_link(&self, file: &str) -> String {
        if file.is_empty() {
            return self.name.clone();
        }

        let mut parts: Vec<&str> = self.name.split('/').collect();
        parts.pop();
        for part in file.split('/') {
            if part == ".." {
                assert!(parts.pop().is_some(), "{}: {file} is outside the repository", self.name);
            } else {
                parts.push(part);
            }
        }
        parts.join("/")
    }

    /// The anchors of the page's headings.
    pub fn anchors(&self) -> Vec<String> {
        let headings = self.text.lines().filter(|line| line.starts_with('#'));
        let kept = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
        let anchor =
            |line: &str| line.trim_start_matches('#').trim().to_lowercase().chars().filter(kept).collect::<String>();
        headings.map(|line| anchor(line).replace(' ', "-")).collect()
    }
}
