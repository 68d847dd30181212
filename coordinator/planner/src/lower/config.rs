//! The SET options and the validation of their values. Options for job execution are only validated here; the
//! coordinator and workers read them from the plan as text. The options in [`job_config`] are parsed by the same code
//! in the planner and when the job runs.
//!
//! A job may be divided among tiers, from edge sites up to the cloud (the top tier). Bridges carry rows between them.

pub mod catalog;

use super::graph::materialize::UpsertMaterialize;
use crate::bind::bound::SessionSetting;
use crate::contract::options::PlanOptions;
use crate::text::error::{PlannerError, SqlSpan};
use ef_proto::connector::edit_distance;
use ef_proto::connector::lookup::{CAPACITY_DEFAULT, TIMEOUT_MS_DEFAULT};
use ef_proto::connector::{
    CAMERA, MEMORY_ACCEPTED, SinkConnector, parse_duration_ms, parse_memory_bytes, parse_state_memory,
};
use ef_proto::job_config::{self, ConfigError, JobConfig};
use ef_proto::keys::MAX_PARALLELISM_DEFAULT;
use ef_proto::placement::Tier;
use ef_proto::plan::{OperatorKind, Plan, PlanOperator, SinkGuarantee, WatermarkProgress};
use ef_proto::zone::ZoneRules;
use ef_store::options::{self, CredentialSource};
use std::collections::BTreeMap;

const DURATION: &str = "a duration like '200 ms', '5 s', '10 min', '1 h'";
const COUNT: &str = "an integer greater than 0";
const MODE: &str = "'streaming', 'batch' or 'automatic'";
const REFERENCE: &str = "env:NAME or file:PATH; a secret itself does not belong in SQL";

pub const RUNTIME_MODE: &str = "execution.runtime-mode";

/// Flink's name for `state.backend`. Released SQL may give it any value, so an unknown one only causes a warning.
const BACKEND_TYPE: &str = "state.backend.type";
const UPSERT_MATERIALIZE: &str = "table.exec.sink.upsert-materialize";
/// The option that declares that changelog sources may deliver duplicate events.
const EVENTS_DUPLICATE: &str = "table.exec.source.cdc-events-duplicate";
const PARALLEL_MONITORING: &str = "table.exec.source.parallel-monitoring";

/// Each SET key with its validator and a description of the accepted values, except the keys that `job_config` parses.
const KEYS: &[(&str, fn(&str) -> bool, &str)] = &[
    (RUNTIME_MODE, is_runtime_mode, MODE),
    (ef_proto::plan::IGNORE_UNCLAIMED_STATE, is_boolean_ignoring_case, "true or false"),
    ("parallelism.default", is_positive_integer, COUNT),
    ("pipeline.max-parallelism", is_max_parallelism, "an integer from 1 to 32768"),
    ("pipeline.name", is_not_empty, "a name"),
    ("state.backend", is_state_backend, "'memory' or 'rocksdb'"),
    (BACKEND_TYPE, |_| true, "'hashmap' or 'rocksdb'"),
    (options::ACCESS_KEY, is_secret_reference, REFERENCE),
    (options::ACCOUNT, is_not_empty, "the name of a storage account"),
    (options::ALLOW_HTTP, is_boolean, "true or false"),
    (options::ENDPOINT, is_not_empty, "a URL like https://host:port"),
    (options::REGION, is_not_empty, "the name of a region"),
    (options::REQUEST_TIMEOUT, is_duration, DURATION),
    (options::RETRY_TIMEOUT, is_duration, DURATION),
    (options::SECRET_KEY, is_secret_reference, REFERENCE),
    ("table.exec.async-lookup.buffer-capacity", is_lookup_capacity, "an integer from 1 to 100000"),
    (
        "table.exec.async-lookup.output-mode",
        is_output_mode,
        "'ORDERED', or 'ALLOW_UNORDERED', which is accepted but also keeps the row order",
    ),
    ("table.exec.async-lookup.timeout", is_duration, DURATION),
    ("table.exec.sink.not-null-enforcer", is_not_null_enforcer, "'ERROR' or 'DROP'"),
    (UPSERT_MATERIALIZE, |text| UpsertMaterialize::parse(text).is_some(), "'AUTO', 'NONE' or 'FORCE'"),
    (EVENTS_DUPLICATE, is_boolean_ignoring_case, "true or false"),
    ("table.exec.source.idle-timeout", is_duration, DURATION),
    (PARALLEL_MONITORING, is_boolean_ignoring_case, "true or false"),
    ("table.exec.state.ttl", is_duration, DURATION),
    ("table.local-time-zone", is_time_zone, "a name like 'Europe/Berlin', or 'GMT+01:00'"),
    ("worker.memory", is_memory_size, MEMORY_ACCEPTED),
];

