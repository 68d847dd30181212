//! Turns a table's properties into librdkafka's configuration, and its errors into messages for the user.
//!
//! librdkafka's log and error callbacks are logged, at most a few lines a minute. The last error is retained, because
//! it is the cause of a later "timed out".

use crate::error::{Error, ErrorCode, Result};
use crate::kafka::options::{KafkaClientKind, parse_jaas, select_properties};
use crate::secrets::SecretResolver;
use crate::sync::lock;
use ef_proto::connector::KafkaClientOptions;
use rdkafka::client::ClientContext;
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::consumer::ConsumerContext;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::topic_partition_list::TopicPartitionList;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// How long a call waits for a broker, unless `properties.default.api.timeout.ms` or `.request.timeout.ms` is set.
pub const API_TIMEOUT_MS: u64 = 30_000;

/// Largest number of log lines of one client in a minute.
const LINES_A_MINUTE: u32 = 10;

/// The configuration of a consumer or a producer. Secrets are read now, so that the next client uses a changed one.
pub fn config(client: &KafkaClientOptions, of: KafkaClientKind, secrets: &SecretResolver) -> Result<ClientConfig> {
    let mut config = ClientConfig::new();
    config.set_log_level(RDKafkaLogLevel::Warning);
    config.set("bootstrap.servers", &client.bootstrap);
    config.set("client.id", "edgeflow");

    // Do not log closed idle connections, do not create topics, and do not push metrics to the brokers.
    config.set("log.connection.close", "false");
    config.set("allow.auto.create.topics", "false");
    config.set("enable.metrics.push", "false");

    for (name, value) in select_properties(client, of) {
        let named = |error: Error| error.with_message(format!("'properties.{name}': {}", error.message));
        let value = secrets.reveal(value).map_err(named)?;
        if name == "sasl.jaas.config" {
            let (username, password) =
                parse_jaas(value.expose()).map_err(|what| named(Error::invalid(format!("in the secret, {what}"))))?;
            config.set("sasl.username", username);
            config.set("sasl.password", password);
        } else {
            config.set(name, value.expose());
        }
    }
    Ok(config)
}

/// The error for a client that could not be created. It quotes no property values, because one may be a secret.
pub fn not_created(error: &KafkaError) -> Error {
    match error {
        KafkaError::ClientConfig(_, _, key, _) => Error::invalid(format!("'properties.{key}' has an invalid value")),
        KafkaError::ClientCreation(reason) => Error::invalid(format!("the Kafka client cannot start: {reason}")),
        other => Error::invalid(format!("the Kafka client cannot start: {other}")),
    }
}

/// Converts the error of a call about `what` (`topic "t"`, `group "g"`) into a message for the user.
pub fn explain(error: &KafkaError, what: &str, bootstrap: &str, last: Option<&KafkaErrorReport>) -> Error {
    match error.rdkafka_error_code() {
        Some(code) => explain_code(code, what, bootstrap, last),
        None => Error::new(ErrorCode::Unavailable, format!("{what}: {error}")),
    }
}

pub fn explain_code(code: RDKafkaErrorCode, what: &str, bootstrap: &str, last: Option<&KafkaErrorReport>) -> Error {
    use RDKafkaErrorCode as E;
    match code {
        E::UnknownTopicOrPartition | E::UnknownTopic => {
            Error::new(ErrorCode::NotFound, format!("{what} does not exist at {bootstrap}"))
        }
        E::UnknownPartition => Error::new(ErrorCode::NotFound, format!("{what} has no such partition at {bootstrap}")),
        E::InvalidTopic => Error::invalid(format!("{what}: the broker rejects this topic name")),
        E::TopicAuthorizationFailed
        | E::GroupAuthorizationFailed
        | E::ClusterAuthorizationFailed
        | E::TransactionalIdAuthorizationFailed => Error::invalid(format!(
            "{what}: not authorised at {bootstrap}; the user needs the access control entries (Kafka ACLs) \
             for this operation"
        )),
        E::SaslAuthenticationFailed | E::Authentication => Error::invalid(format!(
            "authentication failed at {bootstrap}{}; see 'properties.sasl.mechanism', '.sasl.username' and \
             '.sasl.password'",
            because(last)
        )),
        code if is_silence(code) => match last {
            Some(report) if is_refusal(report.code) => explain_code(report.code, what, bootstrap, Some(report)),
            last => Error::new(
                ErrorCode::Unavailable,
                format!("{what}: no broker of {bootstrap} answered{}", because(last)),
            ),
        },
        other => Error::new(ErrorCode::Unavailable, format!("{what}: {other}")),
    }
}

