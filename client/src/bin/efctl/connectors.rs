//! `efctl get connectors` and `efctl describe connector`: list the connectors and formats, or the options of one of them.

use super::format::{ListFormat, document};
use clap::builder::PossibleValuesParser;
use ef_client::show::human::or_nothing;
use ef_client::show::table::Table;
use ef_proto::connector::{OptionSpec, SITE};
use ef_worker::connector::{ConnectorInfo, FORMATS, TableUse, all, find_connector};
use ef_worker::format::options::lists as option_lists;
use serde_json::{Value, json};

pub fn list_names() -> PossibleValuesParser {
    PossibleValuesParser::new(all().chain(FORMATS).map(|about| about.name))
}

pub fn format_connectors(name: Option<String>, output: ListFormat) -> String {
    let wide = output == ListFormat::Wide;
    let found = name.and_then(|name| all().chain(FORMATS).find(|about| about.name == name));
    match (output, found) {
        (ListFormat::Table | ListFormat::Wide, Some(about)) => describe(about, wide),
        (ListFormat::Table | ListFormat::Wide, None) => {
            format!("{}\n{}", list("CONNECTOR", all(), wide), list("FORMAT", FORMATS, wide))
        }
        (_, Some(about)) => document(&value(about), output),
        (_, None) => {
            let connectors = all().map(value);
            let formats = FORMATS.iter().map(value);
            let connectors: Vec<Value> = connectors.collect();
            let formats: Vec<Value> = formats.collect();
            let every = |options: &[&OptionSpec]| {
                options.iter().map(|option| option_value(option.name, option)).collect::<Vec<_>>()
            };
            let tables = every(option_lists::EVERY_TABLE);
            let lookups = every(option_lists::EVERY_LOOKUP);
            let all = json!({
                "connectors": connectors,
                "formats": formats,
                "every_table": tables,
                "every_lookup": lookups,
            });
            document(&all, output)
        }
    }
}

fn is_format(about: &ConnectorInfo) -> bool {
    FORMATS.iter().any(|format| format.name == about.name)
}

/// A connector option's name as written in SQL and in the manual.
fn name(about: &ConnectorInfo, option: &OptionSpec) -> String {
    if is_format(about) { option.of_format(about.name).name } else { option.name.to_owned() }
}

fn list<'a>(title: &'static str, all: impl IntoIterator<Item = &'a ConnectorInfo>, wide: bool) -> Table {
    let mut names = vec![title, "READ", "WRITTEN", "LOOKED-UP", "WHAT"];
    if wide {
        names.push("METADATA");
    }

    let mut table = Table::plain(&names);
    for about in all {
        let used = |way| or_nothing(if about.uses.contains(&way) { "yes" } else { "" });
        let mut cells = vec![
            about.name.into(),
            used(TableUse::Read),
            used(TableUse::Written),
            used(TableUse::LookedUp),
            about.help.into(),
        ];
        if wide {
            cells.push(or_nothing(&about.metadata.join(", ")));
        }
        table.push(about.name, cells);
    }
    table
}

fn describe(about: &ConnectorInfo, wide: bool) -> String {
    let kind = if is_format(about) { "format" } else { "connector" };
    let mut text = format!("{kind} {}: {}\n", about.name, about.help);
    let mut section = |title: &str, options: &[&OptionSpec], name: &dyn Fn(&OptionSpec) -> String| {
        if !options.is_empty() {
            text += &format!("\n{title}{}", table(options, name, wide));
        }
    };
    section("", about.options, &|option| name(about, option));

    if !is_format(about) {
        let plain = |option: &OptionSpec| option.name.to_owned();
        if about.uses.contains(&TableUse::LookedUp) {
            section("Options of every lookup table:\n", option_lists::EVERY_LOOKUP, &plain);
        }

        if about.uses.contains(&TableUse::Written) && !about.uses.contains(&TableUse::Read) {
            let applies = |option: &&OptionSpec| match option.name {
                "error.table" => find_connector(about.name).is_ok_and(|connector| connector.rejects_rows(None)),
                name => name.starts_with("sink."),
            };
            let common: Vec<&OptionSpec> = option_lists::EVERY_TABLE.iter().copied().filter(applies).collect();
            section("Options that sinks share:\n", &common, &plain);
        }

        if about.uses.contains(&TableUse::Read) {
            section("Options of every table that is read:\n", option_lists::EVERY_TABLE, &plain);
            let keys = about.metadata.iter().copied().filter(|key| *key != SITE).chain([SITE]);
            text += &format!("\nMETADATA columns: {}\n", keys.collect::<Vec<_>>().join(", "));
        }
    }
    text
}

fn table(options: &[&OptionSpec], name: &dyn Fn(&OptionSpec) -> String, wide: bool) -> Table {
    let mut columns = vec!["OPTION", "DEFAULT", "MEANING"];
    if wide {
        columns.push("ACCEPTS");
    }

    let mut table = Table::plain(&columns);
    for option in options {
        let default = match option.default {
            Some("") => "''".to_owned(),
            Some(default) => default.to_owned(),
            None => or_nothing(if option.required { "required" } else { "" }),
        };
        let mut cells = vec![name(option), default, option.help.to_owned()];
        if wide {
            cells.push(option.accepts.to_owned());
        }
        table.push(option.name, cells);
    }
    table
}

fn option_value(name: &str, option: &OptionSpec) -> Value {
    let OptionSpec { accepts, default, required, help, .. } = option;
    json!({ "name": name, "accepts": accepts, "default": default, "required": required, "help": help })
}

fn value(about: &ConnectorInfo) -> Value {
    let used = |way| about.uses.contains(&way);
    let option = |option: &&OptionSpec| option_value(&name(about, option), option);
    json!({
        "name": about.name,
        "help": about.help,
        "read": used(TableUse::Read),
        "written": used(TableUse::Written),
        "looked_up": used(TableUse::LookedUp),
        "options": about.options.iter().map(option).collect::<Vec<_>>(),
        "metadata": about.metadata,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connectors_and_formats_are_listed_with_their_uses() {
        let text = list("CONNECTOR", all(), false).to_string();
        let row = |name: &str| text.lines().find(|line| line.starts_with(name)).unwrap_or_default().to_owned();
        assert!(row("kafka ").split_whitespace().take(4).eq(["kafka", "yes", "yes", &or_nothing("")]), "{text}");
        assert!(row("redis ").split_whitespace().take(4).eq(["redis", &or_nothing(""), "yes", "yes"]), "{text}");
        assert!(list("FORMAT", FORMATS, true).to_string().contains("avro-confluent"));
    }

    #[test]
    fn options_are_shown_with_sql_names_and_defaults() {
        let find = |name: &str| all().chain(FORMATS).find(|about| about.name == name).expect("it is there");
        let text = describe(find("debezium-json"), false);
        assert!(text.contains("debezium-json.charset ") && !text.contains("late.table"), "{text}");
        let text = describe(find("mqtt"), false);
        for part in ["\nurl ", "   required   ", "\nkeep-alive ", "   30 s   ", "\nlate.table ", "received-time, "] {
            assert!(text.contains(part), "`{part}` is not in\n{text}");
        }
        assert!(describe(find("redis"), true).contains("'string', 'hash', 'stream' or 'pubsub'"));
        let json = value(find("csv"));
        assert_eq!((&json["read"], &json["options"][0]["name"]), (&json!(true), &json!("csv.header")), "{json:#}");
    }
}