/// Validates a memory size in a SET option. Sizes that are too small pass, because existing cluster jobs may set them
/// without effect; `efctl run` rejects them later.
fn is_memory_size(value: &str) -> bool {
    parse_state_memory(value, 0).is_some() || parse_memory_bytes(value).is_some()
}

/// The parsed SET options and other job settings that affect planning.
#[derive(Debug, PartialEq)]
pub struct PlannerSettings {
    pub name: String,
    /// Whether the plan is for a child site, which runs some of the operators of a job that is divided among tiers.
    pub is_at_site: bool,
    pub parallelism: u32,
    pub max_parallelism: u16,
    pub state_ttl_ms: Option<u64>,
    pub idle_timeout_ms: Option<u64>,
    /// From `'execution.runtime-mode'`: whether watermarks advance row by row or only at the end of the input. None:
    /// each table's default.
    pub progress: Option<WatermarkProgress>,
    /// Changelog events may be duplicated, so only the last row of each PRIMARY KEY counts.
    pub events_duplicate: bool,
    /// Whether monitored files are read with the job's parallelism even if operators wait for their watermark.
    pub monitors_in_parallel: bool,
    pub upsert_materialize: UpsertMaterialize,
    /// The tier for operators whose placement no table determines.
    pub tier: Option<Tier>,
    /// The tier that merges the partial aggregates of lower tiers.
    pub merge_tier: Option<Tier>,
    /// Defaults for lookup tables that do not set these options: keys per request, and request timeout.
    pub lookup_capacity: u32,
    pub lookup_timeout_ms: u64,
}

impl PlannerSettings {
    /// Parses the file's SET options, with the caller's options as defaults.
    pub fn parse(
        config: &BTreeMap<String, SessionSetting>,
        options: &PlanOptions,
    ) -> Result<PlannerSettings, PlannerError> {
        validate_settings(config)?;
        let job_config = parse_job_config(config)?;

        // The parallelism that the caller requests applies only to the job's operators in the top tier, not to those at
        // sites.
        let is_at_site = options.cut.as_ref().is_some_and(|part| !part.is_top_tier());
        let requested_parallelism = if is_at_site { None } else { options.parallelism };
        let file_parallelism: Option<u32> = get_number(config, "parallelism.default");

        let settings = PlannerSettings {
            name: get_trimmed_value(config, "pipeline.name").unwrap_or(&options.name).to_string(),
            is_at_site,
            parallelism: requested_parallelism.or(file_parallelism).unwrap_or(1).max(1),
            max_parallelism: get_number(config, "pipeline.max-parallelism").unwrap_or(MAX_PARALLELISM_DEFAULT),
            state_ttl_ms: get_positive_duration_ms(config, "table.exec.state.ttl"),
            idle_timeout_ms: get_positive_duration_ms(config, "table.exec.source.idle-timeout"),
            progress: get_trimmed_value(config, RUNTIME_MODE).and_then(watermark_progress_for_mode),
            events_duplicate: get_trimmed_value(config, EVENTS_DUPLICATE)
                .is_some_and(|value| value.eq_ignore_ascii_case("true")),
            monitors_in_parallel: get_trimmed_value(config, PARALLEL_MONITORING)
                .is_some_and(|value| value.eq_ignore_ascii_case("true")),
            upsert_materialize: get_trimmed_value(config, UPSERT_MATERIALIZE)
                .and_then(UpsertMaterialize::parse)
                .unwrap_or(UpsertMaterialize::Auto),
            tier: job_config.tier,
            merge_tier: job_config.merge_tier,
            lookup_capacity: get_number(config, "table.exec.async-lookup.buffer-capacity").unwrap_or(CAPACITY_DEFAULT),
            lookup_timeout_ms: get_positive_duration_ms(config, "table.exec.async-lookup.timeout")
                .unwrap_or(TIMEOUT_MS_DEFAULT),
        };

        // Check the file's parallelism even if the caller overrides it, because the file may later run without the
        // override.
        if let Some(parallelism) = file_parallelism {
            check_parallelism_limit(parallelism, settings.max_parallelism, config["parallelism.default"].span)?;
        }
        check_parallelism_limit(settings.parallelism, settings.max_parallelism, SqlSpan::UNKNOWN)?;
        Ok(settings)
    }
}

