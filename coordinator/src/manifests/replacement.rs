//! Checks whether a running job can continue with new SQL, based on its state and its table definitions. A source or
//! sink stores data in files and at brokers under the job's id and the table's name, so a table that now refers to
//! something else would take over data that is not its own. No I/O.

use super::{Result, state_mapping};
use ef_proto::checkpoint::Manifest;
use ef_proto::connector::{ConnectorSpec, KafkaTopics, SinkConnector, SourceConnector};
use ef_proto::error::{Error, ErrorKind};
use ef_proto::plan::{OperatorKind, Plan};

/// Rejects a plan that has no operator for some of the state, unless dropping state is allowed.
pub fn check_state(manifest: &Manifest, plan: &Plan, lets_state_go: bool) -> Result<()> {
    if lets_state_go || state_mapping::has_consent(plan) {
        return Ok(());
    }
    state_mapping::check_consistency(manifest, plan, state_mapping::FRESH_START_HINT)?;
    let Some(lost) = state_mapping::lost_names(manifest, plan) else { return Ok(()) };
    Err(Error::invalid(format!(
        "checkpoint {} holds state of operators that the new revision does not have: {}; keep that part of \
         the SQL as it was, or leave that state behind with --allow-non-restored-state",
        manifest.epoch, lost
    ))
    .or_kind(ErrorKind::StateLoss))
}

/// Rejects changes that a job cannot make while keeping its state. Otherwise returns one notice per change that
/// explains its effect.
pub fn check_plans(old: &Plan, new: &Plan) -> Result<Vec<String>> {
    if old.max_parallelism != new.max_parallelism {
        let (was, is) = (old.max_parallelism, new.max_parallelism);
        return Err(Error::invalid(format!(
            "the job has a maximum parallelism of {was}, and the new revision {is}; it cannot change: SET \
             'pipeline.max-parallelism' = '{was}'"
        )));
    }
    let mut notices = Vec::new();
    for operator in &new.operators {
        // A table with a hint may have had another id.
        let old_id = new.heirs.iter().find(|heir| heir.new == operator.id).map_or(operator.id, |heir| heir.old);
        match (old.operator(old_id).map(|old| &old.kind), &operator.kind) {
            (Some(OperatorKind::Source(old)), OperatorKind::Source(new)) => {
                let source_notices =
                    source(&old.connector, &new.connector).map_err(|what| other_table(&new.table, &what))?;
                notices.extend(source_notices.into_iter().map(|what| format!("table `{}`: {what}", new.table)));
            }
            (Some(OperatorKind::Sink(old)), OperatorKind::Sink(new)) => {
                sink(&old.connector, &new.connector).map_err(|what| other_table(&new.table, &what))?;
            }
            _ => {}
        }
    }
    Ok(notices)
}

fn other_table(table: &str, what: &str) -> Error {
    Error::invalid(format!(
        "table `{table}`: {what}, so the job cannot resume from its position in this table; give the changed \
         table another name: then it starts from scratch"
    ))
}

/// Compares a source's old and new options. Returns notices, or fails with the change that is not allowed.
fn source(old: &SourceConnector, new: &SourceConnector) -> std::result::Result<Vec<String>, String> {
    use SourceConnector::*;
    let mut notices = Vec::new();
    match (old, new) {
        (Filesystem(old), Filesystem(new)) => {
            if old.monitor_interval_ms.is_some() != new.monitor_interval_ms.is_some() {
                return Err("'source.monitor-interval' was added or removed".into());
            }
            if new.monitor_interval_ms.is_none() && old.path != new.path {
                return Err(format!(
                    "'path' was `{}` and is `{}`, but the list of files was fixed when the job started",
                    old.path, new.path
                ));
            }
        }
        (Kafka(old), Kafka(new)) => {
            if old.client.bootstrap != new.client.bootstrap {
                notices.push(
                    "'properties.bootstrap.servers' has changed; the new servers must belong to the same \
                     Kafka cluster"
                        .into(),
                );
            }
            let named = |topics: &KafkaTopics| match topics {
                KafkaTopics::Names(names) => names.join(";"),
                KafkaTopics::Pattern(pattern) => pattern.clone(),
            };
            if old.topics != new.topics {
                let (was, is) = (named(&old.topics), named(&new.topics));
                notices.push(format!(
                    "reads `{is}`, and no longer `{was}`; topics that the job has not read before are read \
                     from their beginning"
                ));
            }
        }
        (Mqtt(old), Mqtt(new)) => {
            if old.ack != new.ack {
                return Err("'ack' was changed".into());
            }
            if old.connection.brokers != new.connection.brokers {
                notices.push(
                    "'url' has changed; messages that the previous broker has kept for the job are not read".into(),
                );
            }
        }
        (Bridge(old), Bridge(new)) if old.stream != new.stream => {
            return Err(format!("'stream' was '{}' and is '{}'", old.stream, new.stream));
        }
        (SourceConnector::Described(old), SourceConnector::Described(new)) => {
            same_identity(&old.connector, &new.connector)?
        }
        (old, new) if old.name() != new.name() => {
            return Err(format!("'connector' was '{}' and is '{}'", old.name(), new.name()));
        }
        _ => {}
    }
    Ok(notices)
}

/// Checks that a connector still refers to the same external resource, to which its stored state belongs.
fn same_identity(old: &ConnectorSpec, new: &ConnectorSpec) -> std::result::Result<(), String> {
    match old.identity.is_empty() || (&old.name, &old.identity) == (&new.name, &new.identity) {
        true => Ok(()),
        false => Err(format!(
            "the external resource of the connector has changed: it was {} and is now {}",
            old.text, new.text
        )),
    }
}

