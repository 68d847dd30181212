//! Finds the faults in a plan that an earlier release stored. A job keeps its plan across an upgrade.

use super::finding::{FindingSeverity, FindingSubject};
use ef_proto::connector::{SinkConnector, TableFormat};
use ef_proto::ids::OperatorId;
use ef_proto::plan::{OperatorKind, Plan, Sink};
use ef_proto::wire::generated::control::Finding;
use std::collections::BTreeSet;

pub fn list_findings(job: FindingSubject<'_>, plan: &Plan) -> Vec<Finding> {
    if !plan.state_description.is_empty() {
        return Vec::new();
    }

    let mut findings = Vec::new();
    let mut report = |fault: String, remedy: &str, commands: &[String]| {
        let text = format!("The job has the plan of an earlier version: {fault}.");
        findings.push(job.build_finding(FindingSeverity::Warning, "outdated_plan", text, remedy, commands));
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
            OperatorKind::Source(source)
                if source.watermark.as_ref().is_some_and(|time| time.idle_timeout_ms.is_some())
                    && may_repeat_windows_to_parent(plan, operator.id) =>
            {
                report(
                    format!(
                        "a query in a higher tier may count a window of table `{}` twice after a pause",
                        source.table
                    ),
                    "If the job aggregates or joins these windows again, replace it in the cloud.",
                    &["efctl submit FILE --replace JOB".into()],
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

fn may_repeat_windows_to_parent(plan: &Plan, source: OperatorId) -> bool {
    plan.downstream(source).iter().any(|operator| {
        matches!(&operator.kind, OperatorKind::WindowAggregate(window) if !window.phase.is_partial())
            && !plan.feeds_state(operator.id)
            && plan.downstream(operator.id).iter().any(|next| sends_to_parent(&next.kind))
    })
}

fn sends_to_parent(kind: &OperatorKind) -> bool {
    matches!(kind, OperatorKind::Sink(Sink { connector: SinkConnector::Bridge(bridge), .. }) if bridge.address.is_empty())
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

    #[test]
    fn windows_that_an_idle_site_may_repeat_are_reported() {
        let sql = "
            CREATE TABLE readings (ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
              WITH ('connector' = 'datagen', 'scan.watermark.idle-timeout' = '1 s');
            CREATE TABLE up (n BIGINT) WITH ('connector' = 'bridge', 'address' = '127.0.0.1:1', 'stream' = 'up', 'site' = 'a');
            INSERT INTO up SELECT COUNT(*) FROM TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' MINUTE)
              GROUP BY window_start, window_end;";
        let mut plan =
            planner::plan_part(sql, &Default::default(), PlanOptions::default(), &NoModels).expect("a plan").plan;
        let job = FindingSubject { about: "job", id: "1", name: "up" };
        plan.state_description.clear();
        assert_eq!(list_findings(job, &plan), [], "a new plan would be the same");

        for operator in &mut plan.operators {
            if let OperatorKind::Sink(Sink { connector: SinkConnector::Bridge(bridge), .. }) = &mut operator.kind {
                bridge.address.clear();
            }
        }
        assert_eq!(list_findings(job, &plan).len(), 1);
    }
}
