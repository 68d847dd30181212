//! The warnings of an MQTT source for `efctl why`: lost messages, and guarantees that are weaker than declared.

use super::backlog::DEFAULT_QUEUE_LIMIT;
use super::log::record::BrokerGap;
use ef_proto::rpc::InputWarning;
use std::path::Path;

/// How long a warning is shown after its cause.
const SHOWN_MS: u64 = 3_600_000;

pub fn is_recent(cause_ms: i64, now_ms: i64) -> bool {
    now_ms.abs_diff(cause_ms) < SHOWN_MS
}

fn build_warning(subject: &str, detail: String, remedy: &str) -> InputWarning {
    InputWarning { subject: subject.into(), detail, remedy: remedy.into(), is_urgent: true }
}

pub fn describe_gap(gap: BrokerGap) -> InputWarning {
    match gap {
        BrokerGap::SessionLost => build_warning(
            "the broker has lost this client's session",
            "so the messages that it had not delivered are missing".into(),
            "Turn on the broker's persistence, and let sessions outlast your longest outage ('session.expiry').",
        ),
        BrokerGap::QueueFull => build_warning(
            "the broker has probably dropped messages",
            format!("because it had queued exactly {DEFAULT_QUEUE_LIMIT}, which is its default limit"),
            "Raise the broker's queue limit (Mosquitto: max_queued_messages).",
        ),
    }
}

pub fn describe_shortened_session(seconds: u32) -> InputWarning {
    build_warning(
        "the broker has shortened the session",
        format!("so messages are lost if the job is offline for more than {seconds} s"),
        "Raise the broker's limit, or set 'session.expiry' to that time.",
    )
}

/// `required`: the QoS that the table's guarantee needs.
pub fn describe_low_qos(qos: u8, required: u8) -> InputWarning {
    let effect = if qos == 0 { "lost" } else { "read twice" };
    let warning = build_warning(
        "messages arrive with a lower QoS than the table's guarantee needs",
        format!("and with QoS {qos} they can be {effect}"),
        "Raise the publishers' QoS, or set 'qos' to theirs.",
    );
    InputWarning { is_urgent: required == 2, ..warning }
}

pub fn describe_bad_messages(file: &Path) -> InputWarning {
    build_warning(
        "messages that cannot be decoded are kept aside",
        format!("in the worker's file `{}`", file.display()),
        "Correct the table or the publisher, and publish them again.",
    )
}
