//! Describes at startup what a job at an edge site will do when the disk buffer for its rows to the cloud is full. The
//! notice is logged in advance, because it would be too late to act on once the buffer is full.

use ef_proto::connector::SinkConnector;
use ef_proto::plan::{OperatorKind, Plan, Sink};

/// Returns the startup notice that a full disk buffer will block the job. None if that cannot happen to any sink at
/// this edge site.
pub fn describe_full_disk_behavior(plan: &Plan) -> Option<String> {
    // A bridge is the sink that buffers rows on disk and sends them to the cloud.
    let blocking_bridge = list_sinks(plan)
        .find(|sink| matches!(&sink.connector, SinkConnector::Bridge(bridge) if !bridge.drops_oldest))?;
    // The notice matters only if blocking also stops another sink.
    let local_sink = list_sinks(plan).find(|sink| !matches!(sink.connector, SinkConnector::Bridge(_)))?;

    Some(format!(
        "when the disk has no space for more rows of `{}`, the job waits and also stops writing to table \
         `{}`; 'offline.on-full' = 'drop-oldest' lets the job continue",
        blocking_bridge.table, local_sink.table
    ))
}

fn list_sinks(plan: &Plan) -> impl Iterator<Item = &Sink> {
    plan.operators.iter().filter_map(|op| match &op.kind {
        OperatorKind::Sink(sink) => Some(sink),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::testing;
    use ef_proto::connector::BridgeSinkOptions;

    #[test]
    fn full_buffer_blocks_site_table_unless_oldest_rows_are_dropped() {
        let mut plan = testing::plan(SinkConnector::Blackhole);
        assert_eq!(describe_full_disk_behavior(&plan), None, "nothing goes up");
        let bridge = |drops_oldest| {
            SinkConnector::Bridge(BridgeSinkOptions {
                stream: "s".into(),
                token: None,
                site: "a".into(),
                address: String::new(),
                log_bytes: 1 << 30,
                drops_oldest,
                rate_limit: None,
                urgent: false,
                allows_rewind: false,
                readers: Default::default(),
            })
        };
        let up = |connector| testing::plan(connector).operators.pop().expect("its sink");
        plan.operators.push(up(bridge(true)));
        assert_eq!(describe_full_disk_behavior(&plan), None);
        plan.operators.push(up(bridge(false)));
        assert!(describe_full_disk_behavior(&plan).expect("it waits").contains("also stops writing to table `out`"));
        assert_eq!(describe_full_disk_behavior(&testing::plan(bridge(false))), None, "nothing is written here");
    }
}
