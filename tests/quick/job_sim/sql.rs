//! Writes a job as Flink SQL, with one view for each step.

mod aggregates;
mod calendar;
mod learners;
mod models;
mod patterns;
mod steps;
mod text_edits;
mod time_series;

use crate::files;
use crate::inputs::ADDED_TABLE;
use crate::query::{Query, Step, Table};
use crate::scenario::{Feature, Insert, Job, Scenario, TTL_MS, TimeType, WATERMARK_DELAY_MS};
use aggregates::write_extra_aggregate;
use std::collections::BTreeSet;
use steps::SqlWriter;

/// No connector is opened, so nothing connects to this address.
const BROKERS: &str = "'properties.bootstrap.servers' = '127.0.0.1:1'";
const UPSERT_KAFKA: &str = "'connector' = 'upsert-kafka', 'key.format' = 'json', 'value.format' = 'json'";
const KAFKA: &str = "'connector' = 'kafka', 'scan.startup.mode' = 'earliest-offset'";
const REDIS: &str = "'connector' = 'redis', 'url' = 'redis://127.0.0.1:1'";
const HTTP: &str = "'connector' = 'http', 'url' = 'http://127.0.0.1:1/{k}', 'format' = 'json'";
const LOOKUP_CACHE: &str = ", 'lookup.cache.max-rows' = '2', 'lookup.cache.ttl' = '3 s'";
pub const LATE_TABLE: &str = "late";
pub const ERROR_TABLE: &str = "rejected";
pub const UNDECODED_TABLE: &str = "undecoded";
const KEY: &str = "PRIMARY KEY (id) NOT ENFORCED";

pub fn write_job(scenario: &Scenario, job: &Job) -> String {
    let mut writer = SqlWriter {
        has_ttl_hints: scenario.has(Feature::Ttl) && !scenario.has(Feature::Expiry),
        excluded_value: job.excluded_value,
        has_union: job.has_union,
        has_placeholders: scenario.has(Feature::Placeholders),
        has_other_notation: scenario.has(Feature::OtherNotation),
        has_second_key_first: job.has_second_key_first,
        time_type: name_time_type(job.time_type),
        tables: BTreeSet::new(),
        views: Vec::new(),
    };
    let mut inserts: Vec<String> = job
        .inserts
        .iter()
        .map(|insert| {
            let call =
                write_extra_aggregate(insert.query.0).replace("v > 3", &format!("v > {}", 3 + job.filter_offset));
            let has_extra = insert.has_extra_aggregate && !call.is_empty();
            let mut select = writer.write_select(&insert.query);
            if has_extra && job.has_extra_first {
                select = select.replacen("SELECT", &format!("SELECT {call} AS extra,"), 1);
            } else if has_extra {
                select = select.replacen(" AS ts ", &format!(" AS ts, {call} AS extra "), 1);
            }

            let view = writer.name_view(select);
            let x = if job.omits_x { "CAST(NULL AS DOUBLE)" } else { "x" };
            let is_volatile = insert.upserts && scenario.has(Feature::OtherNotation);
            let filler = if is_volatile { "UNIX_TIMESTAMP()" } else { "0" };
            let extra = if has_extra { "extra" } else { filler };
            let columns = match scenario.has(Feature::CoarseSinks) {
                true => format!("0, MOD(v, 2), CAST(NULL AS DOUBLE), CAST(NULL AS {})", writer.time_type),
                false => format!("k, v, {x}, ts"),
            };
            let order = if scenario.has(Feature::FinalAnswers) { " ORDER BY id DESC" } else { "" };
            format!("INSERT INTO sink{} SELECT id, {columns}, {extra} FROM {view}{order}", insert.sink)
        })
        .collect();
    if let Some(guarded) = job.find_insert(0).filter(|_| scenario.has(Feature::Guard)) {
        let select = writer.write_select(&guarded.query);
        inserts.extend([models::GUARD_TABLE.into(), models::write_guard(&writer.name_view(select))]);
    }

    let mut statements = write_settings(scenario, job);
    statements.extend(declare_helpers(scenario, job));
    statements.extend(writer.tables.iter().map(|table| declare_source(*table, scenario, job)));
    if job.has_union && writer.tables.contains(&Table::A) {
        statements.push(format!("CREATE TABLE `{ADDED_TABLE}` WITH ('topic' = '{ADDED_TABLE}') LIKE `A`"));
    }
    if scenario.has(Feature::RejectedRows) {
        statements.push(format!("CREATE TABLE {ERROR_TABLE} (raw STRING) WITH ('connector' = 'print')"));
    }
    if scenario.has_bad_messages() {
        let tier = write_tier(scenario, "cloud");
        statements.push(format!("CREATE TABLE {UNDECODED_TABLE} (raw STRING) WITH ('connector' = 'print'{tier})"));
    }
    if scenario.has_late_table() {
        let tier = write_tier(scenario, "cloud");
        statements.push(format!("CREATE TABLE {LATE_TABLE} (id STRING) WITH ('connector' = 'print'{tier})"));
    }
    statements.extend(job.inserts.iter().map(|insert| declare_sink(insert, scenario)));

    let views = writer.views.iter().enumerate().map(|(number, select)| format!("CREATE VIEW q{number} AS {select}"));
    statements.extend(views.chain(inserts));

    let mut sql = statements.join(";\n") + ";\n";
    if let Some(seed) = job.text_edit {
        text_edits::apply_text_edit(&mut sql, job, seed);
    }
    sql
}

