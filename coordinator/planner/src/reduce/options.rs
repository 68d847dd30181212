//! Proposes to withhold the options of the tables that a site's queries mention, but that other sites or tiers read and
//! write.
//!
//! An option is removed if the table's connector does without it. Otherwise its value becomes a reference to a secret,
//! which the planner accepts without knowing it. The options that affect planning, such as the format and tier, remain.
//!
//! Tables share options through LIKE and hints, so an option is identified by its key and value, wherever it is written.

use super::script::{Edit, Script, Token, TokenKind};
use crate::logical::catalog::CatalogTable;
use ef_proto::connector::lookup::{CAPACITY_DEFAULT, LookupOptions, TIMEOUT_MS_DEFAULT};
use ef_proto::connector::{COMMON_OPTIONS, CommonTableOptions, DeferredOptions, TableOptions};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

const STAND_IN: &str = "${secret:withheld}";
const SELECTOR: &str = "site.selector";

type Options = BTreeMap<String, String>;

/// The places where one `'key' = 'value'` is written.
#[derive(Default)]
struct WrittenOption {
    /// With the comma that follows.
    ranges: Vec<Range<usize>>,
    value_ranges: Vec<Range<usize>>,
    /// The keys of a hint are part of its table's name, so they must stay.
    is_in_hint: bool,
}

impl WrittenOption {
    fn remove(&self) -> Edit {
        self.ranges.iter().map(|range| (range.clone(), String::new())).collect()
    }

    fn replace_value(&self, value: &str) -> Edit {
        self.value_ranges.iter().map(|range| (range.clone(), format!("'{value}'"))).collect()
    }
}

/// The options of all CREATE TABLE statements and OPTIONS hints, by key and value.
fn list_written_options(script: &Script) -> BTreeMap<(&str, &str), WrittenOption> {
    let mut written: BTreeMap<(&str, &str), WrittenOption> = BTreeMap::new();
    for statement in script.list_statements() {
        let is_table = statement[0].is_word("CREATE") && statement.iter().take(4).any(|token| token.is_word("TABLE"));

        for (index, pair) in statement.windows(2).enumerate() {
            let is_in_hint = pair[0].is_word("OPTIONS");
            if !pair[1].is_symbol("(") || !(is_in_hint || (is_table && pair[0].is_word("WITH"))) {
                continue;
            }

            let mut rest = &statement[index + 2..];
            while let [key, equals, value, next, after @ ..] = rest
                && is_option(key, equals, value)
            {
                let end = if next.is_symbol(",") { next.range.end } else { value.range.end };
                let option = written.entry((key.value.as_str(), value.value.as_str())).or_default();
                option.ranges.push(key.range.start..end);
                option.value_ranges.push(value.range.clone());
                option.is_in_hint |= is_in_hint;
                rest = if next.is_symbol(",") { after } else { &[] };
            }
        }
    }
    written
}

fn is_option(key: &Token, equals: &Token, value: &Token) -> bool {
    key.kind == TokenKind::Text && equals.is_symbol("=") && value.kind == TokenKind::Text
}

pub fn list_option_ranges(script: &Script) -> Vec<Range<usize>> {
    list_written_options(script).into_values().flat_map(|option| option.ranges).collect()
}

/// Whether the planner itself reads the option, and not only the connector.
fn affects_planning(key: &str) -> bool {
    matches!(key, "connector" | "format" | "model" | "scan.mode")
        || key.ends_with(".format")
        || COMMON_OPTIONS.iter().any(|option| option.name == key)
}

/// Each edit is valid once those before it are applied.
pub fn propose_stand_ins(
    script: &Script,
    tables: &BTreeMap<String, Arc<CatalogTable>>,
    used_tables: &BTreeSet<String>,
) -> Vec<Edit> {
    let (used, others): (Vec<&CatalogTable>, Vec<&CatalogTable>) =
        tables.values().map(Arc::as_ref).partition(|table| used_tables.contains(&table.name));
    let mut written = list_written_options(script);
    written.retain(|(key, value), _| !used.iter().any(|table| has_option(&table.options, key, value)));

    // No site matches these selectors, so a table with stand-ins never runs, even if the site's labels change.
    let selectors = written.iter().filter(|((key, _), _)| *key == SELECTOR).enumerate();
    let mut edits: Vec<Edit> =
        selectors.map(|(number, (_, option))| option.replace_value(&format!("site=/withheld/{number}"))).collect();

    let mut others: Vec<OtherTable> = others.into_iter().map(OtherTable::new).collect();
    let mut undecided: Vec<_> = written.iter().filter(|((key, _), _)| !affects_planning(key)).collect();
    let mut replaced = BTreeSet::new();
    let mut fallbacks = Vec::new();

    // One option may require another, so repeat until nothing changes.
    let mut edit_count = usize::MAX;
    while edit_count != edits.len() {
        edit_count = edits.len();
        undecided.retain(|((key, value), option)| {
            if !option.is_in_hint && change_option(&mut others, key, value, None) {
                edits.push(option.remove());
                fallbacks.push(option.replace_value(STAND_IN));
                return false;
            }
            if !replaced.contains(&(*key, *value))
                && let Some(stand_in) =
                    list_stand_ins(value).iter().find(|it| change_option(&mut others, key, value, Some(it)))
            {
                edits.push(option.replace_value(stand_in));
                replaced.insert((*key, *value));
            }
            true
        });
    }

    edits.extend(fallbacks);
    edits
}

