//! The rules that all commands follow, their examples, and the corrections of mistaken command lines.

use super::assert_has;
use crate::help::{GROUPS, find_examples};
use crate::{Cli, corrections};
use clap::{Command, CommandFactory};

/// `command` and all commands below it that the help shows, each with its path, such as `efctl get jobs`.
pub fn list_commands<'a>(command: &'a Command, path: &str) -> Vec<(String, &'a Command)> {
    let mut commands = vec![(path.to_string(), command)];
    for child in command.get_subcommands().filter(|child| !child.is_hide_set() && child.get_name() != "help") {
        commands.extend(list_commands(child, &format!("{path} {}", child.get_name())));
    }
    commands
}

/// Splits a command line as a shell does, up to a redirection.
fn split_words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut open_quote = None;
    for character in line.chars() {
        match character {
            '\'' | '"' if open_quote.is_none() => open_quote = Some(character),
            _ if open_quote == Some(character) => open_quote = None,
            ' ' if open_quote.is_none() => words.push(String::new()),
            _ => words.last_mut().expect("starts with one").push(character),
        }
    }
    words.into_iter().take_while(|word| word != ">").collect()
}

#[test]
fn every_command_is_in_one_group() {
    let root = Cli::command();
    let mut shown: Vec<&str> =
        root.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name).collect();
    let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();

    shown.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(shown, grouped, "see GROUPS in help.rs");
}

#[test]
fn every_command_has_examples_that_parse() {
    let root = Cli::command();
    for (path, _) in list_commands(&root, "efctl") {
        let examples = find_examples(&path).unwrap_or_else(|| panic!("help/examples.txt lacks [{path}]"));
        assert!(examples.lines().any(|line| line.starts_with(&path)), "{path}");

        for line in examples.lines().filter(|line| !line.starts_with('#')) {
            let matches = root.clone().try_get_matches_from(split_words(line));
            let matches = matches.unwrap_or_else(|error| panic!("{line}: {error}"));
            assert!(corrections::list_warnings(&matches).is_empty(), "{line}");
        }
    }
}

#[test]
fn connection_flags_have_their_own_heading() {
    let help = |name| Cli::command().try_get_matches_from(["efctl", name, "--help"]).expect_err("help").to_string();

    let submit = help("submit");
    let (own, rest) = submit.split_once("Connection options:").expect("the heading");
    assert!(own.contains("--replace") && !own.contains("--coordinator"), "{submit}");
    assert_has(rest, &["--coordinator", "Examples:"]);
    assert!(!help("run").contains("--coordinator"));
}

#[test]
fn every_command_with_a_result_prints_json() {
    // These run a server or a tour, or write a file.
    let exempt = ["demo", "serve", "start", "operator", "completion", "build", "look", "pull", "keygen", "sign"];
    let mut root = Cli::command();
    root.build();

    for (path, command) in list_commands(&root, "efctl") {
        match command.get_arguments().find(|flag| flag.get_short() == Some('o')) {
            Some(flag) => {
                assert!(flag.get_possible_values().iter().any(|value| value.matches("json", false)), "{path}")
            }
            None => assert!(command.is_subcommand_required_set() || exempt.contains(&command.get_name()), "{path}"),
        }
    }
}

fn print_refusal(arguments: &str) -> String {
    let root = Cli::command();
    let words = split_words(&format!("efctl {arguments}"));
    let mut error = root.clone().try_get_matches_from(&words).expect_err(arguments);
    corrections::add_advice(&mut error, &root, &words[1..]);
    error.to_string()
}

#[test]
fn every_resource_is_described_and_deleted_or_the_refusal_is_explained() {
    let root = Cli::command();
    let verb = |name: &str| root.find_subcommand(name).expect("a command");

    for plural in verb("get").get_subcommands().map(Command::get_name) {
        for noun in [plural, plural.trim_end_matches('s')] {
            assert!(verb("get").find_subcommand(noun).and(verb("describe").find_subcommand(noun)).is_some(), "{noun}");
            if verb("delete").find_subcommand(noun).is_none() {
                let refusal = print_refusal(&format!("delete {noun} x"));
                assert!(refusal.contains("tip:") && !refusal.contains("similar"), "{refusal}");
            }
        }
    }
}

#[test]
fn mistaken_command_line_gets_the_exact_command() {
    for (mistake, correction) in [
        ("start", "cluster start"),
        ("start hot.sql -p 2", "submit hot.sql -p 2"),
        ("start hot", "resume hot"),
        ("--context plant restore hot", "--context plant resume hot"),
        ("hot.sql", "run hot.sql"),
        ("submit -f 'my job.sql'", "submit 'my job.sql'"),
        ("submit hot.sql -s 83a0", "submit hot.sql --from-savepoint 83a0"),
        ("update hot hot.sql", "submit hot.sql --replace hot"),
        ("submit hot.sql in=/data", "submit hot.sql -D in=/data"),
        ("submit hot.sql --detach", "submit hot.sql --wait=false"),
        ("cancel hot --savepoint", "stop hot --savepoint"),
        ("apply jobs", "apply -f jobs"),
        ("scale hot 4", "rescale hot -p 4"),
        ("scale hot -p 4", "rescale hot -p 4"),
        ("rescale hot --replicas=4", "rescale hot -p 4"),
        ("model describe failure", "describe model failure"),
        ("token list", "get token"),
        ("token revoke t1", "delete token t1"),
        ("revoke worker w1", "delete member w1"),
        ("connectors", "get connectors"),
        ("model pull failure -o m.onnx", "model pull failure --output-file m.onnx"),
        ("stop job hot", "stop hot"),
        ("job stop hot", "stop hot"),
        ("stop hot --wait 30s", "stop hot --wait=30s"),
        ("stop hot --wait --timeout 30s", "stop hot --wait=30s"),
        ("stop hot --wait=30", "stop hot --wait=30s"),
        ("create savepoint hot", "savepoint hot"),
        ("list", "get jobs"),
        ("list workers", "get workers"),
        ("jobs", "get jobs"),
        ("site list", "get site"),
        ("get jobs --json", "get jobs -o json"),
        ("get events hot", "events hot"),
        ("describe hot", "describe job hot"),
        ("describe job/hot", "describe job hot"),
        ("delete hot", "delete job hot"),
        ("logs hot -w", "logs hot --follow"),
    ] {
        assert_has(&print_refusal(mistake), &[&format!("did you mean `efctl {correction}`?")]);
    }

    assert_has(&print_refusal("get jobs --token x"), &["EFCTL_TOKEN"]);
    assert!(!print_refusal("delete jobs --all").contains("tip:"));
    assert_has(&print_refusal("get wrokers"), &["similar", "'workers'"]);
    assert_has(&print_refusal("sumbit hot.sql"), &["similar", "'submit'"]);
}

#[test]
fn flag_without_the_expected_effect_gets_a_warning() {
    for (line, expected) in [
        ("efctl run hot.sql --context plant", "--context is ignored"),
        ("efctl --coordinator data run hot.sql", "`efctl submit` runs a job in a cluster"),
        ("efctl explain hot.sql --context plant", "--places"),
        ("efctl submit hot.sql -D a=1 -D a=2", "-D a is given again"),
    ] {
        let matches = Cli::command().try_get_matches_from(split_words(line)).expect(line);
        assert_has(&corrections::list_warnings(&matches).concat(), &[expected]);
    }
}