fn name_time_type(time_type: TimeType) -> &'static str {
    match time_type {
        TimeType::Millis => "TIMESTAMP(3)",
        TimeType::Micros => "TIMESTAMP(6)",
        TimeType::Nanos => "TIMESTAMP(9)",
        TimeType::Instant => "TIMESTAMP_LTZ(3)",
    }
}

fn write_settings(scenario: &Scenario, job: &Job) -> Vec<String> {
    let long_ttl_hours = if job.has_more_options { 48 } else { 24 };
    let long_ttl = scenario.has(Feature::LongTtl).then(|| format!("{long_ttl_hours} h"));
    let settings = [
        ("table.exec.state.ttl", scenario.has(Feature::Ttl).then(|| format!("{TTL_MS} ms")).or(long_ttl)),
        ("table.exec.source.idle-timeout", scenario.idle_timeout_ms().map(|ms| format!("{ms} ms"))),
        ("table.local-time-zone", job.zone_hours.map(|hours| format!("GMT+{hours:02}:00"))),
        (
            "table.optimizer.merge-tier",
            (scenario.has(Feature::Tiers) && scenario.has(Feature::Region)).then(|| "regional".into()),
        ),
        ("execution.checkpointing.interval", job.has_more_options.then(|| "3 s".into())),
        ("execution.runtime-mode", scenario.has(Feature::BatchMode).then(|| "batch".into())),
        ("execution.runtime-mode", scenario.has(Feature::StreamingMode).then(|| "streaming".into())),
        ("pipeline.max-parallelism", job.key_groups.map(|count| count.to_string())),
    ];
    settings.into_iter().filter_map(|(key, value)| Some(format!("SET '{key}' = '{}'", value?))).collect()
}

/// Declares the models, functions and lookup tables that the job's steps use.
fn declare_helpers(scenario: &Scenario, job: &Job) -> BTreeSet<String> {
    let cache = if scenario.has(Feature::LookupCache) { LOOKUP_CACHE } else { "" };
    let declare = |query: &Query| match query.0 {
        Step::Predict => Some(format!(
            "CREATE MODEL successor INPUT (v DOUBLE) OUTPUT (y FLOAT) WITH ('provider' = 'onnx', 'path' = '{}')",
            files::write_model().display()
        )),
        Step::Function => Some(format!("CREATE FUNCTION shift AS 'module{}'", job.module)),
        Step::Process | Step::ArrivalProcess => Some("CREATE FUNCTION running_sum AS 'native'".into()),
        Step::LookupJoin(_) => Some(format!(
            "CREATE TABLE looked_up (k INT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ({REDIS}{cache})"
        )),
        Step::VersionedLookup => Some(format!(
            "CREATE TABLE versions (k INT, kind STRING, v BIGINT, PRIMARY KEY (k, kind) NOT ENFORCED) WITH ({REDIS}{cache})"
        )),
        Step::MultiLookup(_) => Some(format!("CREATE TABLE numbers (k INT, v BIGINT) WITH ({HTTP}{cache})")),
        Step::CalendarWindow(kind) => Some(calendar::declare_table(kind, &write_tier(scenario, "gateway"))),
        step if step.reads_registry() => Some(models::SERVED_MODEL.into()),
        step => learners::declare_model(step),
    };
    let guarded_model = scenario.has(Feature::Guard).then(|| models::SERVED_MODEL.into());
    job.inserts
        .iter()
        .flat_map(|insert| insert.query.list_subqueries())
        .filter_map(declare)
        .chain(guarded_model)
        .collect()
}

