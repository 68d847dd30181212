//! Tests Kafka tables: what their source reads after pruning, and which errors are reported where.

use super::{planned, refused};
use ef_proto::connector::{KafkaSourceOptions, SourceConnector};
use ef_proto::plan::{OperatorKind, Plan, Source};

const WITH: &str = "'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'b:9092', \
     'scan.startup.mode' = 'earliest-offset'";

fn source(plan: &Plan) -> (&Source, &KafkaSourceOptions) {
    let source = plan.operators.iter().find_map(|op| match &op.kind {
        OperatorKind::Source(source) => Some(source),
        _ => None,
    });
    let source = source.expect("the plan has a source");
    let SourceConnector::Kafka(kafka) = &source.connector else { panic!("{:?}", source.connector) };
    (source, kafka)
}

fn names(source: &Source) -> Vec<&str> {
    source.physical.fields.iter().map(|field| field.name.as_str()).collect()
}

#[test]
fn columns_of_key_value_and_metadata_are_pruned_together() {
    let plan = planned(
        &format!(
            "CREATE TABLE t (k_a STRING, v INT, k_b INT, w INT, at BIGINT METADATA FROM 'offset', topic STRING METADATA)
             WITH ({WITH}, 'format' = 'json', 'key.format' = 'json', 'key.fields' = 'k_a;k_b',
                   'key.fields-prefix' = 'k_',
                   'value.fields-include' = 'EXCEPT_KEY');
             SELECT w, k_b, at FROM t;"
        ),
        1,
    );
    let (source, kafka) = source(&plan);
    assert_eq!(names(source), ["k_b", "w", "at"]);
    assert_eq!(kafka.key.as_ref().map(|key| key.columns.clone()), Some(vec![0]));
    assert_eq!(source.metadata, [(2, "offset".to_string())]);
}

#[test]
fn a_key_that_is_known_by_positions_stays_whole() {
    let plan = planned(
        &format!(
            "CREATE TABLE t (k_a STRING, v INT, k_b INT, w INT)
             WITH ({WITH}, 'format' = 'json', 'key.format' = 'csv', 'key.fields' = 'k_a;k_b',
                   'value.fields-include' = 'EXCEPT_KEY');
             SELECT k_b FROM t;"
        ),
        1,
    );
    let (source, kafka) = source(&plan);
    assert_eq!(names(source), ["k_a", "v", "k_b", "w"]);
    assert_eq!(kafka.key.as_ref().map(|key| key.columns.clone()), Some(vec![0, 2]));
}

/// Plans a query that joins rows with a Kafka table of rules, by their newest version or by event time.
fn ruled(with: &str, query: &str) -> Plan {
    let sql = format!(
        "CREATE TABLE rules (kind STRING, id INT NOT NULL, most INT NOT NULL, at TIMESTAMP(3),
             WATERMARK FOR at AS at, PRIMARY KEY (id) NOT ENFORCED) WITH ({with});
         CREATE TABLE r (n INT, id INT, ts TIMESTAMP(3), p AS PROCTIME(), WATERMARK FOR ts AS ts)
         WITH ('connector' = 'filesystem', 'path' = 'r.json', 'format' = 'json');
         CREATE TABLE hot (n INT) WITH ('connector' = 'blackhole');
         CREATE TABLE whole (n INT, kind STRING, id INT, most INT, at TIMESTAMP(3)) WITH ('connector' = 'blackhole');
         CREATE TABLE kinds (kind STRING, n BIGINT, PRIMARY KEY (kind) NOT ENFORCED) WITH ('connector' = 'blackhole');
         {query}"
    );
    planned(&sql, 2)
}

const NEWEST: &str =
    "INSERT INTO hot SELECT r.n FROM r JOIN rules FOR SYSTEM_TIME AS OF r.p AS rule ON r.n > rule.most;";
const ALL: &str = "INSERT INTO whole SELECT r.n, rule.kind, rule.id, rule.most, rule.at FROM r
    JOIN rules FOR SYSTEM_TIME AS OF r.p AS rule ON r.id = rule.id;";
const OF_TIME: &str =
    "INSERT INTO hot SELECT r.n FROM r JOIN rules FOR SYSTEM_TIME AS OF r.ts AS rule ON r.id = rule.id
    WHERE rule.most > 3;";
const COUNTED: &str = "INSERT INTO kinds SELECT kind, COUNT(*) FROM rules WHERE most > 3 AND id > 1 GROUP BY kind;";

#[test]
fn a_record_without_a_value_deletes_a_version_if_its_key_is_known() {
    let keyed = "'format' = 'json', 'key.format' = 'json', 'key.fields' = 'id'";
    for (with, query, deletes) in [
        ("'format' = 'json'".to_string(), NEWEST, false),
        (keyed.to_string(), NEWEST, true),
        (format!("{keyed}, 'value.fields-include' = 'EXCEPT_KEY'"), NEWEST, true),
        (keyed.to_string(), OF_TIME, true),
        (keyed.to_string(), COUNTED, false),
        (keyed.replace("'id'", "'kind'"), NEWEST, false),
        (keyed.replace("'id'", "'kind;id'"), NEWEST, true),
    ] {
        let plan = ruled(&format!("{WITH}, {with}"), query);
        let of_rules = |op: &ef_proto::plan::PlanOperator| match &op.kind {
            OperatorKind::Source(source) if source.table == "rules" => Some(source.clone()),
            _ => None,
        };
        let source = plan.operators.iter().find_map(of_rules).expect("it is read");
        let SourceConnector::Kafka(kafka) = &source.connector else { panic!("{:?}", source.connector) };
        let kinds = source.metadata.last().is_some_and(|(_, key)| key == "row-kind");
        assert_eq!((kinds, kafka.key.is_some()), (deletes, deletes), "{with}: {query}");
        assert!(!source.is_changelog(), "those who read plain rows need no more than a filter");
    }
}

