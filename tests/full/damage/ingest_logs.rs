//! The logs of a webhook and of an MQTT source, with messages that were acknowledged and are in no checkpoint.

use super::{Damage, DiskImage, create_random, damage_random_file, has_extension, list_files, parse_numbers};
use crate::full::device_input::stop_job;
use ef_tests::servers::mosquitto::{MosquittoOptions, MosquittoServer, TestMqttLogin};
use ef_tests::servers::ports;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, RunningEfctl};
use std::ops::Range;
use std::path::PathBuf;
use tempfile::TempDir;

const CHECKPOINTED: Range<u64> = 0..5;
const ACKNOWLEDGED: Range<u64> = 5..45;
/// The message that is sent after the damage.
const LAST: u64 = 1000;
/// A message's record begins at most this many bytes before its payload.
const RECORD_HEAD_BYTES: usize = 80;

pub enum Sender {
    Webhook(String),
    Broker(Box<MosquittoServer>),
}

impl Sender {
    pub fn webhook() -> Sender {
        Sender::Webhook(format!("127.0.0.1:{}", ports::free(1)[0]))
    }

    pub fn broker() -> Sender {
        Sender::Broker(Box::new(MosquittoServer::start(MosquittoOptions::default())))
    }

    fn format_options(&self) -> String {
        match self {
            Sender::Webhook(address) => format!("'connector' = 'http', 'listen' = '{address}'"),
            Sender::Broker(broker) => {
                format!("'connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{}', 'topic' = 'r'", broker.port())
            }
        }
    }

    /// Returns when the job has printed the message, so that each has its own chunk.
    fn deliver(&self, running: &mut RunningEfctl, n: u64) {
        match self {
            Sender::Webhook(address) => {
                let post = || ef_tests::web::ask(address, "POST", "/", &[], &format_message(n));
                running.until(|| post().is_ok_and(|response| response.status == 204)).expect("it listens");
            }
            Sender::Broker(broker) => {
                running.until(|| broker.said().contains("Sending SUBACK")).expect("it subscribes");
                let mut session = broker.session(&TestMqttLogin::new("sensor")).expect("it connects");
                session.publish("r", &[format_message(n).into_bytes()]).expect("it is taken");
            }
        }

        let is_printed = |running: &RunningEfctl| parse_numbers(&running.printed()).contains(&n);
        wait::until(PATIENCE, || is_printed(running) || running.ended());
        assert!(is_printed(running), "message {n}: {}", running.logged());
    }
}

