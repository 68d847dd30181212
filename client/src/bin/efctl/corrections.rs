//! Advice for a mistaken command line, such as one in the grammar of kubectl or Flink. A corrected command is suggested
//! only if it parses, and is never run.

use super::help::LOCAL_COMMANDS;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, Command};
use ef_client::show::human;
use ef_proto::connector::edit_distance;
use std::collections::BTreeMap;

/// Mistaken beginnings of a command, each with its correction; the first that parses is suggested. `$1` and `$2` match
/// any word that is not a flag, `$n` an integer, and `$sql` the name of a SQL file.
const COMMANDS: &[(&str, &str)] = &[
    ("$sql", "run $sql"),
    ("start|deploy|create $sql", "submit $sql"),
    ("create|start job $sql", "submit $sql"),
    ("create|submit -f|--file $sql", "submit $sql"),
    ("$1 -f|--file $sql", "$1 $sql"),
    ("update|upgrade|replace $1 $sql", "submit $sql --replace $1"),
    ("validate|check|plan $sql", "explain $sql"),
    ("start|create cluster", "cluster start"),
    ("start|up", "cluster start"),
    ("start|restore job", "resume"),
    ("start|restore", "resume"),
    ("suspend|pause", "stop"),
    ("kill", "cancel"),
    ("cancel $1 --savepoint|-s", "stop $1 --savepoint"),
    ("rescale|scale $1 $n", "rescale $1 -p $n"),
    ("scale", "rescale"),
    ("create|take|trigger savepoint", "savepoint"),
    ("create|take|trigger checkpoint", "checkpoint"),
    ("checkpoint create", "checkpoint"),
    ("create token", "token create"),
    ("apply $1", "apply -f $1"),
    ("list|ls|show", "get"),
    ("list|ls|ps", "get jobs"),
    ("get all", "get jobs"),
    ("get nodes", "get workers"),
    ("get events", "events"),
    ("get logs", "logs"),
    ("status", "why"),
    ("revoke worker|site", "delete member"),
    ("rm|remove|revoke", "delete"),
    ("$1 list|ls", "get $1"),
    ("$1 show|describe", "describe $1"),
    ("$1 delete|rm|revoke", "delete $1"),
    ("job|jobs $1", "$1"),
    ("$1 job $2", "$1 $2"),
    ("cordon worker", "cordon"),
    ("uncordon worker", "uncordon"),
    ("drain worker", "drain"),
    ("$1", "get $1"),
    ("show|inspect $1", "describe job $1"),
];

/// Mistaken flags, at any position.
const FLAGS: &[(&str, &str)] = &[
    ("--wait --timeout $1", "--wait=$1"),
    ("--wait|--timeout $n", "--wait=$ns"),
    ("--wait|--timeout $1", "--wait=$1"),
    ("--detach|-d|--no-wait", "--wait=false"),
    ("--json", "-o json"),
    ("--format", "-o"),
    ("-o|--output", "--output-file"),
    ("--last", "--tail"),
    ("--replicas", "-p"),
    ("-s|--restore|--savepoint|--fromSavepoint", "--from-savepoint"),
    ("--state", "--state-dir"),
    ("--var|--set|--define", "-D"),
    ("--server|--url|--host|-m", "--coordinator"),
    ("-f|--follow", "--watch"),
    ("-w|--watch", "--follow"),
    ("$1", "-D $1"),
];

/// Commands and flags that do not exist on purpose, each with what to do instead.
const EXPLANATIONS: &[(&str, &str)] = &[
    (
        "delete checkpoint|checkpoints|chk",
        "a job deletes its own old checkpoints; SET 'execution.checkpointing.num-retained' sets how many it keeps",
    ),
    (
        "delete model|models",
        "models are never deleted, because checkpoints refer to them; `efctl model rollback MODEL` withdraws a version",
    ),
    ("delete tier|tiers", "a tier consists of its machines; use `efctl delete worker` or `efctl delete site`"),
    ("delete connector|connectors", "connectors are built into efctl"),
    ("delete -f", "remove the job's file, and run `efctl apply -f DIR --prune`; or use `efctl delete job NAME`"),
    ("cluster stop", "press Ctrl-C in the terminal of `efctl cluster start`, or send that process SIGTERM"),
    ("restart", "run `efctl stop JOB --wait`, and then `efctl resume JOB`"),
    ("resume $1 --from-savepoint", "to choose a savepoint, use `efctl submit FILE --from-savepoint ID`"),
    ("submit $1 --state-dir", "checkpoints go to the cluster's --state-dir, or to SET 'execution.checkpointing.dir'"),
    ("logout", "`efctl delete context NAME` deletes a saved login, and `efctl get contexts` lists them"),
];

/// Replaces clap's suggestions, which rest on spelling alone. `arguments` exclude the binary's name.
pub fn add_advice(error: &mut clap::Error, root: &Command, arguments: &[String]) {
    if error.kind() == ErrorKind::UnknownArgument {
        // clap advises passing an unknown flag as a value, but no name of a job or file is likely to start with a dash.
        error.remove(ContextKind::Suggested);
    }
    let Some(advice) = find_advice(root, arguments, error.kind()) else { return };

    for suggestion in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg, ContextKind::SuggestedValue] {
        error.remove(suggestion);
    }
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![advice.into()]));
}