/// Compares a sink's old and new options. Rows that wait for their checkpoint must be committed by the same kind of
/// sink that wrote them.
fn sink(old: &SinkConnector, new: &SinkConnector) -> std::result::Result<(), String> {
    if let (SinkConnector::Bridge(old), SinkConnector::Bridge(new)) = (old, new)
        && (&old.stream, &old.site) != (&new.stream, &new.site)
    {
        let (was, is) = ((&old.stream, &old.site), (&new.stream, &new.site));
        return Err(format!(
            "'stream' and 'site' were '{}' and '{}' and are now '{}' and '{}'",
            was.0, was.1, is.0, is.1
        ));
    }
    if let (SinkConnector::Described(old), SinkConnector::Described(new)) = (old, new) {
        return same_identity(&old.connector, &new.connector);
    }
    let keeps_rows = match old {
        SinkConnector::Filesystem(_) | SinkConnector::Kafka(_) | SinkConnector::Bridge(_) => true,
        SinkConnector::Redis(redis) => redis.exactly_once,
        SinkConnector::Described(sink) => !sink.connector.identity.is_empty(),
        _ => false,
    };
    match std::mem::discriminant(old) == std::mem::discriminant(new) || !keeps_rows {
        true => Ok(()),
        false => Err(format!("'connector' was '{}' and is '{}'", old.name(), new.name())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::no_models::NoModels;
    use crate::planner::{self, PlanOptions};
    use std::collections::BTreeMap;

    fn plan(source: &str, sink: &str) -> Plan {
        let sql = format!(
            "CREATE TABLE a (v BIGINT) WITH ({source}); CREATE TABLE b (v BIGINT) WITH ({sink}); INSERT INTO b SELECT v FROM a"
        );
        planner::plan(&sql, &BTreeMap::new(), PlanOptions::default(), &NoModels).expect("it plans")
    }

    const FILES: &str = "'connector' = 'filesystem', 'format' = 'json', 'path' = ";
    const KAFKA: &str = "'connector' = 'kafka', 'format' = 'json', 'scan.startup.mode' = 'earliest-offset', ";
    const MQTT: &str = "'connector' = 'mqtt', 'format' = 'json', ";

    #[test]
    fn tables_that_refer_to_something_else_are_refused_by_name() {
        let print = "'connector' = 'print'";
        let datagen = "'connector' = 'datagen'";
        let files = |path: &str| format!("{FILES}'{path}'");
        let follows = |path: &str| format!("{FILES}'{path}', 'source.monitor-interval' = '1 s'");
        let mqtt = |more: &str| format!("{MQTT}'topic' = 'a', 'url' = 'mqtt://h'{more}");
        let listens = |stream: &str| format!("'connector' = 'bridge', 'listen' = '127.0.0.1:1', 'stream' = '{stream}'");
        let refused = [
            (listens("x"), listens("y"), "'stream' was 'x' and is 'y'"),
            (files("/a"), files("/b"), "'path' was `/a` and is `/b`"),
            (files("/a"), follows("/a"), "'source.monitor-interval' was added or removed"),
            (files("/a"), datagen.into(), "'connector' was 'filesystem' and is 'datagen'"),
            (mqtt(""), mqtt(", 'ack' = 'checkpoint'"), "'ack' was changed"),
        ];
        for (old, new, expected) in refused {
            let error = check_plans(&plan(&old, print), &plan(&new, print)).expect_err(expected);
            assert!(error.message.starts_with(&format!("table `a`: {expected}")), "{error}");
        }
        let both = |old: &str, new: &str| check_plans(&plan(datagen, old), &plan(datagen, new));
        assert!(
            both(&files("/a"), print).expect_err("its last rows wait").message.contains("'filesystem' and is 'print'")
        );
        let sends = |site: &str, port: u16| {
            format!("'connector' = 'bridge', 'stream' = 'x', 'site' = '{site}', 'address' = '127.0.0.1:{port}'")
        };
        assert!(both(&sends("a", 1), &sends("b", 1)).expect_err("rows wait").message.contains("are now 'x' and 'b'"));
        assert_eq!(both(&sends("a", 1), &sends("a", 2)), Ok(vec![]));
        for (old, new) in [(print, &files("/a")[..]), (&files("/a"), &files("/b"))] {
            assert_eq!(both(old, new), Ok(vec![]));
        }
        assert_eq!(check_plans(&plan(&follows("/a"), print), &plan(&follows("/b"), print)), Ok(vec![]));
    }

    #[test]
    fn allowed_changes_are_explained_in_notices() {
        let print = "'connector' = 'print'";
        let kafka = |topic: &str| format!("{KAFKA}'properties.bootstrap.servers' = 'h:1', 'topic' = '{topic}'");
        let mqtt = |url: &str, topic: &str| format!("{MQTT}'topic' = '{topic}', 'url' = 'mqtt://{url}'");
        let source_notices =
            |old: &str, new: &str| check_plans(&plan(old, print), &plan(new, print)).expect("it goes on");
        let [notice] = &source_notices(&kafka("x"), &kafka("y"))[..] else { panic!("one line") };
        assert!(notice.starts_with("table `a`: reads `y`, and no longer `x`;"), "{notice}");
        assert_eq!(
            source_notices(&mqtt("h", "x"), &mqtt("h", "y")),
            Vec::<String>::new(),
            "the session has both for a while"
        );
        assert!(source_notices(&mqtt("h", "x"), &mqtt("i", "x"))[0].contains("'url' has changed"));
    }
}
