//! Describes at startup what a job at an edge site will do when the disk buffer for its rows to the cloud is full. The notice is
//! logged in advance, because it would be too late to act on once the buffer is full.

use ef_proto::connector::SinkConnector;
use ef_proto::plan::{OperatorKind, Plan, Sink};

/// Returns the startup notice that a full disk buffer will block the job. None if that cannot happen to any sink at
/// this edge site.
pub fn startup_notice(plan: &Plan) -> Option<String> {
    let sinks = plan.operators.iter().filter_map(|op| match &op.kind {
        OperatorKind::Sink(sink) => Some(sink),
        _ => None,
    });
    let (up, here): (Vec<&Sink>, Vec<&Sink>) =
        sinks.partition(|sink| matches!(sink.connector, SinkConnector::Bridge(_)));
    let waits = |sink: &&&Sink| matches!(&sink.connector, SinkConnector::Bridge(bridge) if !bridge.drops_oldest);
    let up = up.iter().find(waits)?;
    let here = here.first()?;
    Some(format!(
        "when the disk has no space for more rows of `{}`, the job waits and also stops writing to table \
         `{}`; 'offline.on-full' = 'drop-oldest' lets the job continue",
        up.table, here.table
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::testing;
    use ef_proto::connector::BridgeSinkOptions;

    #[test]
    fn full_buffer_blocks_site_table_unless_oldest_rows_are_dropped() {
        let mut plan = testing::plan(SinkConnector::Blackhole);
        assert_eq!(startup_notice(&plan), None, "nothing goes up");
        let bridge = |drops_oldest| {
            SinkConnector::Bridge(BridgeSinkOptions {
                stream: "s".into(),
                site: "a".into(),
                address: String::new(),
                log_bytes: 1 << 30,
                drops_oldest,
                rate_limit: None,
                urgent: false,
                readers: Default::default(),
            })
        };
        let up = |connector| testing::plan(connector).operators.pop().expect("its sink");
        plan.operators.push(up(bridge(true)));
        assert_eq!(startup_notice(&plan), None);
        plan.operators.push(up(bridge(false)));
        assert!(startup_notice(&plan).expect("it waits").contains("also stops writing to table `out`"));
        assert_eq!(startup_notice(&testing::plan(bridge(false))), None, "nothing is written here");
    }
}
