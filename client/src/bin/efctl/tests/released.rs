//! Every released command and flag is still accepted, with its values and its default.
//!
//! `tests/data/compat/commands.txt` has a line for each command, followed by an indented line for each argument: its
//! spellings (`required` or `optional` if it is positional), its values (`*` for any), and its default. Alternatives are
//! separated by `|`.

use crate::Cli;
use clap::{Arg, Command, CommandFactory};

fn find_command<'a>(root: &'a Command, path: &str) -> &'a Command {
    path.split(' ').skip(1).fold(root, |parent, spellings| {
        let find = |name| parent.find_subcommand(name).unwrap_or_else(|| panic!("{path}: `{name}` is unknown"));
        let commands: Vec<&Command> = spellings.split('|').map(find).collect();
        assert!(commands.iter().all(|command| command.get_name() == commands[0].get_name()), "{path}");
        commands[0]
    })
}

fn has_spellings(flag: &Arg, spellings: &str) -> bool {
    let short = flag.get_short().into_iter().chain(flag.get_all_short_aliases().unwrap_or_default());
    let long = flag.get_long().into_iter().chain(flag.get_all_aliases().unwrap_or_default());
    let known: Vec<String> = short.map(|name| format!("-{name}")).chain(long.map(|name| format!("--{name}"))).collect();
    spellings.split('|').all(|spelling| known.iter().any(|name| name == spelling))
}

#[test]
fn released_commands_keep_their_spellings_values_and_defaults() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/data/compat/commands.txt");
    let recorded = std::fs::read_to_string(file).expect("readable");
    assert!(recorded.lines().count() > 300);
    let mut root = Cli::command();
    root.build();

    let mut path = "";
    let mut command = &root;
    let mut positionals = command.get_positionals();
    for line in recorded.lines() {
        if !line.starts_with(' ') {
            path = line;
            command = find_command(&root, path);
            positionals = command.get_positionals();
            continue;
        }

        let fields: Vec<&str> = line.split_whitespace().collect();
        let argument = match fields[0] {
            "required" => positionals.next(),
            "optional" => positionals.next().filter(|argument| !argument.is_required_set()),
            spellings => command.get_arguments().find(|flag| has_spellings(flag, spellings)),
        };
        let argument = argument.unwrap_or_else(|| panic!("{path}:{line} is unknown"));

        assert_eq!(argument.get_action().takes_values(), fields.len() > 1, "{path}:{line}");
        let Some(values) = fields.get(1) else { continue };
        let possible = argument.get_possible_values();
        let is_accepted = |value| possible.is_empty() || possible.iter().any(|known| known.matches(value, false));
        assert!(values.split('|').all(is_accepted), "{path}:{line}");

        let default = argument.get_default_values().first().and_then(|value| value.to_str());
        assert_eq!(default.unwrap_or(""), fields.get(2).copied().unwrap_or(""), "{path}:{line}");
    }
}
