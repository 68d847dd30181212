//! Docs, help, messages and comments use the standard terms of the field: none has a word of `retired.txt`. A flag, field or
//! state that has such a name for compatibility is written in backticks.

use super::{root, without_tests};
use std::path::{Path, PathBuf};

/// Strings that are exempt from the terminology check: they are stored or hashed into operator ids, and so cannot change.
const STORED: &[&str] = &[
    "figures {window}{zone} {} by {:?} {figures}",
    "Figures(by=[{keys}], time={time}, select=[{calls}]{})",
    "goes on after ",
];

/// The phrases that docs, comments and messages must not use, each with its replacement.
fn retired() -> Vec<(&'static str, &'static str)> {
    let rules = include_str!("retired.txt").lines().filter(|line| !line.starts_with('#'));
    let rules = rules.map(|line| line.split_once(" => ").expect("`words => replacement`"));
    rules.flat_map(|(words, better)| words.split(", ").map(move |word| (word, better))).collect()
}

/// The words of `prose` in lower case, separated by single spaces. Code spans, placeholders, paths and flags are left out.
fn words(prose: &str) -> String {
    let prose = prose.replace("\\n", " ").replace("\\\n", " ");
    let outside_code = prose.split('`').step_by(2).collect::<Vec<_>>().join(" ~ ");
    let mut words = String::from(" ");
    for token in outside_code.split_whitespace() {
        let word = token.trim_matches(|c: char| !c.is_alphanumeric() && !"{}/_$".contains(c));
        let is_name = token.starts_with("--") || word.is_empty() || word.contains(['{', '/', '_', '.', '$']);
        words += &if is_name { "~".into() } else { word.to_lowercase() };
        // A phrase does not continue across punctuation.
        words += if token.ends_with(['.', ',', ';', ':']) { " ~ " } else { " " };
    }
    words
}

/// The comments and the string literals of Rust, Protobuf or TypeScript source. Adjacent line comments are joined.
fn comments_and_strings(source: &str) -> (Vec<String>, Vec<&str>) {
    let (mut comments, mut strings, mut rest) = (Vec::<String>::new(), Vec::new(), source);
    while let Some(at) = rest.find(['/', '"', '\'']) {
        let (code, from) = rest.split_at(at);
        let until = |end: &str, skip: usize| from[skip..].find(end).map_or(from.len(), |at| skip + at + end.len());
        let length = if from.starts_with("//") || from.starts_with("/*") {
            let length = until(if from.starts_with("//") { "\n" } else { "*/" }, 2);
            let text = from[..length].trim_start_matches(['/', '!', '*']);
            match comments.last_mut().filter(|_| code.trim().is_empty()) {
                Some(last) => last.push_str(text),
                None => comments.push(text.into()),
            }
            length
        } else if from.starts_with('"') && code.ends_with("r#") {
            until("\"#", 1)
        } else if let Some(after_quote) = from.strip_prefix('"') {
            let is_raw = code.ends_with('r') && !code[..code.len() - 1].ends_with(char::is_alphabetic);
            let mut is_escaped = false;
            let end = after_quote.find(|c| {
                let ends = c == '"' && !is_escaped;
                is_escaped = c == '\\' && !is_escaped && !is_raw;
                ends
            });
            let text = &after_quote[..end.unwrap_or(after_quote.len())];
            strings.push(text);
            (text.len() + 2).min(from.len())
        } else {
            ["'\"'", "'\\\"'"].iter().find(|quote| from.starts_with(**quote)).map_or(1, |quote| quote.len())
        };
        rest = &from[length..];
    }
    (comments, strings)
}

/// The paragraphs and table rows of Markdown, without code blocks and link targets.
fn paragraphs(markdown: &str) -> Vec<String> {
    let outside_fences = markdown.split("```").step_by(2).collect::<String>();
    let blocks = outside_fences.split("\n\n").filter(|block| !block.starts_with("    "));
    let without_targets = |text: &str| {
        let mut parts = text.split("](");
        let first = parts.next().unwrap_or_default().to_string();
        parts.fold(first, |text, part| text + " " + part.split_once(')').map_or(part, |(_, after)| after))
    };
    blocks.flat_map(|block| block.split("\n|")).map(without_targets).collect()
}

