//! Ingest logs with two generations, and with records that no checkpoint covers.

use super::ResumedSample;
use crate::full::releases::stored_data::rows;
use ef_tests::prerequisite::Prerequisite;
use ef_tests::servers::executables;
use ef_tests::servers::mosquitto::{TestMqttLogin, TestMqttSession};
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::ask;
use std::process::Command;

/// Starts the sample's broker, whose database has the jobs' sessions and the messages that wait for them.
fn start_broker(sample: &mut ResumedSample) -> TestMqttSession {
    let mut command = Command::new(executables::find("mosquitto", "mosquitto").required());
    command.args(["-c", "mosquitto.conf"]);
    sample.start_command(command);

    wait::found(PATIENCE, || TestMqttSession::open(21710, &TestMqttLogin::new("test")).ok()).expect("the broker starts")
}

fn encode_number(n: u32) -> Vec<u8> {
    format!(r#"{{"n":{n}}}"#).into_bytes()
}

#[test]
fn mqtt_jobs_resume_their_logs_and_sessions() {
    ResumedSample::isolate("mqtt", |sample| {
        let mut client = start_broker(sample);
        let service = sample.start_both_modes("");
        service.wait_state("mqtt", "RUNNING", PATIENCE);
        service.efctl(&["resume", "stopped"]).success();

        // Mosquitto 2.0.11 does not store shared subscriptions.
        let has_subscribed = |sample: &ResumedSample| {
            let log = sample.processes[0].tail(usize::MAX);
            log.contains("$share/group-run/") && log.contains("$share/group-serve/")
        };
        assert!(sample.await_condition(has_subscribed));
        client.publish("readings", &Vec::from_iter((81..=100).map(encode_number))).expect("the broker accepts them");
        sample.await_rows(ResumedSample::read_rows);

        client.retain("rules/1", "").expect("the broker accepts it");
        let is_only_first_rule_deleted = sample.await_condition(|sample| {
            client.publish("probes/rules", &[1, 2].map(encode_number)).expect("the broker accepts them");
            ["probes-run", "probes-serve"].iter().all(|folder| {
                let probes = rows(&sample.home.join(folder));
                assert!(!probes.iter().any(|row| row == r#"{"n":2,"most":null}"#), "{folder} has lost a rule");
                [r#"{"n":1,"most":null}"#, r#"{"n":2,"most":20}"#].iter().all(|row| probes.contains(&row.to_string()))
            })
        });
        assert!(is_only_first_rule_deleted);
    });
}

/// The Modbus device and the OPC UA server are offline, so their rows can only come from the logs.
#[test]
fn webhook_modbus_and_opcua_jobs_read_their_logs() {
    ResumedSample::isolate("intake", |sample| {
        sample.start_both_modes("-D hook=21722 -D meter=21732");
        for address in ["127.0.0.1:21720", "127.0.0.1:21722"] {
            let post = || ask(address, "POST", "/uplinks", &[], r#"{"n":31}"#);
            let is_accepted = sample.await_condition(|_| post().is_ok_and(|response| response.status == 204));
            assert!(is_accepted, "{address}: {:?}", post());
        }

        sample.await_rows(ResumedSample::read_rows);
    });
}