#[test]
fn upsert_kafka_is_read_as_the_newest_row_of_each_key() {
    let with = WITH.replace("'kafka'", "'upsert-kafka'").replace(", 'scan.startup.mode' = 'earliest-offset'", "");
    let with = format!("{with}, 'key.format' = 'json', 'value.format' = 'json'");
    let newest = |query: &str| {
        let plan = ruled(&with, query);
        plan.operators.iter().filter(|op| matches!(op.kind, OperatorKind::TopN(_))).count()
    };
    assert_eq!((newest(COUNTED), newest(NEWEST), newest(OF_TIME)), (1, 0, 0));
    let copy = "CREATE TABLE copy (id INT, most INT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'blackhole');
        INSERT INTO copy SELECT id, most FROM rules;";
    assert_eq!(newest(copy), 1, "its key is that of the rows");
    let error = refused(&format!("CREATE TABLE t (a INT) WITH ({with}); SELECT a FROM t;")).to_string();
    assert!(error.contains("'upsert-kafka' needs PRIMARY KEY"), "{error}");
}

/// Existing jobs keep their operator ids, and so their state, when a Kafka table in a temporal join starts to support deletes.
#[test]
fn operators_are_the_same_whether_rules_can_be_deleted_or_not() {
    let ids = |with: &str, query: &str| {
        let plan = ruled(&format!("{WITH}, 'format' = 'json'{with}"), query);
        let of = |kind: &OperatorKind| matches!(kind, OperatorKind::TemporalJoin(_) | OperatorKind::GroupAggregate(_));
        let ids = plan.operators.iter().filter(|op| of(&op.kind)).map(|op| (op.name.clone(), op.id));
        ids.collect::<Vec<_>>()
    };
    for query in [NEWEST, ALL, OF_TIME, &format!("{NEWEST}{COUNTED}"), &format!("{COUNTED}{ALL}")] {
        let known = ids("", query);
        assert!(!known.is_empty());
        assert_eq!(ids(", 'key.format' = 'json', 'key.fields' = 'id'", query), known, "{query}");
    }
}

#[test]
fn source_parallelism_comes_from_its_table() {
    let subtasks = |more: &str| {
        let table = format!(
            "CREATE TABLE t (a INT) WITH ({WITH}, 'format' = 'json'{more}); SELECT a, COUNT(*) FROM t GROUP BY a;"
        );
        let plan = planned(&table, 2);
        let of = |name: &str| plan.operators.iter().find(|op| op.name.starts_with(name)).map(|op| op.parallelism);
        (of("Source"), of("GroupAggregate"))
    };
    assert_eq!(subtasks(""), (Some(2), Some(2)));
    assert_eq!(subtasks(", 'scan.parallelism' = '5'"), (Some(5), Some(2)));
}

#[test]
fn mistakes_are_shown_where_they_are_written() {
    for (columns, with, expected, line) in [
        (
            "a INT, topic INT METADATA",
            "'format' = 'json'",
            "metadata 'topic' of connector 'kafka' cannot be of type INT",
            1,
        ),
        ("a INT, key BYTES NOT NULL METADATA", "'format' = 'json'", "accepted: BYTES or STRING that may be NULL", 1),
        ("a INT, x INT METADATA FROM 'lag'", "'format' = 'json'", "connector 'kafka' has no metadata 'lag'", 1),
        ("a INT", "'format' = 'json',\n'properties.ssl.ca.location' = '/etc/ca'", "table options cannot name files", 4),
        ("a INT", "'format' = 'json',\n'scan.bounded.mode' = 'newest'", "found 'newest', expected 'unbounded'", 4),
        ("a INT", "'format' = 'json',\n'key.fields' = 'a'", "option 'key.format' is missing", 1),
    ] {
        let error = refused(&format!("CREATE TABLE t ({columns})\nWITH ({WITH},\n{with});\nSELECT a FROM t;"));
        let text = error.to_string();
        assert!(text.contains(expected), "{text}\nexpected {expected}");
        assert_eq!(error.line, line, "{text}");
    }
    let pattern = WITH.replace("'topic' = 't'", "'topic-pattern' = 'a('");
    let error = refused(&format!("CREATE TABLE t (a INT) WITH ({pattern}, 'format' = 'json'); SELECT a FROM t;"));
    assert!(error.to_string().contains("option 'topic-pattern': found 'a(', expected a regular expression"), "{error}");
}

#[test]
fn debezium_source_timestamp_versions_a_table() {
    let sql = format!(
        "CREATE TABLE rates (changed TIMESTAMP(3) METADATA FROM 'value.source.timestamp' VIRTUAL, id INT, rate INT,
           WATERMARK FOR changed AS changed, PRIMARY KEY (id) NOT ENFORCED) WITH ({WITH}, 'value.format' = 'debezium-json');
         CREATE TABLE orders (id INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ({WITH}, 'format' = 'json');
         SELECT r.rate FROM orders AS o JOIN rates FOR SYSTEM_TIME AS OF o.ts AS r ON o.id = r.id;"
    );
    let plan = planned(&sql, 1);
    let rates = plan.operators.iter().find_map(|operator| match &operator.kind {
        OperatorKind::Source(source) if source.table == "rates" => Some(source),
        _ => None,
    });
    let rates = rates.expect("the plan reads the versioned table");
    assert_eq!(names(rates), ["id", "rate", "changed", "_op"]);
    assert_eq!(rates.metadata, [(2, "value.source.timestamp".to_string())]);

    let error = refused(&sql.replace("debezium-json", "json"));
    assert_eq!(error.message, "this table has no metadata 'value.source.timestamp'");
}
