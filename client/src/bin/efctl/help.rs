//! The layout of `--help`: the commands in groups, and the examples of `help/examples.txt` below each command.

use clap::{Arg, Command};

/// The groups of `efctl --help`, each with its commands in the order in which a user needs them.
pub const GROUPS: [(&str, &[&str]); 7] = [
    ("Develop a job", &["demo", "sample", "run", "explain", "test", "camera", "build"]),
    ("Start a cluster", &["serve", "cluster", "operator"]),
    ("Manage jobs", &["submit", "apply", "rescale", "checkpoint", "savepoint", "stop", "resume", "cancel", "model"]),
    ("List, inspect and delete", &["get", "describe", "delete", "tail", "why", "events", "logs", "top"]),
    ("Manage workers and sites", &["cordon", "uncordon", "drain", "label", "set", "release", "upgrade"]),
    ("Control access", &["login", "context", "token", "ca", "audit"]),
    ("Other commands", &["version", "completion"]),
];

/// The commands that accept the connection flags, like all others, but never contact a coordinator.
pub const LOCAL_COMMANDS: [&str; 9] =
    ["demo", "sample", "run", "test", "camera", "build", "cluster", "version", "completion"];

/// Sections that are separated by empty lines. Each starts with its command in brackets.
const EXAMPLES: &str = include_str!("help/examples.txt");

const NAME_COLUMNS: usize = 11;
const COLUMNS_MAX: usize = 100;

/// An extension of clap's builder, so that it can be named in `#[command(…)]`.
pub trait HelpLayout {
    fn with_groups_and_examples(self) -> Self;
}

impl HelpLayout for Command {
    fn with_groups_and_examples(self) -> Command {
        let template = format!(
            "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}Global options:\n{{options}}{{after-help}}",
            format_groups(&self)
        );
        let connection_flags: Vec<Arg> = self.get_arguments().cloned().collect();

        add_examples(self, "efctl")
            .help_template(template)
            .mut_subcommands(|command| hide_unused_flags(command, &connection_flags))
    }
}

/// The commands of a group that this build has.
pub fn list_group<'a>(root: &'a Command, names: &[&str]) -> Vec<&'a Command> {
    names.iter().filter_map(|name| root.find_subcommand(name)).filter(|command| !command.is_hide_set()).collect()
}

fn format_groups(root: &Command) -> String {
    let mut text = String::new();
    for (heading, names) in GROUPS {
        let lines: Vec<String> = list_group(root, names).iter().map(|command| format_summary(command)).collect();
        if !lines.is_empty() {
            text += &format!("{heading}:\n{}\n", lines.concat());
        }
    }
    text
}

/// A command's name and description, wrapped between words.
fn format_summary(command: &Command) -> String {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let mut text = String::new();
    let mut line = format!("  {:<NAME_COLUMNS$}", command.get_name());

    for word in about.split(' ') {
        if line.len() + word.len() >= COLUMNS_MAX {
            text += &format!("{line}\n");
            line = " ".repeat(NAME_COLUMNS + 2);
        }
        line += &format!(" {word}");
    }
    format!("{text}{line}\n")
}

/// The examples of a command such as `efctl get jobs`, with their comments.
pub fn find_examples(path: &str) -> Option<&'static str> {
    let (_, rest) = EXAMPLES.split_once(&format!("[{path}]\n"))?;
    rest.split("\n\n").next().map(str::trim_end)
}

fn add_examples(command: Command, path: &str) -> Command {
    let command = command.mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        add_examples(subcommand, &path)
    });
    let Some(examples) = find_examples(path) else { return command };

    let note = command.get_after_help().map(|note| format!("\n\n{note}")).unwrap_or_default();
    command.after_help(format!("Examples:\n  {}{note}", examples.replace('\n', "\n  ")))
}

/// A command's own flag takes the place of the global one with the same id.
fn hide_unused_flags(mut command: Command, connection_flags: &[Arg]) -> Command {
    if !LOCAL_COMMANDS.contains(&command.get_name()) {
        return command;
    }

    for flag in connection_flags {
        if command.get_arguments().all(|own| own.get_id() != flag.get_id()) {
            command = command.arg(flag.clone().hide(true));
        }
    }
    command
}
