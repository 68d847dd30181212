//! How a standalone binary describes its job in `--help`, `--version` and `--explain`.

use super::file::Job;
use super::runtime::Runtime;
use super::variables::{Values, as_written};
use ef_proto::keys::hash_bytes;
use ef_proto::plan::{self, OperatorKind, Plan};
use prost::Message;
use std::collections::BTreeSet;
use std::fmt::Write;

/// The `--version` text of a standalone binary. It identifies the job by a hash of its SQL, build-time variables and models.
pub fn version(job: &Job) -> String {
    let Runtime { version, processor, features } = Runtime::own();
    let features = features.into_iter().collect::<Vec<_>>().join(", ");
    format!("{:08x} (EdgeFlow {version} for {processor}: {features})", hash_bytes(&job.text.encode_to_vec()) as u32)
}

pub fn tables_and_variables(job: &Job, plan: &Plan, values: &Values) -> String {
    let mut tables = BTreeSet::new();
    for operator in &plan.operators {
        let (table, way, connector) = match &operator.kind {
            OperatorKind::Source(source) => (&source.table, "read", source.connector.name()),
            OperatorKind::Sink(sink) => (&sink.table, "written", sink.connector.name()),
            OperatorKind::LookupJoin(join) => (&join.table, "looked up", join.connector.name()),
            _ => continue,
        };
        let tier = operator.constraint.tier.map(|tier| format!(", in tier {tier}")).unwrap_or_default();
        tables.insert((table.as_str(), format!("{way}: {connector}{tier}")));
    }

    let free = job.variables.iter().map(|variable| match values.get(&variable.name) {
        Some(value) => (variable.name.as_str(), format!("'{value}'")),
        None => (variable.name.as_str(), "has no default".into()),
    });
    let fixed = job.text.vars.iter().map(|(name, value)| (name.as_str(), format!("'{value}', fixed in the plan")));
    let mut text = list("Tables", tables.into_iter().collect());
    text.push('\n');
    text + &list("Variables", free.chain(fixed).collect())
}

fn list(heading: &str, lines: Vec<(&str, String)>) -> String {
    let width = lines.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
    let mut text = format!("{heading}:{}\n", if lines.is_empty() { " none" } else { "" });
    for (name, about) in lines {
        let _ = writeln!(text, "  {name:width$}  {about}");
    }
    text
}

pub fn explain(job: &Job, plan: &Plan, values: &Values) -> String {
    format!("{}\n{}\n", tables_and_variables(job, plan, values), as_written(plan::text(plan).trim_end()))
}
