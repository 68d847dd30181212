//! Every table option that the manual names is accepted, and changes the plan that workers run. The tests of each
//! connector cover the options' behaviour.

use ef_tests::EfctlRun;
use serde_json::Value;

/// How a test query uses the table whose options are under test.
#[derive(Clone, Copy)]
enum TableRoleInQuery {
    Read,
    Written,
    LookedUp,
}

/// A group of `CREATE TABLE` definitions that differ in only one option, to test that the option changes the plan.
struct OptionVariants {
    columns: &'static str,
    with: &'static str,
    used: TableRoleInQuery,
    /// The variants of the option. Each must produce a different plan than the first variant.
    options: &'static [&'static str],
}

const COLUMNS: &str = "a STRING, n BIGINT";
const TIMED: &str = "a STRING, n BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts";
const KEYED: &str = "a STRING, n BIGINT, PRIMARY KEY (a) NOT ENFORCED";

const FAMILIES: &[OptionVariants] = &[
    OptionVariants {
        columns: TIMED,
        with: "'connector' = 'filesystem', 'path' = 'in', 'format' = 'json'",
        used: TableRoleInQuery::Read,
        options: &[
            "",
            "'source.monitor-interval' = '5 s'",
            "'source.monitor-interval' = '5 s', 'scan.watermark.idle-timeout' = '30 s'",
            "'compression' = 'zstd'",
            "'source.split-size' = '1 mb'",
            "'source.on-truncated-archive' = 'keep-rows'",
            "'watermark.max-ahead' = '1 h'",
            "'watermark.max-ahead' = 'off'",
            "'tier' = 'gateway'",
            "'tier' = 'gateway', 'site.selector' = 'plant=a,line=*'",
            "'json.records' = '$.readings[*]'",
            "'json.senml' = 'true'",
            "'json.nan' = 'null'",
            "'json.charset' = 'utf-16'",
            "'json.date-order' = 'day-first'",
            "'json.epoch-unit' = 's'",
            "'json.ignore-parse-errors' = 'true'",
            "'json.timestamp-format.standard' = 'ISO-8601'",
        ],
    },
    OptionVariants {
        columns: TIMED,
        with: "'connector' = 'filesystem', 'path' = 'in', 'format' = 'csv'",
        used: TableRoleInQuery::Read,
        options: &[
            "",
            "'csv.header' = 'true'",
            "'csv.header' = 'false'",
            "'csv.field-delimiter' = ';'",
            "'csv.field-delimiter' = '\\t'",
            "'csv.decimal-separator' = ','",
            "'csv.charset' = 'windows-1252'",
            "'csv.date-order' = 'month-first'",
            "'csv.epoch-unit' = 'us'",
            "'csv.skip-lines' = '2'",
            "'csv.null-literal' = 'n/a'",
            "'csv.quote-character' = ''''",
            "'csv.disable-quote-character' = 'true'",
            "'csv.escape-character' = '\\'",
            "'csv.allow-comments' = 'true'",
            "'csv.ignore-parse-errors' = 'true'",
        ],
    },
    OptionVariants {
        columns: COLUMNS,
        with: "'connector' = 'filesystem', 'path' = 'out', 'format' = 'csv'",
        used: TableRoleInQuery::Written,
        options: &[
            "",
            "'compression' = 'gzip'",
            "'sink.rolling-policy.file-size' = '1 mb'",
            "'sink.rolling-policy.rollover-interval' = '1 min'",
            "'sink.allow-output-rewind' = 'true'",
            "'csv.header' = 'true'",
            "'csv.field-delimiter' = ';'",
            "'tier' = 'cloud'",
        ],
    },
    OptionVariants {
        columns: COLUMNS,
        with: "'connector' = 'kafka', 'properties.bootstrap.servers' = 'b:9092', 'format' = 'json',
               'scan.startup.mode' = 'earliest-offset'",
        used: TableRoleInQuery::Read,
        options: &["'topic' = 't'", "'topic' = 't;u'", "'topic-pattern' = 't-.*'"],
    },
    OptionVariants {
        columns: TIMED,
        with: "'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'b:9092', 'value.format' = 'json'",
        used: TableRoleInQuery::Read,
        options: &[
            "'scan.startup.mode' = 'earliest-offset'",
            "'scan.startup.mode' = 'latest-offset'",
            "'scan.startup.mode' = 'group-offsets', 'properties.group.id' = 'g'",
            "'scan.startup.mode' = 'timestamp', 'scan.startup.timestamp-millis' = '5'",
            "'scan.startup.mode' = 'specific-offsets', 'scan.startup.specific-offsets' = 'partition:0,offset:42'",
        ],
    },
    OptionVariants {
        columns: TIMED,
        with: "'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'b:9092', 'value.format' = 'json',
               'scan.startup.mode' = 'earliest-offset'",
        used: TableRoleInQuery::Read,
        options: &[
            "",
            "'key.format' = 'json', 'key.fields' = 'a', 'value.fields-include' = 'EXCEPT_KEY'",
            "'properties.group.id' = 'g'",
            "'properties.auto.offset.reset' = 'latest'",
            "'scan.bounded.mode' = 'latest-offset'",
            "'scan.bounded.mode' = 'timestamp', 'scan.bounded.timestamp-millis' = '5'",
            "'scan.bounded.mode' = 'specific-offsets', 'scan.bounded.specific-offsets' = 'partition:0,offset:42'",
            "'scan.topic-partition-discovery.interval' = '0'",
            "'scan.watermark.idle-timeout' = '30 s'",
            "'tier' = 'gateway'",
            "'properties.client.id' = 'c'",
            "'properties.client.rack' = 'r'",
            "'properties.client.dns.lookup' = 'resolve_canonical_bootstrap_servers_only'",
            "'properties.broker.address.family' = 'v4'",
            "'properties.request.timeout.ms' = '20 s'",
            "'properties.socket.timeout.ms' = '20000'",
            "'properties.default.api.timeout.ms' = '20 s'",
            "'properties.socket.connection.setup.timeout.ms' = '20 s'",
            "'properties.socket.keepalive.enable' = 'true'",
            "'properties.send.buffer.bytes' = '4096'",
            "'properties.receive.buffer.bytes' = '4096'",
            "'properties.connections.max.idle.ms' = '20 s'",
            "'properties.reconnect.backoff.ms' = '50'",
            "'properties.reconnect.backoff.max.ms' = '500'",
            "'properties.retry.backoff.ms' = '50'",
            "'properties.retry.backoff.max.ms' = '500'",
            "'properties.metadata.max.age.ms' = '1 min'",
            "'properties.topic.metadata.refresh.interval.ms' = '1 min'",
            "'properties.isolation.level' = 'read_uncommitted'",
            "'properties.check.crcs' = 'true'",
            "'properties.fetch.min.bytes' = '100'",
            "'properties.fetch.max.bytes' = '100000'",
            "'properties.fetch.max.wait.ms' = '100'",
            "'properties.max.partition.fetch.bytes' = '100000'",
            "'properties.fetch.error.backoff.ms' = '100'",
            "'properties.fetch.queue.backoff.ms' = '100'",
            "'properties.queued.min.messages' = '100'",
            "'properties.queued.max.messages.kbytes' = '100'",
        ],
    },
    OptionVariants {
        columns: "k_a STRING, n BIGINT",
        with: "'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'b:9092', 'value.format' = 'json',
               'key.format' = 'json', 'key.fields' = 'k_a', 'value.fields-include' = 'EXCEPT_KEY',
               'scan.startup.mode' = 'earliest-offset'",
        used: TableRoleInQuery::Read,
        options: &["", "'key.fields-prefix' = 'k_'"],
    },
    OptionVariants {
        columns: COLUMNS,
        with: "'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'b:9092', 'format' = 'json',
               'properties.security.protocol' = 'SSL',
               'scan.startup.mode' = 'earliest-offset'",
        used: TableRoleInQuery::Read,
        options: &[
            "",
            "'properties.ssl.truststore.certificates' = 'PEM'",
            "'properties.ssl.ca.pem' = 'PEM'",
            "'properties.ssl.keystore.certificate.chain' = 'PEM'",
            "'properties.ssl.certificate.pem' = 'PEM'",
            "'properties.ssl.keystore.key' = '${secret:key}'",
            "'properties.ssl.key.pem' = '${secret:key}'",
            "'properties.ssl.key.password' = '${secret:key}'",
            "'properties.ssl.endpoint.identification.algorithm' = ''",
            "'properties.ssl.cipher.suites' = 'TLS_AES_256_GCM_SHA384'",
            "'properties.enable.ssl.certificate.verification' = 'false'",
        ],
    },
    OptionVariants {
        columns: COLUMNS,
        with: "'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'b:9092', 'format' = 'json',
               'properties.security.protocol' = 'SASL_SSL'",
        used: TableRoleInQuery::Written,
        options: &[
            "'properties.sasl.mechanism' = 'PLAIN', 'properties.sasl.username' = 'u', 'properties.sasl.password' = '${secret:p}'",
            "'properties.sasl.mechanism' = 'SCRAM-SHA-256', 'properties.sasl.username' = 'u', 'properties.sasl.password' = '${secret:p}'",
            "'properties.sasl.mechanism' = 'SCRAM-SHA-512', 'properties.sasl.jaas.config' = '${secret:jaas}'",
        ],
    },
    OptionVariants {
        columns: COLUMNS,
        with: "'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'b:9092', 'value.format' = 'json'",
        used: TableRoleInQuery::Written,
        options: &[
            "",
            "'key.format' = 'raw', 'key.fields' = 'a'",
            "'sink.delivery-guarantee' = 'at-least-once'",
            "'sink.delivery-guarantee' = 'none'",
            "'sink.delivery-guarantee' = 'none', 'properties.acks' = '1'",
            "'sink.partitioner' = 'fixed'",
            "'sink.partitioner' = 'round-robin'",
            "'sink.transactional-id-prefix' = 'p'",
            "'sink.spool.max-size' = '8 mb'",
            "'sink.marker-lost' = 'assume-committed'",
            "'sink.marker-lost' = 'assume-lost'",
            "'sink.allow-output-rewind' = 'true'",
            "'properties.compression.type' = 'zstd'",
            "'properties.compression.level' = '3'",
            "'properties.linger.ms' = '50'",
            "'properties.batch.size' = '100000'",
            "'properties.batch.num.messages' = '100'",
            "'properties.max.request.size' = '2000000'",
            "'properties.message.max.bytes' = '2000000'",
            "'properties.delivery.timeout.ms' = '1 min'",
            "'properties.transaction.timeout.ms' = '1 min'",
            "'properties.retries' = '100'",
            "'properties.max.in.flight.requests.per.connection' = '2'",
            "'properties.queue.buffering.max.kbytes' = '20000'",
            "'properties.queue.buffering.max.messages' = '1000'",
        ],
    },
    OptionVariants {
        columns: KEYED,
        with: "'connector' = 'upsert-kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'b:9092', 'key.format' = 'json'",
        used: TableRoleInQuery::Written,
        options: &["'value.format' = 'json'", "'value.format' = 'json', 'value.fields-include' = 'EXCEPT_KEY'"],
    },
    OptionVariants {
        columns: "n BIGINT",
        with: "'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'b:9092', 'format' = 'raw',
               'scan.startup.mode' = 'earliest-offset'",
        used: TableRoleInQuery::Read,
        options: &["", "'raw.encoding' = 'text'", "'raw.endianness' = 'little-endian'"],
    },
    OptionVariants {
        columns: "a STRING, n BIGINT, ts TIMESTAMP(3)",
        with: "'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'b:9092', 'format' = 'debezium-json',
               'scan.startup.mode' = 'earliest-offset'",
        used: TableRoleInQuery::Read,
        options: &[
            "",
            "'debezium-json.schema-include' = 'true'",
            "'debezium-json.ignore-parse-errors' = 'true'",
            "'debezium-json.timestamp-format.standard' = 'ISO-8601'",
            "'debezium-json.charset' = 'windows-1252'",
            "'debezium-json.epoch-unit' = 'us'",
        ],
    },
    OptionVariants {
        columns: "a STRING, ts TIMESTAMP(3)",
        with: "'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'b:9092', 'format' = 'avro',
               'scan.startup.mode' = 'earliest-offset'",
        used: TableRoleInQuery::Read,
        options: &["", "'avro.timestamp_mapping.legacy' = 'false'"],
    },
    OptionVariants {
        columns: COLUMNS,
        with: "'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'b:9092', 'format' = 'avro-confluent',
               'avro-confluent.url' = 'http://registry:8081'",
        used: TableRoleInQuery::Written,
        options: &[
            "'avro-confluent.subject' = 's'",
            "'avro-confluent.subject' = 's', 'avro-confluent.basic-auth.user-info' = '${secret:registry}'",
            "'avro-confluent.subject' = 's', 'avro-confluent.bearer-auth.token' = '${secret:registry}'",
        ],
    },
    OptionVariants {
        columns: COLUMNS,
        with: "'connector' = 'mqtt', 'url' = 'mqtts://b:8883', 'topic' = 't', 'format' = 'json'",
        used: TableRoleInQuery::Read,
        options: &[
            "",
            "'qos' = '2'",
            "'protocol.version' = '3.1.1'",
            "'client.id' = 'c'",
            "'username' = 'u', 'password' = '${secret:broker}'",
            "'tls.ca.pem' = 'PEM'",
            "'tls.cert.pem' = 'PEM', 'tls.key.pem' = '${secret:key}'",
            "'session.expiry' = '1 d'",
            "'keep-alive' = '10 s'",
            "'max.inflight' = '100'",
            "'on-error' = 'fail'",
            "'shared.group' = 'g'",
            "'ack' = 'checkpoint'",
            "'ingest.log.max-size' = '100 mb'",
            "'ingest.log.on-gap' = 'continue'",
            "'mqtt.dedup.key' = 'n'",
            "'mqtt.dedup.key' = 'property:id'",
            "'mqtt.dedup.key' = 'n', 'mqtt.dedup.window' = '1 min'",
            "'mqtt.dedup.key' = 'n', 'mqtt.dedup.max-size' = '2 mb'",
        ],
    },
    OptionVariants {
        columns: COLUMNS,
        with: "'connector' = 'mqtt', 'url' = 'mqtt://b:1883;mqtt://c:1883', 'topic' = 't/{a}', 'format' = 'json'",
        used: TableRoleInQuery::Written,
        options: &[
            "",
            "'sink.retain' = 'true'",
            "'sink.message-expiry' = '1 min'",
            "'sink.content-type' = 'application/json'",
            "'sink.user-properties' = 'plant:a,line:7'",
            "'sink.flush-timeout' = '10 s'",
        ],
    },
    OptionVariants {
        columns: KEYED,
        with: "'connector' = 'redis', 'url' = 'redis://r:6379/0'",
        used: TableRoleInQuery::Written,
        options: &[
            "'mode' = 'hash'",
            "'mode' = 'string', 'format' = 'json'",
            "'mode' = 'stream'",
            "'mode' = 'stream', 'stream.maxlen' = '100'",
            "'mode' = 'pubsub', 'format' = 'json'",
            "'mode' = 'hash', 'username' = 'u', 'password' = '${secret:redis}'",
            "'mode' = 'hash', 'key.prefix' = 'p:'",
            "'mode' = 'hash', 'key.separator' = '/'",
            "'mode' = 'hash', 'ttl' = '7 d'",
            "'mode' = 'hash', 'sink.buffer-flush.max-rows' = '10'",
            "'mode' = 'hash', 'sink.buffer-flush.interval' = '0 s'",
            "'mode' = 'hash', 'sink.delivery-guarantee' = 'at-least-once'",
            "'mode' = 'hash', 'sink.max-retries' = '3'",
            "'mode' = 'hash', 'connect.timeout' = '3 s'",
            "'mode' = 'hash', 'command.timeout' = '3 s'",
        ],
    },
    OptionVariants {
        columns: COLUMNS,
        with: "'connector' = 'redis', 'url' = 'redis://r:6379', 'format' = 'json', 'key' = 'one'",
        used: TableRoleInQuery::Written,
        options: &["'mode' = 'stream'", "'mode' = 'pubsub'"],
    },
    OptionVariants {
        columns: COLUMNS,
        with: "'connector' = 'http', 'url' = 'https://h/x', 'format' = 'json'",
        used: TableRoleInQuery::Written,
        options: &[
            "",
            "'method' = 'PUT'",
            "'headers.Authorization' = 'Bearer ${secret:hook}'",
            "'sink.batch.max-rows' = '1'",
            "'sink.batch.max-bytes' = '1 kb'",
            "'sink.batch.interval' = '0 s'",
            "'sink.batch.format' = 'lines'",
            "'sink.on-client-error' = 'drop'",
            "'sink.max-retries' = '3'",
            "'sink.idempotency-header' = ''",
            "'connect.timeout' = '3 s'",
            "'request.timeout' = '3 s'",
        ],
    },
    OptionVariants {
        columns: KEYED,
        with: "'connector' = 'http', 'url' = 'https://h/{a}', 'format' = 'json'",
        used: TableRoleInQuery::LookedUp,
        options: &[
            "",
            "'lookup.cache' = 'PARTIAL'",
            "'lookup.cache' = 'PARTIAL', 'lookup.partial-cache.max-bytes' = '1 mb'",
            "'lookup.cache' = 'PARTIAL', 'lookup.partial-cache.max-rows' = '10'",
            "'lookup.cache' = 'PARTIAL', 'lookup.partial-cache.expire-after-write' = '1 min'",
            "'lookup.cache' = 'PARTIAL', 'lookup.partial-cache.expire-after-access' = '1 min'",
            "'lookup.cache' = 'PARTIAL', 'lookup.partial-cache.cache-missing-key' = 'false'",
            "'lookup.max-retries' = '0'",
            "'lookup.async.buffer-capacity' = '7'",
            "'lookup.async.timeout' = '3 s'",
            "'request.timeout' = '3 s'",
            "'lookup.response.max-bytes' = '4 kb'",
        ],
    },
    OptionVariants {
        columns: KEYED,
        with: "'connector' = 'redis', 'url' = 'redis://r:6379'",
        used: TableRoleInQuery::LookedUp,
        options: &[
            "",
            "'mode' = 'hash'",
            "'mode' = 'string', 'format' = 'json'",
            "'key.prefix' = 'p:'",
            "'command.timeout' = '3 s'",
        ],
    },
];