/// The prose in a file: what a reader of the manual, of the binaries' output or of the comments sees.
fn prose(path: &Path) -> Vec<String> {
    let read = || std::fs::read_to_string(root().join(path)).expect("UTF-8");
    let is_test = path.iter().any(|part| ["tests", "testing"].iter().any(|word| part.to_string_lossy().contains(word)));
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("md") => paragraphs(&read()),
        Some("rs" | "proto" | "ts" | "tsx") => {
            let source = read();
            let (mut prose, product) = (comments_and_strings(&source).0, without_tests(&source));
            let is_message = |text: &&str| !is_test && text.contains(' ') && !STORED.contains(text);
            prose.extend(comments_and_strings(&product).1.into_iter().filter(is_message).map(String::from));
            prose
        }
        Some("yml") => {
            read().lines().map(|line| line.split_once(": ").map_or(line, |(_, value)| value).into()).collect()
        }
        Some("toml") => read().lines().filter(|line| line.starts_with('#')).map(String::from).collect(),
        _ => Vec::new(),
    }
}

/// The files of the project, relative to its root, without what is generated or downloaded.
fn files() -> Vec<PathBuf> {
    let (mut files, mut folders) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(root().join(&folder)).expect("readable") {
            let entry = entry.expect("readable");
            if ![".git", "dist", "node_modules", "target"].iter().any(|name| entry.file_name() == *name) {
                if entry.path().is_dir() { &mut folders } else { &mut files }.push(folder.join(entry.file_name()));
            }
        }
    }
    files
}

fn findings(prose: &str, retired: &[(&str, &str)]) -> Vec<String> {
    let words = words(prose);
    let found = retired.iter().filter(|(word, _)| words.contains(&format!(" {word} ")));
    found.map(|(word, better)| format!("\"{word}\" (write {better})")).collect()
}

#[test]
fn no_retired_word_is_used() {
    let (retired, mut report, mut checked) = (retired(), String::new(), 0);
    for file in files() {
        for text in prose(&file) {
            checked += 1;
            for finding in findings(&text, &retired) {
                report += &format!("{}: {finding}: {}\n", file.display(), text.trim());
            }
        }
    }
    assert!(checked > 10_000 && report.is_empty(), "{checked} passages were checked:\n{report}");
}

#[test]
fn retired_words_are_found_in_prose_and_not_in_code() {
    let source = "let room = '\"'; // The site goes\n// on.\nlet a = \"no \\\"room\\\" left\"; // `mend` is a field";
    let (comments, strings) = comments_and_strings(source);
    let count = |text: &str| findings(text, &retired()).len();
    assert_eq!(comments.iter().map(|text| count(text)).collect::<Vec<_>>(), [1, 0]);
    assert_eq!(strings.iter().map(|text| count(text)).collect::<Vec<_>>(), [1]);
    assert_eq!(count("{room} bytes in src/room.rs, see --away"), 0);
    let page = "See [the figures](a.md#room).\n\n    SELECT room\n\n| a | b |\n| Nobody | c |";
    assert_eq!(paragraphs(page).iter().map(|text| count(text)).collect::<Vec<_>>(), [1, 0, 1]);
}

/// A type that is used outside its file needs a name that explains it, because `use` hides its module.
#[test]
fn few_public_types_share_their_name() {
    let mut counts = std::collections::BTreeMap::<String, usize>::new();
    for file in files().iter().filter(|file| file.extension().is_some_and(|extension| extension == "rs")) {
        for line in std::fs::read_to_string(root().join(file)).expect("UTF-8").lines() {
            if let [visibility, "struct" | "enum" | "trait" | "type", name, ..] =
                line.split_whitespace().collect::<Vec<_>>()[..]
                && visibility.starts_with("pub")
            {
                *counts.entry(name.chars().take_while(char::is_ascii_alphanumeric).collect()).or_default() += 1;
            }
        }
    }
    let all: usize = counts.values().sum();
    counts.retain(|_, count| *count >= 3);
    let shared: usize = counts.values().sum();
    assert!(all > 1_000 && shared * 10 < all, "{shared} of {all} public types share their name: {counts:?}");
}
