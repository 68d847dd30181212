//! Flags from the environment: `--data-dir` is also `EDGEFLOW_DATA_DIR`. The command line takes precedence.

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgAction, Command, Parser};
use std::ffi::OsString;

/// Parses the command line, or exits. Flags of `subcommand`, or of the command itself for None, may come from the
/// environment.
pub fn parse_with_environment<P: Parser>(subcommand: Option<&str>) -> P {
    let mut arguments: Vec<OsString> = std::env::args_os().collect();
    let added = from_environment(P::command(), subcommand, &arguments, |name| std::env::var_os(name));
    let (variables, flags): (Vec<String>, Vec<OsString>) =
        added.unwrap_or_else(|error| error.exit()).into_iter().unzip();
    arguments.extend(flags);
    P::try_parse_from(arguments).unwrap_or_else(|error| {
        if error.use_stderr() && !variables.is_empty() {
            eprintln!("note: flags were also taken from {}", variables.join(", "));
        }
        error.exit()
    })
}

/// Returns the flags that the environment adds to `arguments`, each with its variable.
fn from_environment(
    command: Command,
    subcommand: Option<&str>,
    arguments: &[OsString],
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<Vec<(String, OsString)>, clap::Error> {
    let matches = command.clone().ignore_errors(true).try_get_matches_from(arguments).ok();
    let (command, given) = match subcommand {
        Some(name) => (command.find_subcommand(name), matches.as_ref().and_then(|all| all.subcommand_matches(name))),
        None => (Some(&command), matches.as_ref()),
    };
    let (Some(command), Some(given)) = (command, given) else { return Ok(Vec::new()) };
    let mut added = Vec::new();

    // A renamed flag keeps its earlier name as an alias, and with it that name's variable.
    let spellings = command.get_arguments().flat_map(|argument| {
        let aliases = argument.get_all_aliases().unwrap_or_default();
        argument.get_long().into_iter().chain(aliases).map(move |flag| (argument, flag))
    });
    for (argument, flag) in spellings {
        let name = format!("EDGEFLOW_{}", flag.to_ascii_uppercase().replace('-', "_"));
        let is_given = given.value_source(argument.get_id().as_str()) == Some(ValueSource::CommandLine);
        let Some(value) = variable(&name).filter(|value| !value.is_empty() && !is_given) else { continue };
        let values: Vec<OsString> = match (argument.get_action(), value.to_str()) {
            (ArgAction::SetTrue, text) => {
                match text.map(|text| text.trim().to_ascii_lowercase()).as_deref() {
                    Some("true" | "yes" | "1") => added.push((name, format!("--{flag}").into())),
                    Some("false" | "no" | "0") => {}
                    _ => {
                        let message = format!("{name} is {value:?}; `true` and `false` are accepted\n");
                        return Err(clap::Error::raw(ErrorKind::InvalidValue, message));
                    }
                }
                continue;
            }
            (ArgAction::Append, Some(text)) => {
                text.split(';').map(str::trim).filter(|it| !it.is_empty()).map(Into::into).collect()
            }
            _ => vec![value],
        };

        added.extend(
            values.into_iter().map(|value| (name.clone(), [format!("--{flag}=").into(), value].into_iter().collect())),
        );
    }
    Ok(added)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[derive(Parser)]
    struct Args {
        #[arg(long, alias = "data")]
        data_dir: String,
        #[arg(long, default_value = "1")]
        slots: u32,
        #[arg(long)]
        label: Vec<String>,
        #[arg(long)]
        insecure: bool,
    }

    fn added(arguments: &[&str], variables: &[(&str, &str)]) -> Option<Vec<OsString>> {
        let arguments: Vec<OsString> = ["ef"].iter().chain(arguments).map(Into::into).collect();
        let variable = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into());
        let added = from_environment(Args::command(), None, &arguments, variable).ok()?;
        Some(added.into_iter().map(|(_, flag)| flag).collect())
    }

    #[test]
    fn environment_supplies_the_flags_that_the_command_line_lacks() {
        let variables = [
            ("EDGEFLOW_DATA_DIR", "--odd dir"),
            ("EDGEFLOW_SLOTS", "8"),
            ("EDGEFLOW_LABEL", "a=1; b=2;"),
            ("EDGEFLOW_INSECURE", "True"),
        ];
        let flags = added(&["--slots", "2"], &variables).expect("valid");
        assert_eq!(flags, ["--data-dir=--odd dir", "--label=a=1", "--label=b=2", "--insecure"]);
        assert_eq!(added(&[], &[("EDGEFLOW_INSECURE", "false"), ("EDGEFLOW_SLOTS", "")]), Some(Vec::new()));
        assert_eq!(added(&[], &[("EDGEFLOW_INSECURE", "of")]), None);
    }

    #[test]
    fn command_line_takes_precedence_under_either_name_of_a_flag() {
        assert_eq!(added(&[], &[("EDGEFLOW_DATA", "a")]).expect("valid"), ["--data=a"]);
        assert_eq!(added(&["--data-dir", "b"], &[("EDGEFLOW_DATA", "a")]), Some(Vec::new()));
        assert_eq!(added(&["--data", "b"], &[("EDGEFLOW_DATA_DIR", "a")]), Some(Vec::new()));
    }
}