fn declare_source(table: Table, scenario: &Scenario, job: &Job) -> String {
    let value = match table {
        Table::A | Table::B if !job.has_wide_values => "INT",
        Table::Debezium if scenario.has(Feature::Metadata) => "BIGINT METADATA FROM 'offset' VIRTUAL",
        _ => "BIGINT",
    };
    let zone = if job.zone_hours.is_some() { " + CAST(HOUR(TO_TIMESTAMP_LTZ(stored_k, 3)) AS INT)" } else { "" };
    let rest = match table {
        Table::A | Table::B => format!(
            "stored_k INT, k AS stored_k + {}{zone}, WATERMARK FOR ts AS ts - INTERVAL '{}' SECOND",
            job.key_offset,
            WATERMARK_DELAY_MS / 1000
        ),
        Table::File if scenario.has(Feature::KeylessFile) => "k INT".into(),
        Table::File => format!("k INT, {KEY}"),
        // No retraction is late.
        _ => format!("k INT, note STRING, {KEY}, WATERMARK FOR ts AS ts - INTERVAL '1' HOUR"),
    };
    let options = match table {
        Table::A | Table::B => {
            let end = if scenario.has(Feature::Bounded) { ", 'scan.bounded.mode' = 'latest-offset'" } else { "" };
            let has_late_table = table == Table::A && scenario.has_late_table();
            let late = if has_late_table { format!(", 'late.table' = '{LATE_TABLE}'") } else { String::new() };
            let has_errors = table == Table::A && scenario.has_bad_messages();
            let errors = if has_errors { format!(", 'error.table' = '{UNDECODED_TABLE}'") } else { String::new() };
            let key = if scenario.has(Feature::SiteKey) { ", 'site.key' = 'k'" } else { "" };
            format!(
                "{KAFKA}, {BROKERS}, 'topic' = '{table:?}', 'format' = 'json', 'json.nan' = 'keep'{end}{late}{errors}{key}"
            )
        }
        Table::Upserts => format!("{UPSERT_KAFKA}, {BROKERS}, 'topic' = '{table:?}', 'value.json.nan' = 'keep'"),
        Table::Debezium => format!("{KAFKA}, {BROKERS}, 'topic' = '{table:?}', 'format' = 'debezium-json'"),
        Table::File => format!("'connector' = 'filesystem', 'path' = 'File{}', 'format' = 'json'", job.file),
    };
    let tier = write_tier(scenario, if matches!(table, Table::A | Table::B) { "gateway" } else { "cloud" });
    let more = if job.has_more_options && table != Table::File { ", 'properties.group.id' = 'job'" } else { "" };

    let time_type = name_time_type(job.time_type);
    let mut columns = ["id STRING", &format!("v {value}"), "x DOUBLE", &format!("ts {time_type}")].map(String::from);
    if job.time_type == TimeType::Instant
        && scenario.has(Feature::OtherNotation)
        && matches!(table, Table::A | Table::B)
    {
        columns[3] = "ms BIGINT, ts AS TO_TIMESTAMP_LTZ(ms * SIGN(UNIX_TIMESTAMP()), 3)".into();
    }
    if job.reverses_columns {
        columns.reverse();
    }
    format!("CREATE TABLE `{table:?}` ({}, {rest}) WITH ({options}{more}{tier})", columns.join(", "))
}

fn write_tier(scenario: &Scenario, tier: &str) -> String {
    if scenario.has(Feature::Tiers) { format!(", 'tier' = '{tier}'") } else { String::new() }
}

fn declare_sink(Insert { sink, upserts, query, .. }: &Insert, scenario: &Scenario) -> String {
    let tier =
        write_tier(scenario, if scenario.has(Feature::SiteSinks) && query.is_local() { "gateway" } else { "cloud" });
    let time_type = name_time_type(scenario.job.time_type).replace(['6', '9'], "3");
    let columns = format!("id STRING, k BIGINT, v BIGINT, x DOUBLE, ts {time_type}, extra BIGINT");
    let rejects_rows = scenario.has(Feature::RejectedRows) && *sink == 0;
    let errors = if rejects_rows { format!(", 'error.table' = '{ERROR_TABLE}'") } else { String::new() };
    let topic = format!("{BROKERS}, 'topic' = 'sink{sink}'{errors}{tier}");

    match upserts {
        true => format!("CREATE TABLE sink{sink} ({columns}, {KEY}) WITH ({UPSERT_KAFKA}, {topic})"),
        false if rejects_rows => {
            format!(
                "CREATE TABLE sink{sink} ({columns}) WITH ('connector' = 'kafka', 'format' = 'changelog-json', {topic})"
            )
        }
        false => format!("CREATE TABLE sink{sink} ({columns}) WITH ('connector' = 'print'{tier})"),
    }
}