fn validate_settings(config: &BTreeMap<String, SessionSetting>) -> Result<(), PlannerError> {
    for (key, SessionSetting { value, span }) in config {
        if job_config::KEYS.contains(&key.as_str()) {
            continue;
        }

        // Unknown SET options are ignored, as in Flink; `list_unknown_key_notices` warns about them.
        let Some((_, is_valid, expected)) = KEYS.iter().find(|(known_key, ..)| known_key == key) else { continue };
        if is_valid(value.trim()) {
            continue;
        }

        // If the option expects a reference to a secret (`env:` or `file:`), an invalid value may be the secret
        // itself, so show neither the value nor its line.
        if *expected == REFERENCE {
            return Err(invalid_setting_error(key, "something else", expected, SqlSpan::UNKNOWN));
        }
        return Err(invalid_setting_error(key, &format!("'{value}'"), expected, *span));
    }
    Ok(())
}

fn parse_job_config(config: &BTreeMap<String, SessionSetting>) -> Result<JobConfig, PlannerError> {
    let values = config.iter().map(|(key, setting)| (key.clone(), setting.value.clone())).collect();

    JobConfig::parse(&values).map_err(|ConfigError { key, found, accepted }| {
        let span = config.get(&key).map_or(SqlSpan::UNKNOWN, |setting| setting.span);
        invalid_setting_error(&key, &found, &accepted, span)
    })
}

fn invalid_setting_error(key: &str, found: &str, accepted: &str, span: SqlSpan) -> PlannerError {
    PlannerError::new(format!("SET '{key}': found {found}"), span).hint(format!("accepted: {accepted}"))
}

fn get_trimmed_value<'a>(config: &'a BTreeMap<String, SessionSetting>, key: &str) -> Option<&'a str> {
    config.get(key).map(|setting| setting.value.trim())
}

fn get_number<T: std::str::FromStr>(config: &BTreeMap<String, SessionSetting>, key: &str) -> Option<T> {
    get_trimmed_value(config, key)?.parse().ok()
}

fn get_positive_duration_ms(config: &BTreeMap<String, SessionSetting>, key: &str) -> Option<u64> {
    get_trimmed_value(config, key).and_then(parse_duration_ms).filter(|ms| *ms > 0)
}

fn check_parallelism_limit(parallelism: u32, max: u16, span: SqlSpan) -> Result<(), PlannerError> {
    if parallelism <= u32::from(max) {
        return Ok(());
    }

    let message = format!("parallelism {parallelism} is more than the {max} key groups (the maximum parallelism)");
    let hint = format!("accepted: 1 to {max}, or a larger SET 'pipeline.max-parallelism'");
    Err(PlannerError::new(message, span).hint(hint))
}

