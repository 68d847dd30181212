//! Variables that get their values when a standalone binary starts.
//!
//! The planner saw each variable as a reference to a site label, so the plan carries the options of the affected tables
//! as strings ([`DeferredOptions`]). The binary parses these options again with the values filled in. A value is never
//! interpreted as SQL.

use super::file::Job;
use ef_proto::compact::CompactCollect;
use ef_proto::connector::{DeferredOptions, OptionError};
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::secret::TemplateReference;
use ef_worker::connector::{parse_lookup, parse_sink, parse_source};
use std::collections::BTreeMap;

/// The values of SQL variables, by variable name.
pub type Values = BTreeMap<String, String>;

const OPEN: &str = "${site:variable.";

/// The placeholder that stands for a SQL variable during planning, until the standalone binary starts and fills in the value.
pub fn placeholder(name: &str) -> String {
    format!("{OPEN}{name}}}")
}

/// Converts the variable placeholders in a planned string back to the `${name}` that the user wrote.
pub fn as_written(text: &str) -> String {
    text.replace(OPEN, "${")
}

pub(super) fn defaults(job: &Job) -> Values {
    job.variables
        .iter()
        .filter_map(|variable| Some((variable.name.clone(), variable.default.clone()?)))
        .compact_collect()
}

/// The variables' default values, overridden by those from the command line.
pub(super) fn values(job: &Job, given: &Values) -> Result<Values, String> {
    let mut values = defaults(job);
    for (name, value) in given {
        match job.text.vars.get(name) {
            // Accept `-D` for a variable fixed at build time if the value is the same: a script may pass the same flags
            // to `efctl build` and to the binary.
            Some(fixed) if fixed == value => {}
            Some(fixed) => {
                return Err(format!(
                    "-D {name}: its value '{fixed}' is part of the plan; to change it, build the binary \
                     again with -D {name}=VALUE"
                ));
            }
            None if job.variables.iter().any(|variable| variable.name == *name) => {
                values.insert(name.clone(), value.clone());
            }
            None => {
                let names: Vec<&str> = job.variables.iter().map(|variable| variable.name.as_str()).collect();
                let accepted = if names.is_empty() { "none".into() } else { names.join(", ") };
                return Err(format!("-D {name}: the job has no such variable; accepted: {accepted}"));
            }
        }
    }
    Ok(values)
}

pub(super) fn check_complete(job: &Job, values: &Values) -> Result<(), String> {
    let missing = job.variables.iter().filter(|variable| !values.contains_key(&variable.name));
    let flags: Vec<String> = missing.map(|variable| format!("-D {}=VALUE", variable.name)).collect();
    if flags.is_empty() {
        Ok(())
    } else {
        Err(format!("variables without a default are not set; give {}", flags.join(" ")))
    }
}

/// Substitutes the values of SQL variables into the plan. Variables without a value keep their placeholders.
pub fn bind(mut plan: Plan, values: &Values) -> Result<Plan, String> {
    for mut given in std::mem::take(&mut plan.given) {
        let filled: Values =
            given.options.iter().map(|(key, text)| (key.clone(), fill(text, values))).compact_collect();
        if filled != given.options {
            (given.options, given.revealed) = (filled, Vec::new());
            if let Some(operator) = plan.operators.iter_mut().find(|operator| operator.id == given.operator) {
                parse(&mut given, &mut operator.kind).map_err(|error| as_written(&error.message))?;
            }
        }
        if given.is_needed() {
            plan.given.push(given);
        }
    }
    Ok(plan)
}

/// Replaces placeholders in a single pass, so that substituted values are not expanded again.
fn fill(text: &str, values: &Values) -> String {
    let mut pieces = text.split(OPEN);
    let mut filled = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.split_once('}').and_then(|(name, rest)| Some([values.get(name)?.as_str(), rest])) {
            Some(parts) => filled.extend(parts),
            None => filled.extend([OPEN, piece]),
        }
    }
    filled
}

/// Validates a table's options and stores the parsed connector in its operator, unless a worker must first fill in site
/// labels or secrets.
fn parse(given: &mut DeferredOptions, kind: &mut OperatorKind) -> Result<(), OptionError> {
    let none = |_: TemplateReference<'_>| {
        unreachable!("options without placeholders for labels or secrets never ask for a value")
    };
    match kind {
        OperatorKind::Source(source) => {
            given.sample(parse_source)?;
            if !given.is_needed() {
                (source.connector, source.format) = given.source(&source.connector, &none, parse_source)?;
            }
        }
        OperatorKind::Sink(sink) => {
            given.sample(parse_sink)?;
            if !given.is_needed() {
                (sink.connector, sink.format) = given.sink(&sink.connector, &none, parse_sink)?;
            }
        }
        OperatorKind::LookupJoin(join) => {
            given.sample(parse_lookup)?;
            if !given.is_needed() {
                (join.connector, join.format, join.options) =
                    given.lookup((&join.connector, &join.options), &none, parse_lookup)?;
            }
        }
        _ => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_stay_text_and_other_references_stay() {
        let values = [("a".to_string(), placeholder("b")), ("b".into(), "it's".into())].into();
        let text = [placeholder("a"), placeholder("b"), placeholder("c"), "${site:a}".into()].join("/");
        assert_eq!(as_written(&fill(&text, &values)), "${b}/it's/${c}/${site:a}");
    }
}