/// The values to try in place of an option's. A lookup's URL must keep the `{column}` placeholders, which are its keys.
fn list_stand_ins(value: &str) -> [String; 2] {
    let mut template = match value.split_once("://") {
        Some((scheme, _)) if scheme.chars().all(char::is_alphanumeric) => format!("{scheme}://withheld"),
        _ => "withheld".to_owned(),
    };
    for (start, _) in value.match_indices('{').filter(|(start, _)| !value[..*start].ends_with('$')) {
        let name = value[start + 1..].split('}').next().unwrap_or_default();
        if name.chars().all(|character| character.is_alphanumeric() || character == '_') {
            template.extend(["/{", name, "}"]);
        }
    }
    [STAND_IN.to_owned(), template]
}

fn has_option(options: &Options, key: &str, value: &str) -> bool {
    options.get(key).is_some_and(|found| found == value)
}

/// Removes or replaces an option in all tables that were declared with it, unless that changes how one of them behaves.
fn change_option(tables: &mut [OtherTable], key: &str, value: &str, stand_in: Option<&str>) -> bool {
    let mut changed = Vec::new();
    for table in tables.iter_mut().filter(|table| has_option(&table.declared.options, key, value)) {
        let mut options = table.options.clone();
        match stand_in {
            Some(stand_in) => options.insert(key.into(), stand_in.into()),
            None => options.remove(key),
        };
        if !table.behaves_the_same_with(&options) {
            return false;
        }
        changed.push((table, options));
    }

    changed.into_iter().for_each(|(table, options)| table.options = options);
    true
}

#[derive(Clone, Copy)]
enum TableRole {
    Source,
    Lookup,
    Sink { has_updates: bool },
}

/// A table that the site does not use, and its options after the edits so far.
struct OtherTable<'a> {
    declared: &'a CatalogTable,
    options: Options,
    /// The roles that the declared options allow, each with what the planner learns from them.
    behaviours: Vec<(TableRole, String)>,
}

impl<'a> OtherTable<'a> {
    fn new(declared: &'a CatalogTable) -> OtherTable<'a> {
        let sinks = [false, true].map(|has_updates| TableRole::Sink { has_updates });
        let roles = [TableRole::Source, TableRole::Lookup].into_iter().chain(sinks);
        let behaviours = roles.filter_map(|role| Some((role, describe_behaviour(declared, &declared.options, role)?)));
        OtherTable { declared, options: declared.options.clone(), behaviours: behaviours.collect() }
    }

    fn behaves_the_same_with(&self, options: &Options) -> bool {
        let mut behaviours = self.behaviours.iter();
        behaviours.all(|(role, expected)| describe_behaviour(self.declared, options, *role).as_ref() == Some(expected))
    }
}

/// None if the connector refuses the options in this role.
fn describe_behaviour(table: &CatalogTable, options: &Options, role: TableRole) -> Option<String> {
    let mut deferred = DeferredOptions::new(&table.name, options, &table.physical_schema(), &table.primary_key);
    let (behaviour, mut remaining): (String, TableOptions) = match role {
        TableRole::Source => {
            let ((source, format), remaining) = deferred.sample(ef_connectors::parse_source).ok()?;
            (format!("{:?}", (source.is_bounded(), source.reads_changelog(format.as_ref()))), remaining)
        }
        TableRole::Lookup => {
            let parsed = deferred.sample(|deferred, options| {
                let (connector, _) = ef_connectors::parse_lookup(deferred, options)?;
                LookupOptions::parse(options, CAPACITY_DEFAULT, TIMEOUT_MS_DEFAULT).map(|_| connector)
            });
            let (connector, remaining) = parsed.ok()?;
            (format!("{:?}", connector.shape()), remaining)
        }
        TableRole::Sink { has_updates } => {
            deferred.changelog = has_updates;
            let ((sink, _), remaining) = deferred.sample(ef_connectors::parse_sink).ok()?;
            (format!("{:?}", sink.takes_changelog()), remaining)
        }
    };

    CommonTableOptions::parse(&mut remaining).ok()?;
    remaining.finish().ok()?;
    Some(behaviour)
}
