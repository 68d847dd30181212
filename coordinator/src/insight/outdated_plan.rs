//! Finds the faults in a plan that an earlier release stored. A job keeps its plan across an upgrade.

use super::finding::{FindingSeverity, FindingSubject};
use ef_proto::connector::TableFormat;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::wire::generated::control::Finding;
use std::collections::BTreeSet;

pub fn list_findings(job: FindingSubject<'_>, plan: &Plan) -> Vec<Finding> {
    if !plan.state_description.is_empty() {
        return Vec::new();
    }

    let mut findings = Vec::new();
    let mut report = |fault: String, remedy: &str, commands: &[String]| {
        let text = format!("The job has the plan of an earlier version: {fault}.");
        findings.push(job.finds(FindingSeverity::Warning, "outdated_plan", text, remedy, commands));
    };

    let inserting = plan.inserting();
    let mut reordered: BTreeSet<OperatorId> = BTreeSet::new();
    for operator in &plan.operators {
        let is_reordered = plan.inputs_of(operator.id).any(|edge| reordered.contains(&edge.from));
        match &operator.kind {
            OperatorKind::Source(source)
                if matches!(source.format, Some(TableFormat::DebeziumJson(_))) && plan.feeds_state(operator.id) =>
            {
                report(
                    format!("a change of table `{}` may be ignored unless it has the whole old row", source.table),
                    "Declare the table's PRIMARY KEY, and submit the job without state, so that it reads the table again.",
                    &[format!("efctl cancel {}", job.id), "efctl submit FILE".into()],
                )
            }
            OperatorKind::Sink(sink) if is_reordered && !sink.keys.is_empty() => report(
                format!("table `{}` may lose rows whose join key is updated", sink.table),
                "Restart the job from a savepoint. Rows that are already lost return with their next update.",
                &[format!("efctl stop {} --savepoint --wait", job.id), "efctl submit FILE --from-savepoint ID".into()],
            ),
            OperatorKind::Join(_) if operator.parallelism > 1 && !inserting.contains(&operator.id) => {
                reordered.insert(operator.id);
            }
            OperatorKind::GroupAggregate(_) => {}
            _ => reordered.extend(is_reordered.then_some(operator.id)),
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::no_models::NoModels;
    use crate::planner::{self, PlanOptions, PlannerEdition};

    const SQL: &str = "
        CREATE TABLE parts (id INT, line INT, PRIMARY KEY (id) NOT ENFORCED)
          WITH ('connector' = 'filesystem', 'path' = '/in', 'format' = 'debezium-json');
        CREATE TABLE lines (line INT, hall INT) WITH ('connector' = 'datagen');
        CREATE TABLE halls (id INT, hall INT, PRIMARY KEY (id) NOT ENFORCED)
          WITH ('connector' = 'upsert-kafka', 'topic' = 'halls', 'properties.bootstrap.servers' = '127.0.0.1:1',
                'key.format' = 'json', 'value.format' = 'json');
        INSERT INTO halls SELECT id, hall FROM parts JOIN lines USING (line);";

    #[test]
    fn only_plans_of_earlier_releases_are_reported() {
        let job = FindingSubject { about: "job", id: "1", name: "halls" };
        for (parallelism, tables) in [(1, vec!["parts"]), (2, vec!["parts", "halls"])] {
            let options = PlanOptions {
                parallelism: Some(parallelism),
                edition: PlannerEdition::Third,
                ..PlanOptions::default()
            };
            let mut plan = planner::plan_part(SQL, &Default::default(), options, &NoModels).expect("a plan").plan;
            assert_eq!(list_findings(job, &plan), []);

            plan.state_description.clear();
            let findings = list_findings(job, &plan);
            let named: Vec<&str> = findings.iter().filter_map(|finding| finding.text.split('`').nth(1)).collect();
            assert_eq!(named, tables);
        }
    }
}