impl OptionVariants {
    /// SQL with one table for each variant of the option under test, named `t0`, `t1` and so on, each used in its own query.
    fn sql(&self) -> String {
        let mut sql =
            "CREATE TABLE numbers (a STRING, n BIGINT, proc_time AS PROCTIME()) WITH ('connector' = 'datagen');
            CREATE TABLE nothing (a STRING) WITH ('connector' = 'blackhole');\n"
                .to_string();
        let first = self.columns.split(' ').next().expect("a name");
        for (n, option) in self.options.iter().enumerate() {
            let separator = if option.is_empty() { "" } else { ", " };
            sql += &format!("CREATE TABLE t{n} ({}) WITH ({}{separator}{option});\n", self.columns, self.with);
            sql += &match self.used {
                TableRoleInQuery::Read => format!("INSERT INTO nothing SELECT CAST({first} AS STRING) FROM t{n};\n"),
                TableRoleInQuery::Written => format!("INSERT INTO t{n} SELECT a, n FROM numbers;\n"),
                TableRoleInQuery::LookedUp => format!(
                    "INSERT INTO nothing SELECT CAST(d.n AS STRING) FROM numbers AS o
                     LEFT JOIN t{n} FOR SYSTEM_TIME AS OF o.proc_time AS d ON o.a = d.a;\n"
                ),
            };
        }
        sql
    }
}