/// Whether the code means that no broker responded. The last reported error may have the cause.
pub fn is_silence(code: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode as E;
    matches!(
        code,
        E::BrokerTransportFailure
            | E::AllBrokersDown
            | E::OperationTimedOut
            | E::MessageTimedOut
            | E::RequestTimedOut
            | E::Resolve
            | E::SSL
            | E::NodeUpdate
    )
}

/// Whether the error is permanent.
pub fn is_refusal(code: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode as E;
    matches!(
        code,
        E::Authentication
            | E::SaslAuthenticationFailed
            | E::TopicAuthorizationFailed
            | E::GroupAuthorizationFailed
            | E::ClusterAuthorizationFailed
            | E::TransactionalIdAuthorizationFailed
    )
}

pub fn because(last: Option<&KafkaErrorReport>) -> String {
    last.map_or(String::new(), |report| format!(": {}", report.reason))
}

/// An error that librdkafka has reported through its callback.
#[derive(Clone, Debug)]
pub struct KafkaErrorReport {
    pub code: RDKafkaErrorCode,
    pub reason: String,
}

/// The log and error callbacks of a librdkafka client. They run on the thread that polls the client.
#[derive(Default)]
pub struct KafkaClientContext {
    /// The prefix of each log line, like `table "t"`.
    name: String,
    /// The current time in Unix milliseconds, set by the thread that polls the client.
    now_ms: AtomicI64,
    log: Mutex<LogRateLimit>,
    last: Mutex<Option<KafkaErrorReport>>,
    errors: AtomicU64,
    commit_failures: AtomicU64,
}

impl KafkaClientContext {
    pub fn new(name: String, now_ms: i64) -> KafkaClientContext {
        KafkaClientContext { name, now_ms: AtomicI64::new(now_ms), ..KafkaClientContext::default() }
    }

    pub fn at(&self, now_ms: i64) {
        self.now_ms.store(now_ms, Ordering::Relaxed);
    }

    pub fn last(&self) -> Option<KafkaErrorReport> {
        lock(&self.last).clone()
    }

    /// Number of connection and request errors so far.
    pub fn errors(&self) -> u64 {
        self.errors.load(Ordering::Relaxed)
    }

    /// Number of failed offset commits to the consumer group.
    pub fn commit_failures(&self) -> u64 {
        self.commit_failures.load(Ordering::Relaxed)
    }

    /// Logs a warning, unless there were too many in this minute.
    pub fn warn(&self, what: &str) {
        let now = self.now_ms.load(Ordering::Relaxed);
        let Some(left_out) = lock(&self.log).take(now) else { return };
        match left_out {
            0 => tracing::warn!("{}: {what}", self.name),
            left_out => tracing::warn!("{}: {what} ({left_out} similar log lines were suppressed)", self.name),
        }
    }

    /// Counts and logs that the offsets of a checkpoint could not be committed to the group.
    pub fn commit_failed(&self, error: &KafkaError) {
        self.commit_failures.fetch_add(1, Ordering::Relaxed);
        self.warn(&format!(
            "the offsets of a checkpoint were not committed to the group (the checkpoint still has them): {error}"
        ));
    }

    pub fn record_error(&self, code: RDKafkaErrorCode, reason: &str) {
        self.errors.fetch_add(1, Ordering::Relaxed);
        let report = KafkaErrorReport { code, reason: reason.to_owned() };
        let mut last = lock(&self.last);
        // "All brokers are down" follows the actual cause, and must not replace it.
        if code != RDKafkaErrorCode::AllBrokersDown || last.is_none() {
            *last = Some(report);
        }
    }
}

