//! Removes all external side effects from a preview's plan: it writes no table, publishes no model, commits no offset,
//! and consumes no message meant for another client. A preview is a trial run of SQL that only shows its first rows.

use super::Result;
use crate::planner::PlannedJob;
use ef_proto::connector::SinkConnector;
use ef_proto::error::Error;
use ef_proto::plan::{OperatorKind, Sink};
use std::collections::BTreeMap;

/// The error for a preview (a trial run without side effects) of SQL with tables at sites: sites plan the SQL
/// themselves and would write to its sinks.
pub fn tables_at_sites_error() -> Error {
    Error::invalid(
        "cannot preview SQL that uses tables at sites: a preview can use only tables of this cluster; \
         preview the tables of a site in the web UI of that site",
    )
}

pub fn remove_side_effects(PlannedJob { plan, bridges, .. }: &mut PlannedJob) -> Result<()> {
    // Bridges are the streams from edge sites. An empty plan means that the whole job runs at such sites.
    let uses_sites = !bridges.is_empty() || plan.operators.is_empty();
    if uses_sites {
        return Err(tables_at_sites_error());
    }

    plan.name.push_str(" (preview)");
    plan.config.retain(|key, _| !key.starts_with("restart-strategy") && !key.starts_with("execution.checkpointing."));
    plan.config.insert("restart-strategy.type".into(), "none".into());

    let raw_table_options = &mut plan.given;
    for operator in &mut plan.operators {
        // Also change the table's raw options, which a worker parses again after filling in secrets and site labels.
        let raw_options =
            raw_table_options.iter_mut().find(|table| table.operator == operator.id).map(|table| &mut table.options);
        match &mut operator.kind {
            OperatorKind::Sink(sink) => {
                *sink = Sink { connector: SinkConnector::Blackhole, format: None, keys: Vec::new(), ..sink.clone() };
                raw_table_options.retain(|table| table.operator != operator.id);
            }
            OperatorKind::Source(source) => ef_connectors::find_connector(source.connector.name())?
                .isolate_source(&mut source.connector, raw_options.unwrap_or(&mut BTreeMap::new()))
                .map_err(|reason| Error::invalid(format!("table `{}` cannot be previewed: {reason}", source.table)))?,
            OperatorKind::Learn(learn) => learn.publish = None,
            _ => {}
        }
    }
    plan.validate().map_err(|error| Error::invalid(format!("this SQL cannot be previewed: {error}")))
}

#[cfg(all(test, feature = "sql"))]
mod tests {
    use super::*;
    use crate::leader::plan_in_process;
    use crate::planner::PlanOptions;
    use ef_proto::wire::generated::control::PlanRequest;

    #[tokio::test]
    async fn kafka_preview_has_no_group_even_after_a_worker_reparses_the_options() {
        for topic in ["in", "${site:line}"] {
            let table = |name: &str| {
                format!(
                    "CREATE TABLE {name} (n BIGINT) WITH ('connector' = 'kafka', 'topic' = '{topic}', 'format' = 'json',
                       'properties.bootstrap.servers' = '127.0.0.1:9', 'properties.group.id' = 'billing');"
                )
            };
            let sql = table("a") + &table("b") + "INSERT INTO b SELECT n FROM a;";
            let options = serde_json::to_string(&PlanOptions::default()).expect("plain data");
            let mut planned =
                plan_in_process(PlanRequest { sql, options, ..PlanRequest::default() }).await.expect("it plans");
            assert!(format!("{:?}", planned.plan).contains("billing"));
            remove_side_effects(&mut planned).expect("it has a preview");
            let plan = format!("{:?}", planned.plan);
            assert!(!plan.contains("billing") && plan.contains("Blackhole") && !plan.contains("KafkaSink"), "{plan}");
        }
    }
}