/// The plan's description of table number `table`, with its name replaced by the first table's, so that descriptions
/// can be compared.
fn planned(plan: &Value, table: usize) -> Option<String> {
    let name = format!("\"t{table}\"");
    let text = |operator: &Value| format!("{} {}", operator["kind"], operator["constraint"]);
    let operators = plan["operators"].as_array().expect("a list").iter().map(text);
    operators.into_iter().find(|text| text.contains(&name)).map(|text| text.replace(&name, "\"t0\""))
}

#[test]
fn each_option_of_a_table_is_taken_and_changes_the_plan() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut wrong = Vec::new();
    for family in FAMILIES {
        std::fs::write(work.path().join("job.sql"), family.sql()).expect("writable");
        let done = EfctlRun::new(work.path(), &["explain", "job.sql", "--output", "json"]).done();
        if done.code != Some(0) {
            wrong.push(format!("{}: {}", family.with, done.stderr));
            continue;
        }
        let plan: Value = serde_json::from_str(&done.stdout).expect("JSON");
        let first = planned(&plan, 0).unwrap_or_else(|| panic!("no t0 in {plan:#}"));
        for (n, option) in family.options.iter().enumerate().skip(1) {
            match planned(&plan, n) {
                Some(other) if other != first => {}
                _ => wrong.push(format!("{}: no effect of {option}", family.with)),
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