impl ClientContext for KafkaClientContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        if (level as i32) <= RDKafkaLogLevel::Warning as i32 {
            self.warn(&format!("librdkafka {facility}: {message}"));
        } else {
            tracing::debug!("{}: librdkafka {facility}: {message}", self.name);
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let code = error.rdkafka_error_code().unwrap_or(RDKafkaErrorCode::Fail);
        if code == RDKafkaErrorCode::PartitionEOF {
            return;
        }
        self.record_error(code, reason);
        self.warn(reason);
    }
}

impl ConsumerContext for KafkaClientContext {
    fn commit_callback(&self, result: KafkaResult<()>, _: &TopicPartitionList) {
        let Err(error) = result else { return };
        // All offsets were already committed.
        if error.rdkafka_error_code() == Some(RDKafkaErrorCode::NoOffset) {
            return;
        }
        self.commit_failed(&error);
    }
}

/// Limits the number of log lines in a minute.
#[derive(Debug, Default)]
struct LogRateLimit {
    minute: i64,
    lines: u32,
    left_out: u64,
}

impl LogRateLimit {
    /// Whether a line may be logged, and if so, how many lines were suppressed before it.
    fn take(&mut self, now_ms: i64) -> Option<u64> {
        let minute = now_ms.div_euclid(60_000);
        if minute != self.minute {
            (self.minute, self.lines) = (minute, 0);
        }
        if self.lines >= LINES_A_MINUTE {
            self.left_out += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::connector::TableOptions;

    fn client(more: &[(&str, &str)]) -> KafkaClientOptions {
        let pairs = [&[("properties.bootstrap.servers", "b:9092")], more].concat();
        let map = pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        crate::kafka::options::parse_client_options(&mut TableOptions::new("t", map)).expect("valid options")
    }

    #[test]
    fn secrets_are_resolved_and_jaas_login_is_parsed() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let jaas = "PlainLoginModule required username=\"u\" password=\"p w\";\n";
        std::fs::write(directory.path().join("login"), jaas).expect("it is ours");
        let secrets = SecretResolver::new(Some(directory.path().into()));
        let sasl = [("properties.security.protocol", "SASL_PLAINTEXT"), ("properties.sasl.mechanism", "PLAIN")];
        let with = |login| client(&[&sasl[..], &[("properties.sasl.jaas.config", login)]].concat());
        let config =
            config(&with("${secret:login}"), KafkaClientKind::Consumer, &secrets).expect("the secret is there");
        assert_eq!((config.get("sasl.username"), config.get("sasl.password")), (Some("u"), Some("p w")));
        assert_eq!(config.get("sasl.jaas.config"), None);
        let error =
            super::config(&with("${secret:none}"), KafkaClientKind::Consumer, &secrets).expect_err("there is none");
        assert!(error.message.contains("'properties.sasl.jaas.config': secret 'none'"), "{error}");
    }

    #[test]
    fn errors_name_request_broker_and_cause() {
        let refused =
            KafkaErrorReport { code: RDKafkaErrorCode::BrokerTransportFailure, reason: "Connection refused".into() };
        let login = KafkaErrorReport { code: RDKafkaErrorCode::Authentication, reason: "wrong password".into() };
        for (code, last, expected) in [
            (RDKafkaErrorCode::OperationTimedOut, Some(&refused), "no broker of b:1 answered: Connection refused"),
            (RDKafkaErrorCode::OperationTimedOut, Some(&login), "authentication failed at b:1: wrong password"),
            (RDKafkaErrorCode::UnknownTopicOrPartition, None, "topic \"t\" does not exist at b:1"),
            (RDKafkaErrorCode::TopicAuthorizationFailed, None, "topic \"t\": not authorised at b:1"),
        ] {
            let error = explain(&KafkaError::MetadataFetch(code), "topic \"t\"", "b:1", last);
            assert!(error.message.contains(expected), "{error}");
        }
    }

    #[test]
    fn log_lines_are_rate_limited_and_suppressed_ones_counted() {
        let mut allowance = LogRateLimit::default();
        let written = (0..100).filter(|_| allowance.take(61_000).is_some()).count();
        assert_eq!(written, LINES_A_MINUTE as usize);
        assert_eq!(allowance.take(121_000), Some(100 - LINES_A_MINUTE as u64));
    }
}