fn find_advice(root: &Command, arguments: &[String], kind: ErrorKind) -> Option<String> {
    let (connection, words) = arguments.split_at(count_connection_words(arguments));
    if let Some((_, explanation)) = EXPLANATIONS.iter().find(|(pattern, _)| rewrite(words, pattern, "").is_some()) {
        return Some(explanation.to_string());
    }

    if arguments.iter().any(|word| word == "--token" || word.starts_with("--token=")) {
        return Some("other users can see arguments, so give the token to `efctl login URL`, or in EFCTL_TOKEN".into());
    }
    if kind == ErrorKind::MissingRequiredArgument && words.len() == 1 {
        return None;
    }

    let mut candidates = list_candidates(words);
    if kind == ErrorKind::InvalidSubcommand && !is_misspelt_resource(root, words) {
        candidates.extend(rewrite(words, "$1 $2", "$1 job $2"));
    }

    let mut command_lines =
        candidates.iter().map(|words| [&["efctl".to_string()][..], connection, &words[..]].concat());
    let corrected = command_lines.find(|line| root.clone().try_get_matches_from(line).is_ok())?;
    let quoted: Vec<String> = corrected.iter().map(|word| quote_for_shell(word)).collect();
    Some(format!("did you mean `{}`?", quoted.join(" ")))
}

/// The number of words before the command's name.
fn count_connection_words(arguments: &[String]) -> usize {
    let mut count = 0;
    while let Some(flag) = arguments.get(count).filter(|word| word.starts_with("--")) {
        count += if flag.contains('=') || flag == "--insecure" { 1 } else { 2 };
    }
    count.min(arguments.len())
}

/// Distinguishes `get wrokers`, for which clap has a suggestion, from `get pumps`, which lacks the word `job`.
fn is_misspelt_resource(root: &Command, words: &[String]) -> bool {
    let [verb, given, ..] = words else { return false };
    let mut resources = root.find_subcommand(verb).into_iter().flat_map(Command::get_subcommands);
    resources.any(|resource| edit_distance(resource.get_name(), given) <= (given.len() / 2).min(2))
}

fn list_candidates(words: &[String]) -> Vec<Vec<String>> {
    let mut candidates: Vec<Vec<String>> =
        COMMANDS.iter().filter_map(|(pattern, correction)| rewrite(words, pattern, correction)).collect();

    for (position, word) in words.iter().enumerate().skip(1) {
        // Split `--flag=value`, and kubectl's `job/NAME`.
        let names_resource = position == 1 && ["get", "describe", "delete"].contains(&words[0].as_str());
        let is_separator = |c: char| if word.starts_with("--") { c == '=' } else { c == '/' && names_resource };
        let mut rest: Vec<String> = word.splitn(2, is_separator).map(String::from).collect();
        rest.extend_from_slice(&words[position + 1..]);

        let corrected = FLAGS.iter().filter_map(|(pattern, correction)| rewrite(&rest, pattern, correction));
        let with_resource = names_resource.then(|| rest.clone());
        candidates.extend(corrected.chain(with_resource).map(|rest| [&words[..position], &rest[..]].concat()));
    }
    candidates
}

/// Replaces the beginning of `words`, if it matches the pattern.
fn rewrite(words: &[String], pattern: &str, correction: &str) -> Option<Vec<String>> {
    let pattern: Vec<&str> = pattern.split(' ').collect();
    let (beginning, rest) = words.split_at_checked(pattern.len())?;
    if !pattern.iter().zip(beginning).all(|(expected, word)| matches_word(expected, word)) {
        return None;
    }

    let fill_in = |part: &str| {
        let variable = pattern.iter().zip(beginning).find(|(name, _)| name.starts_with('$') && part.contains(**name));
        variable.map_or_else(|| part.to_string(), |(name, word)| part.replace(*name, word))
    };
    Some(correction.split(' ').map(fill_in).chain(rest.iter().cloned()).collect())
}

fn matches_word(expected: &str, word: &str) -> bool {
    match expected {
        "$1" | "$2" => !word.starts_with('-'),
        "$n" => word.parse::<u32>().is_ok(),
        "$sql" => word.ends_with(".sql"),
        alternatives => alternatives.split('|').any(|alternative| alternative == word),
    }
}

fn quote_for_shell(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:=,%@".contains(c));
    if is_plain { word.into() } else { format!("'{}'", human::line(word).replace('\'', r"'\''")) }
}

/// Warnings about flags that are accepted, but do not have the effect that the user probably expects.
pub fn list_warnings(matches: &ArgMatches) -> Vec<String> {
    let Some((name, arguments)) = matches.subcommand() else { return Vec::new() };
    let arguments = arguments.subcommand().map_or(arguments, |(_, nested)| nested);
    let mut warnings = Vec::new();

    let explains_locally = matches!(arguments.try_get_one::<bool>("places"), Ok(Some(false)));
    if LOCAL_COMMANDS.contains(&name) || explains_locally {
        let remedy = match name {
            "run" => "; `efctl submit` runs a job in a cluster",
            "explain" => "; --places asks the coordinator",
            _ => "",
        };
        for flag in ["coordinator", "context"].into_iter().filter(|flag| matches.contains_id(flag)) {
            warnings.push(format!("--{flag} is ignored, because `efctl {name}` works on this machine{remedy}"));
        }
    }

    let definitions = arguments.try_get_many::<(String, String)>("define").ok().flatten();
    let mut values = BTreeMap::new();
    for (key, value) in definitions.into_iter().flatten() {
        if values.insert(key, value).is_some_and(|earlier| earlier != value) {
            warnings.push(format!("-D {} is given again; the last value is used", human::line(key)));
        }
    }
    warnings
}