/// The SET keys that have an effect.
pub fn known_setting_keys() -> impl Iterator<Item = &'static str> {
    KEYS.iter().map(|(known, ..)| *known).chain(job_config::KEYS.iter().copied())
}

/// A warning for each unknown SET option, suggesting the closest known key. Values are not shown: one may be a secret
/// with a misspelt key.
pub fn list_unknown_key_notices(config: &BTreeMap<String, SessionSetting>) -> Vec<String> {
    let mut notices = Vec::new();
    for (key, setting) in config.iter().filter(|(key, _)| !is_known_key(key)) {
        let suggestion =
            find_similar_key(key).map(|similar| format!("; did you mean '{similar}'?")).unwrap_or_default();
        notices.push(format!("line {}: SET '{key}' is not known and has no effect{suggestion}", setting.span.line));
    }
    notices
}

pub fn warn_of_unknown_backend_type(config: &BTreeMap<String, SessionSetting>) -> Option<String> {
    let SessionSetting { value, span } = config.get(BACKEND_TYPE)?;
    if is_state_backend(value.trim()) {
        return None;
    }
    Some(format!("line {}: SET '{BACKEND_TYPE}' has no effect unless it is 'hashmap' or 'rocksdb'", span.line))
}

fn is_known_key(key: &str) -> bool {
    catalog::list_settings().any(|(known_key, ..)| known_key == key)
}

fn find_similar_key(key: &str) -> Option<&'static str> {
    let lowercase = key.to_lowercase();
    // Allow one typo in six characters, and at least two.
    let max_distance = (key.chars().count() / 6).max(2);

    let closest = known_setting_keys().min_by_key(|known_key| edit_distance(known_key, &lowercase))?;
    (edit_distance(closest, &lowercase) <= max_distance).then_some(closest).or_else(|| find_abbreviated_key(&lowercase))
}

/// The only known key that contains every part of `key` and has the same last part.
fn find_abbreviated_key(key: &str) -> Option<&'static str> {
    let mut candidates = known_setting_keys()
        .filter(|known_key| known_key.rsplit('.').next() == key.rsplit('.').next())
        .filter(|known_key| key.split(['.', '-', '_']).all(|part| known_key.contains(part)));
    let first = candidates.next()?;
    candidates.next().is_none().then_some(first)
}

/// Warnings about how disabling periodic checkpoints affects this plan.
pub fn list_disabled_checkpoint_notices(plan: &Plan) -> Vec<String> {
    let interval_ms = plan.config.get(job_config::INTERVAL).and_then(|value| parse_duration_ms(value));
    if interval_ms != Some(0) {
        return Vec::new();
    }

    let setting = format!("SET '{}' = '0 s'", job_config::INTERVAL);
    if plan.operators.iter().any(|operator| operator.kind.is_bridge()) {
        return vec![format!(
            "{setting} has no effect: rows from sites are delivered only when a checkpoint completes, so \
             checkpoints stay on"
        )];
    }

    let mut notices = Vec::new();
    for operator in &plan.operators {
        if let OperatorKind::Sink(sink) = &operator.kind
            && sink.connector.guarantee() == SinkGuarantee::ExactlyOnce
        {
            notices.push(format!(
                "table `{}`: its rows become visible only when a checkpoint completes, and {setting} takes no \
             checkpoint before the job ends",
                sink.table
            ));
        }
    }
    notices
}

fn is_duration(value: &str) -> bool {
    parse_duration_ms(value).is_some()
}

fn is_positive_integer(value: &str) -> bool {
    value.parse::<u32>().is_ok_and(|n| n > 0)
}

fn is_lookup_capacity(value: &str) -> bool {
    value.parse::<u32>().is_ok_and(|n| (1..=100_000).contains(&n))
}

fn is_output_mode(value: &str) -> bool {
    matches!(value.to_ascii_uppercase().as_str(), "ORDERED" | "ALLOW_UNORDERED")
}

