//! The wording of what the source reports in `efctl why` and in the job's events.

use super::binary::name_status;
use super::monitoring::is_lack_of_capacity;
use super::record::GapCause;
use super::stored::StoredSubscription;
use crate::opcua::options::SubscriptionOptions;
use ef_proto::rpc::InputWarning;

/// How many missing nodes a message names.
const EXAMPLES: usize = 3;

fn create_warning(subject: &str, detail: impl Into<String>, remedy: &str) -> InputWarning {
    InputWarning { subject: subject.into(), detail: detail.into(), remedy: remedy.into(), is_urgent: true }
}

pub fn describe_gap(cause: GapCause) -> InputWarning {
    const CONTINUES: &str = "The source continues with the current values.";

    let (subject, remedy) = match cause {
        GapCause::Overflow => {
            ("a queue of the OPC UA server has overflowed", "Raise 'queue.size' or 'sampling.interval'.")
        }
        GapCause::MessageUnavailable => ("the OPC UA server could not repeat a lost or unreadable message", CONTINUES),
        GapCause::SubscriptionLost => (
            "the OPC UA server has not kept the subscription",
            "It has restarted, has refused the transfer, or 'subscription.lifetime' has passed.",
        ),
        GapCause::Silence => ("the OPC UA server has stopped publishing", CONTINUES),
        GapCause::SelectionChanged => ("the nodes or options of the subscription have changed", CONTINUES),
        GapCause::WorkerChanged => ("the job has resumed without the ingest log of its subscription", CONTINUES),
        GapCause::NoQueue => ("the OPC UA server has kept only the last values during an interruption", CONTINUES),
    };
    create_warning(subject, "so changes may be missing", remedy)
}

/// Names the first nodes and patterns that give no values. None: all do.
pub fn list_missing_nodes(subscription: &StoredSubscription) -> Option<String> {
    let refused = subscription.nodes.iter().filter_map(|node| Some((&node.name, node.refusal?)));
    let mut missing: Vec<String> =
        refused.map(|(name, status)| format!("{name:?} ({})", name_status(status.into()))).collect();
    missing.extend(subscription.unmatched.iter().map(|pattern| format!("{pattern:?} (no variable matches)")));

    if missing.len() > EXAMPLES {
        let others = missing.split_off(EXAMPLES).len();
        missing.push(format!("and {others} more"));
    }
    if missing.is_empty() && subscription.found < subscription.found_max {
        missing.push(format!("{} that 'browse' has matched before", subscription.found_max - subscription.found));
    }
    (!missing.is_empty()).then(|| missing.join(", "))
}

/// Whether the server has refused a node because it is full.
pub fn lacks_capacity(subscription: &StoredSubscription) -> bool {
    subscription.nodes.iter().any(|node| node.refusal.is_some_and(|status| is_lack_of_capacity(status.into())))
}

/// What the server does not grant to this subscription.
pub fn list_warnings(subscription: &StoredSubscription, options: &SubscriptionOptions) -> Vec<InputWarning> {
    let mut warnings = Vec::new();
    if let Some(list) = list_missing_nodes(subscription) {
        let remedy = if lacks_capacity(subscription) {
            let granted = subscription.nodes.iter().filter(|node| node.refusal.is_none()).count();
            &format!(
                "The server has had capacity for {granted} monitored items, and the others are tried again. Raise its limit, \
                 end other subscriptions, or select fewer nodes."
            )
        } else {
            "The others are read, and these are tried again. `efctl sample` lists the server's nodes."
        };
        warnings.push(create_warning(
            "the OPC UA server does not deliver some nodes",
            format!("namely {list}"),
            remedy,
        ));
    }

    let mut add_reduction = |option: &str, granted: String| {
        let subject = format!("the OPC UA server has reduced '{option}'");
        let remedy = "A longer interruption causes a gap. Raise the server's limit, or lower the option.";
        warnings.push(InputWarning { is_urgent: false, ..create_warning(&subject, format!("to {granted}"), remedy) });
    };
    if subscription.queue_size < options.queue_size {
        add_reduction("queue.size", subscription.queue_size.to_string());
    }
    // The lifetime is rounded down to whole publishing intervals.
    if let Some(lifetime_ms) = subscription.lifetime_ms.filter(|granted_ms| granted_ms + 1_000 < options.lifetime_ms) {
        add_reduction("subscription.lifetime", format!("{} s", lifetime_ms / 1_000));
    }
    warnings
}

pub fn describe_clock_skew(lead_ms: i64) -> InputWarning {
    let direction = if lead_ms > 0 { "ahead" } else { "behind" };
    create_warning(
        "the clock of the OPC UA server differs from the worker's",
        format!("as it is {} s {direction}", lead_ms.unsigned_abs() / 1000),
        "Set the clocks, or use a column with METADATA FROM 'received-time' as the event time.",
    )
}