fn format_message(n: u64) -> String {
    format!(r#"{{"n":{n}}}"#)
}

/// A job that was killed with unread messages in its log.
struct KilledJob {
    work: TempDir,
    sender: Sender,
    /// Further options of its table.
    options: &'static str,
}

/// What the job has made of its damaged log.
struct Recovery {
    lost: u64,
    logged: String,
}

impl KilledJob {
    fn new(sender: Sender) -> KilledJob {
        let job = KilledJob { work: tempfile::tempdir().expect("a temporary directory"), sender, options: "" };
        let mut running = job.start();
        CHECKPOINTED.for_each(|n| job.sender.deliver(&mut running, n));
        stop_job(running, job.work.path());

        let mut running = job.start();
        ACKNOWLEDGED.for_each(|n| job.sender.deliver(&mut running, n));
        running.until_idle().expect("all is acknowledged");
        job
    }

    fn start(&self) -> RunningEfctl {
        let sql = format!(
            "SET 'execution.checkpointing.interval' = '1 h';
             CREATE TABLE t (n BIGINT) WITH ({}, 'format' = 'json'{});
             SELECT * FROM t",
            self.sender.format_options(),
            self.options
        );
        let args = ["--state-dir", "state", "-p", "1", "--summary-json", "summary.json"];
        EfctlRun::sql(self.work.path(), &sql).args(&args).start().expect("efctl starts")
    }

    fn list_log_files(&self) -> Vec<PathBuf> {
        list_files(&self.work.path().join("state/.edgeflow-durable"))
    }

    fn find_newest_file(&self) -> PathBuf {
        self.list_log_files().into_iter().rfind(|path| has_extension(path, "log")).expect("a file")
    }

    /// Starts the job after `damage`, and checks its rows and its count of lost messages.
    fn recover_from(&self, damage: impl FnOnce(&KilledJob)) -> Recovery {
        let file = self.find_newest_file();
        let before = std::fs::read(&file).expect("it exists");
        damage(self);
        let after = std::fs::read(&file).expect("it exists");

        let mut running = self.start();
        self.sender.deliver(&mut running, LAST);
        let logged = running.logged();
        let (printed, summary) = stop_job(running, self.work.path());

        let numbers = parse_numbers(&printed);
        let missing: Vec<u64> = ACKNOWLEDGED.filter(|n| !numbers.contains(n)).collect();
        let expected: Vec<u64> = ACKNOWLEDGED.filter(|n| !missing.contains(n)).chain([LAST]).collect();
        assert_eq!(numbers, expected, "{logged}");
        assert_eq!(summary["lost_messages"].as_u64().unwrap_or(0), missing.len() as u64, "{summary}\n{logged}");

        for n in &missing {
            let message = format_message(*n).into_bytes();
            let at = before.windows(message.len()).position(|bytes| bytes == message).expect("it was logged");
            let record = at.saturating_sub(RECORD_HEAD_BYTES)..at + message.len();
            assert_ne!(before.get(record.clone()), after.get(record), "message {n} is intact");
        }
        Recovery { lost: missing.len() as u64, logged }
    }
}

pub fn check_random_damage(sender: Sender, rounds: usize) {
    let random = &mut create_random();
    let job = KilledJob::new(sender);
    let image = DiskImage::take(&job.work.path().join("state"));

    for _ in 0..rounds {
        image.restore();
        job.recover_from(|job| drop(damage_random_file(&job.list_log_files(), "log", random)));
    }
}

#[test]
fn random_damage_of_a_webhooks_log_costs_only_the_damaged_requests() {
    check_random_damage(Sender::webhook(), 6);
}

#[test]
fn random_damage_of_an_mqtt_log_costs_only_the_damaged_messages() {
    check_random_damage(Sender::broker(), 6);
}

#[test]
fn damaged_header_costs_nothing_and_other_damage_is_counted_and_kept_aside() {
    for sender in [Sender::webhook(), Sender::broker()] {
        let job = KilledJob::new(sender);
        let image = DiskImage::take(&job.work.path().join("state"));
        let file = job.find_newest_file();
        let bytes = file.metadata().expect("it exists").len() as usize;

        assert_eq!(job.recover_from(|_| Damage::FlipBit { at: 10, bit: 0 }.apply(&file)).lost, 0);

        image.restore();
        let Recovery { lost, logged } = job.recover_from(|_| Damage::Truncate { at: bytes * 3 / 4 }.apply(&file));
        assert!(lost >= 10 && logged.contains("the ingest log is damaged"), "{lost}: {logged}");

        image.restore();
        assert_eq!(job.recover_from(|_| Damage::FlipBit { at: bytes / 2, bit: 3 }.apply(&file)).lost, 1);
        assert_eq!(job.list_log_files().iter().filter(|path| has_extension(path, "damaged")).count(), 1);
    }
}

#[test]
fn messages_that_wait_for_a_shared_write_are_not_skipped_with_a_damaged_end() {
    let mut job = KilledJob::new(Sender::broker());
    let Sender::Broker(broker) = &job.sender else { unreachable!() };
    let mut session = broker.session(&TestMqttLogin::new("sensor")).expect("it connects");
    session.publish("r", &[format_message(LAST).into_bytes()]).expect("it is taken");

    // The last message waits at the broker, so it arrives while the job reads its log.
    let file = job.find_newest_file();
    Damage::Truncate { at: file.metadata().expect("it exists").len() as usize - 1 }.apply(&file);
    job.options = ", 'ingest.log.sync-interval' = '1 min'";
    let running = job.start();
    wait::until(PATIENCE, || parse_numbers(&running.printed()).contains(&LAST));

    let (printed, summary) = stop_job(running, job.work.path());
    let expected: Vec<u64> = (ACKNOWLEDGED.start..ACKNOWLEDGED.end - 1).chain([LAST]).collect();
    assert_eq!(parse_numbers(&printed), expected);
    assert_eq!(summary["lost_messages"], 1, "{summary}");
}
