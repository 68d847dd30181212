//! Checks whether a running job can continue with new SQL, based on its state and its table definitions. A source or
//! sink stores data in files and at brokers under the job's id and the table's name, so a table that now refers to
//! something else would take over data that is not its own. No I/O.

use super::{Result, state_losses, state_mapping};
use crate::consent::describe_losses;
use ef_connectors::find_rules;
use ef_proto::checkpoint::Manifest;
use ef_proto::error::{Error, ErrorKind};
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::state_loss::{StateLoss, left as count_affected_state};

/// Rejects a plan that loses or spoils state, unless any such loss is allowed.
pub fn check_state(manifest: &Manifest, plan: &Plan, lets_state_go: bool) -> Result<()> {
    let losses = state_losses::list_state_losses(manifest, plan);
    if losses.is_empty() || lets_state_go || state_losses::has_consent(plan) {
        return Ok(());
    }

    let StateLoss { lost, changed } = count_affected_state(&state_mapping::list_state_mappings(manifest, plan));
    let list = describe_losses(losses.iter().map(|loss| &loss.text), &[lost, changed].concat());
    Err(Error::invalid(format!("{list}\nTo accept this, pass --allow-non-restored-state"))
        .or_kind(ErrorKind::StateLoss))
}

/// Rejects changes that a job cannot make while keeping its state. Otherwise returns one notice per change that
/// explains its effect.
pub fn check_plans(old: &Plan, new: &Plan) -> Result<Vec<String>> {
    if old.max_parallelism != new.max_parallelism {
        let was = old.max_parallelism;
        let is = new.max_parallelism;
        return Err(Error::invalid(format!(
            "the job has a maximum parallelism of {was}, and the new revision {is}; it cannot change: SET \
             'pipeline.max-parallelism' = '{was}'"
        )));
    }

    let mut notices = Vec::new();
    for operator in &new.operators {
        // A table with a hint may have had another id.
        let old_id = new.heirs.iter().find(|heir| heir.new == operator.id).map_or(operator.id, |heir| heir.old);
        let (table, replacement) = match (old.operator(old_id).map(|old| &old.kind), &operator.kind) {
            (Some(OperatorKind::Source(old)), OperatorKind::Source(new)) => {
                (&new.table, find_rules(old.connector.name()).replace_source(&old.connector, &new.connector))
            }
            (Some(OperatorKind::Sink(old)), OperatorKind::Sink(new)) => {
                (&new.table, find_rules(old.connector.name()).replace_sink(&old.connector, &new.connector))
            }
            _ => continue,
        };

        let effects = replacement.map_err(|what| other_table(table, &what))?;
        notices.extend(effects.into_iter().map(|what| format!("table `{table}`: {what}")));
    }
    Ok(notices)
}

fn other_table(table: &str, what: &str) -> Error {
    Error::invalid(format!(
        "table `{table}`: {what}, so the job cannot resume from its position in this table; give the changed \
         table another name and pass --allow-non-restored-state: then it starts from scratch"
    ))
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
