//! Messages that are published while a job does not run: they arrive, or their loss is shown.

use super::*;
use ef_tests::fleet::ServeProcess;
use std::ops::Range;

fn publish_ids(broker: &MosquittoServer, ids: Range<u64>) {
    let payloads: Vec<Vec<u8>> = ids.map(|id| format!("{{\"id\":{id}}}").into_bytes()).collect();
    let mut session = broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
    session.publish("sensors/a", &payloads).expect("they are taken");
}

/// Starts a job that has read the ids 0 to 9.
fn start_job(work: &Path, broker: &MosquittoServer, options: &str) -> ServeProcess {
    let server = ServeProcess::start(work, &[]);
    server.ctl.submit("sensors", &job(&url(broker), &format!(", 'topic' = 'sensors/#'{options}")), &[]);
    assert!(subscribed(broker, 1), "{}", server.tail());
    publish_ids(broker, 0..10);
    assert!(wait_for(work, 10), "{}", server.tail());
    server
}

#[test]
fn stop_and_resume_lose_and_repeat_nothing() {
    for version in ["5", "3.1.1"] {
        let broker = start_broker(MosquittoOptions::default());
        let work = tempfile::tempdir().expect("a temporary directory");
        let mut session = broker.session(&TestMqttLogin::new("retainer")).expect("it connects");
        session.retain("sensors/retained", r#"{"id":70}"#).expect("it is taken");
        let server = start_job(work.path(), &broker, &format!(", 'protocol.version' = '{version}'"));

        server.ctl.efctl(&["stop", "sensors"]).success();
        publish_ids(&broker, 10..60);
        server.ctl.efctl(&["resume", "sensors"]).success();
        assert!(subscribed(&broker, 2), "{}", server.tail());
        publish_ids(&broker, 60..70);

        assert!(wait_for(work.path(), 71), "MQTT {version}: {:?}\n{}", ids(work.path()), server.tail());
        assert_eq!(ids(work.path()), (0..71).map(|id| (id, 1)).collect(), "MQTT {version}");
        server.ctl.await_finding("Nothing needs attention");
    }
}

#[test]
fn broker_that_restarts_without_persistence_is_shown_as_a_loss() {
    let mut broker = start_broker(MosquittoOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut server = start_job(work.path(), &broker, "");

    server.kill();
    publish_ids(&broker, 10..20);
    broker.kill();
    broker.start_again().expect("it starts again");
    server.restart();

    server.ctl.await_finding("the broker has lost this client's session");
    server.ctl.await_finding("Turn on the broker's persistence");
    server.ctl.wait_job("sensors", "a lost row", PATIENCE, |job| job.to_string().contains("\"lost_rows\":1"));
}

#[test]
fn queue_that_has_overflowed_is_shown_as_a_loss() {
    for version in ["5", "3.1.1"] {
        let broker = start_broker(MosquittoOptions { drops: true, ..MosquittoOptions::default() });
        let work = tempfile::tempdir().expect("a temporary directory");
        let mut server = start_job(work.path(), &broker, &format!(", 'protocol.version' = '{version}'"));

        server.kill();
        publish_ids(&broker, 10..3_010);
        server.restart();

        server.ctl.await_finding("the broker has probably dropped messages, because it had queued exactly 1000");
        assert!(wait_for(work.path(), 1_010), "MQTT {version}: {}", server.tail());
        assert_eq!(ids(work.path()).len(), 1_010);
    }
}