fn is_runtime_mode(value: &str) -> bool {
    value.eq_ignore_ascii_case("automatic") || watermark_progress_for_mode(value).is_some()
}

/// How watermarks advance in this `'execution.runtime-mode'`. None: each table keeps its default.
fn watermark_progress_for_mode(mode: &str) -> Option<WatermarkProgress> {
    match mode.to_ascii_lowercase().as_str() {
        "streaming" => Some(WatermarkProgress::ByRow),
        "batch" => Some(WatermarkProgress::AtEnd),
        _ => None,
    }
}

fn is_max_parallelism(value: &str) -> bool {
    value.parse::<u32>().is_ok_and(|n| (1..=1 << 15).contains(&n))
}

fn is_not_empty(value: &str) -> bool {
    !value.is_empty()
}

fn is_boolean(value: &str) -> bool {
    value.parse::<bool>().is_ok()
}

fn is_boolean_ignoring_case(value: &str) -> bool {
    value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false")
}

fn is_secret_reference(value: &str) -> bool {
    CredentialSource::parse("", value).is_ok()
}

fn is_state_backend(value: &str) -> bool {
    matches!(value.to_ascii_lowercase().as_str(), "memory" | "hashmap" | "rocksdb")
}

fn is_not_null_enforcer(value: &str) -> bool {
    matches!(value.to_ascii_uppercase().as_str(), "ERROR" | "DROP")
}

fn is_time_zone(value: &str) -> bool {
    ZoneRules::parse(value).is_ok()
}

/// Applies default settings to jobs that send rows between tiers. During a network outage a full send buffer blocks the
/// job and its checkpoints, which must not fail the job. At a site, the job also restarts without limit, because no
/// user is there to restart it, and stores its checkpoints locally.
pub fn apply_site_defaults(config: &mut BTreeMap<String, String>, operators: &[PlanOperator], is_at_site: bool) {
    if is_at_site {
        // Some options, such as the checkpoint directory, apply only to the top tier.
        config.retain(|key, _| !job_config::is_for_the_top(key));
        // Retain three checkpoints, unless the job sets a number under the current key or that of Flink 1.x.
        if !config.contains_key(job_config::RETAINED) {
            config.entry(job_config::RETAINED_BEFORE.into()).or_insert_with(|| "3".into());
        }
    }

    let sends_over_bridge = operators.iter().any(|operator| match &operator.kind {
        OperatorKind::Sink(sink) => matches!(sink.connector, SinkConnector::Bridge(_)),
        _ => false,
    });
    if sends_over_bridge || is_at_site {
        // Tolerate any number of failed checkpoints.
        config.entry(job_config::TOLERABLE.into()).or_insert_with(|| i32::MAX.to_string());
    }
}

/// A live camera cannot be replayed, so its job takes a checkpoint every second unless it sets another interval.
pub fn apply_camera_defaults(config: &mut BTreeMap<String, String>, operators: &[PlanOperator]) {
    let reads_camera = operators
        .iter()
        .any(|operator| matches!(&operator.kind, OperatorKind::Source(source) if source.connector.name() == CAMERA));
    if reads_camera {
        config.entry(job_config::INTERVAL.into()).or_insert_with(|| "1 s".into());
    }
}

/// The known SET options as the coordinator and workers read them: trimmed, with one canonical spelling for each value.
pub fn normalize_settings(config: BTreeMap<String, SessionSetting>) -> BTreeMap<String, String> {
    config
        .into_iter()
        .filter(|(key, _)| is_known_key(key))
        .map(|(key, setting)| (key.clone(), normalize_value(&key, setting.value.trim())))
        .collect()
}

fn normalize_value(key: &str, value: &str) -> String {
    let lowercase = value.to_ascii_lowercase();
    match key {
        "state.backend" if lowercase == "hashmap" => "memory".to_string(),
        "state.backend" | BACKEND_TYPE | "tier" | "exchange.compression" | "restart-strategy.type" => lowercase,
        _ => value.to_string(),
    }
}
