//! Generates the manual's command reference from the definitions of the commands. `UPDATE_GOLDEN=1` rewrites the page.

use super::grammar::list_commands;
use crate::Cli;
use crate::help::{GROUPS, find_examples, list_group};
use clap::builder::StyledStr;
use clap::{Arg, Command, CommandFactory};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/commands.md");

/// The page's introduction ends with this line.
const MARKER: &str = "<!-- The rest is generated: UPDATE_GOLDEN=1 make test-full TEST=command_reference -->\n";

/// The flags that the introduction explains for all commands.
const COMMON_FLAGS: [&str; 3] = ["output", "wait", "dry-run"];

fn format_reference() -> String {
    let mut root = Cli::command();
    root.build();

    let mut page = String::from("\n| group | commands |\n|---|---|\n");
    for (heading, names) in GROUPS {
        let links: Vec<String> = names.iter().map(|name| format!("[`{name}`](#efctl-{name})")).collect();
        page += &format!("| {heading} | {} |\n", links.join(", "));
    }
    page += "\n## Connection options\n";
    page += &format_arguments(root.get_arguments().filter(|flag| flag.is_global_set()));

    for (heading, names) in GROUPS {
        page += &format!("\n## {heading}\n");
        for command in list_group(&root, names) {
            let commands = list_commands(command, &format!("efctl {}", command.get_name()));
            if command.get_subcommand_help_heading() == Some("Resources") {
                page += &format_command(&commands[0].0, command);
                page += &format_resources(&commands[1..]);
            } else {
                page.extend(commands.iter().map(|(path, command)| format_command(path, command)));
            }
        }
    }
    page
}

fn list_own_arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|argument| {
        let is_shared = argument.get_id() == "help" || argument.get_help_heading() == Some("Connection options");
        !is_shared && !argument.is_hide_set()
    })
}

fn is_common(flag: &Arg) -> bool {
    flag.get_long().is_some_and(|name| COMMON_FLAGS.contains(&name))
}

fn format_command(path: &str, command: &Command) -> String {
    let usage = command.clone().render_usage().to_string();
    let mut synopsis = usage.trim_start_matches("Usage: ").to_string();
    for flag in list_own_arguments(command).filter(|flag| is_common(flag)) {
        synopsis += &match flag.get_short() {
            Some(short) => format!(" [-{short} {}]", list_values(flag).join("|")),
            None => format!(" [--{}]", flag.get_long().unwrap_or_default()),
        };
    }

    let about = escape_prose(command.get_about());
    let table = format_arguments(list_own_arguments(command).filter(|argument| !is_common(argument)));
    let examples = find_examples(path).unwrap_or_default();
    format!("\n### {path}\n\n{about}.\n\n`{synopsis}`\n{table}\n```sh\n{examples}\n```\n")
}

fn format_resources(commands: &[(String, &Command)]) -> String {
    let mut table = String::from("\n| resource | meaning |\n|---|---|\n");
    for (_, command) in commands {
        let mut usage = command.get_name().to_string();
        for argument in list_own_arguments(command) {
            match argument.get_long() {
                None => usage += &format!(" {argument}"),
                Some("output" | "watch" | "dry-run") => {}
                Some(_) => usage += &format!(" [{argument}]"),
            }
        }
        table += &format_row(&usage, &escape_prose(command.get_about()));
    }
    table
}

fn format_arguments<'a>(arguments: impl Iterator<Item = &'a Arg>) -> String {
    let mut rows = String::new();
    for argument in arguments {
        let mut meaning = escape_prose(argument.get_help());
        let values = list_values(argument);
        if !values.is_empty() {
            meaning += &format!(" (`{}`)", values.join("`, `"));
        }
        if let [default] = argument.get_default_values()
            && argument.get_action().takes_values()
            && !default.is_empty()
        {
            meaning += &format!(" (default: `{}`)", default.to_string_lossy());
        }

        let short = argument.get_long().and(argument.get_short()).map(|short| format!("-{short}, "));
        if !meaning.is_empty() || !argument.is_positional() {
            rows += &format_row(&format!("{}{argument}", short.unwrap_or_default()), meaning.trim());
        }
    }
    if rows.is_empty() { rows } else { format!("\n| argument | meaning |\n|---|---|\n{rows}") }
}

fn list_values(argument: &Arg) -> Vec<String> {
    argument.get_possible_values().iter().map(|value| value.get_name().to_string()).collect()
}

fn format_row(code: &str, meaning: &str) -> String {
    format!("| `{}` | {} |\n", code.replace('|', "\\|"), meaning.replace('|', "\\|"))
}

/// Escapes Markdown's syntax outside code spans.
fn escape_prose(help: Option<&StyledStr>) -> String {
    let mut escaped = String::new();
    let mut is_code = false;
    for character in help.map(ToString::to_string).unwrap_or_default().chars() {
        is_code ^= character == '`';
        if !is_code && matches!(character, '*' | '<' | '$') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[test]
fn command_reference_is_current() {
    let stored = std::fs::read_to_string(PAGE).expect("readable");
    let (introduction, _) = stored.split_once(MARKER).expect("the page has the marker");
    let current = format!("{introduction}{MARKER}{}", format_reference());

    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(PAGE, current).expect("writable");
    } else {
        assert!(stored == current, "docs/reference/commands.md is stale; run this test with UPDATE_GOLDEN=1");
    }
}
