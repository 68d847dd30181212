//! The SET options and the validation of their values. Options for job execution are only validated here; the
//! coordinator and workers read them from the plan as text. The options in [`job_config`] are parsed by the same code
//! in the planner and when the job runs.

use super::graph::materialize::UpsertMaterialize;
use crate::bind::bound::SessionSetting;
use crate::contract::options::PlanOptions;
use crate::text::error::{PlannerError, SqlSpan, edit_distance};
use ef_proto::connector::lookup::{CAPACITY_DEFAULT, TIMEOUT_MS_DEFAULT};
use ef_proto::connector::{MEMORY_ACCEPTED, SinkConnector, parse_duration_ms, parse_memory_bytes, parse_state_memory};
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

const UPSERT_MATERIALIZE: &str = "table.exec.sink.upsert-materialize";
/// The option that declares that changelog sources may deliver duplicate events.
const EVENTS_DUPLICATE: &str = "table.exec.source.cdc-events-duplicate";

/// Each SET key with its validator and a description of the accepted values, except the keys that `job_config` parses.
const KEYS: &[(&str, fn(&str) -> bool, &str)] = &[
    (RUNTIME_MODE, is_mode, MODE),
    (ef_proto::plan::IGNORE_UNCLAIMED_STATE, is_flag, "true or false"),
    ("parallelism.default", is_count, COUNT),
    ("pipeline.max-parallelism", is_max_parallelism, "an integer from 1 to 32768"),
    ("pipeline.name", is_text, "a name"),
    ("state.backend", is_backend, "'memory' or 'rocksdb'"),
    (options::ACCESS_KEY, is_reference, REFERENCE),
    (options::ACCOUNT, is_text, "the name of a storage account"),
    (options::ALLOW_HTTP, is_boolean, "true or false"),
    (options::ENDPOINT, is_text, "a URL like https://host:port"),
    (options::REGION, is_text, "the name of a region"),
    (options::REQUEST_TIMEOUT, is_duration, DURATION),
    (options::RETRY_TIMEOUT, is_duration, DURATION),
    (options::SECRET_KEY, is_reference, REFERENCE),
    ("table.exec.async-lookup.buffer-capacity", is_capacity, "an integer from 1 to 100000"),
    (
        "table.exec.async-lookup.output-mode",
        is_output_mode,
        "'ORDERED', or 'ALLOW_UNORDERED', which is accepted but also keeps the row order",
    ),
    ("table.exec.async-lookup.timeout", is_duration, DURATION),
    ("table.exec.sink.not-null-enforcer", is_enforcer, "'ERROR' or 'DROP'"),
    (UPSERT_MATERIALIZE, |text| UpsertMaterialize::parse(text).is_some(), "'AUTO', 'NONE' or 'FORCE'"),
    (EVENTS_DUPLICATE, is_flag, "true or false"),
    ("table.exec.source.idle-timeout", is_duration, DURATION),
    ("table.exec.state.ttl", is_duration, DURATION),
    ("table.local-time-zone", is_zone, "a name like 'Europe/Berlin', or 'GMT+01:00'"),
    ("worker.memory", is_memory, MEMORY_ACCEPTED),
];

/// Validates a memory size in a SET option. Sizes that are too small pass, because existing cluster jobs may set them
/// without effect; `efctl run` rejects them later.
fn is_memory(text: &str) -> bool {
    parse_state_memory(text, 0).is_some() || parse_memory_bytes(text).is_some()
}

/// The parsed SET options and other job settings that affect planning.
#[derive(Debug, PartialEq)]
pub struct PlannerSettings {
    pub name: String,
    /// Whether the plan is for a child site, which runs some of the operators of a job that is divided among tiers.
    pub at_site: bool,
    pub parallelism: u32,
    pub max_parallelism: u16,
    pub state_ttl_ms: Option<u64>,
    pub idle_timeout_ms: Option<u64>,
    /// From `'execution.runtime-mode'`: whether watermarks advance row by row or only at the end of the input. None:
    /// each table's default.
    pub progress: Option<WatermarkProgress>,
    /// Changelog events may be duplicated, so only the last row of each PRIMARY KEY counts.
    pub events_duplicate: bool,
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
        for (key, SessionSetting { value, span }) in config {
            if job_config::KEYS.contains(&key.as_str()) {
                continue;
            }

            // Unknown SET options are ignored, as in Flink; `notices` warns about them.
            let Some((_, accepts, expected)) = KEYS.iter().find(|(known, ..)| known == key) else { continue };
            if !accepts(value.trim()) {
                // If the option expects a reference to a secret (`env:` or `file:`), an invalid value may be the secret
                // itself, so show neither the value nor its line.
                let (found, span) = match *expected {
                    REFERENCE => ("something else".into(), SqlSpan::UNKNOWN),
                    _ => (format!("'{value}'"), *span),
                };
                let message = format!("SET '{key}': found {found}");
                return Err(PlannerError::new(message, span).hint(format!("accepted: {expected}")));
            }
        }

        let texts = config.iter().map(|(key, setting)| (key.clone(), setting.value.clone())).collect();
        let job = JobConfig::parse(&texts).map_err(|ConfigError { key, found, accepted }| {
            let span = config.get(&key).map_or(SqlSpan::UNKNOWN, |setting| setting.span);
            PlannerError::new(format!("SET '{key}': found {found}"), span).hint(format!("accepted: {accepted}"))
        })?;
        let get = |key: &str| config.get(key).map(|setting| setting.value.trim());
        let duration = |key: &str| get(key).and_then(parse_duration_ms).filter(|ms| *ms > 0);
        let set: Option<u32> = get("parallelism.default").and_then(|n| n.parse().ok());
        let at_site = options.cut.as_ref().is_some_and(|cut| !cut.is_top());

        // The parallelism that the caller requests applies only to the job's operators in the top tier, not to those at sites.
        let asked = options.parallelism.filter(|_| !at_site);
        let settings = PlannerSettings {
            name: get("pipeline.name").unwrap_or(&options.name).to_string(),
            at_site,
            parallelism: asked.or(set).unwrap_or(1).max(1),
            max_parallelism: get("pipeline.max-parallelism")
                .and_then(|n| n.parse().ok())
                .unwrap_or(MAX_PARALLELISM_DEFAULT),
            state_ttl_ms: duration("table.exec.state.ttl"),
            idle_timeout_ms: duration("table.exec.source.idle-timeout"),
            progress: get(RUNTIME_MODE).and_then(mode).flatten(),
            events_duplicate: get(EVENTS_DUPLICATE).is_some_and(|text| text.eq_ignore_ascii_case("true")),
            upsert_materialize: get(UPSERT_MATERIALIZE)
                .and_then(UpsertMaterialize::parse)
                .unwrap_or(UpsertMaterialize::Auto),
            tier: job.tier,
            merge_tier: job.merge_tier,
            lookup_capacity: get("table.exec.async-lookup.buffer-capacity")
                .and_then(|n| n.parse().ok())
                .unwrap_or(CAPACITY_DEFAULT),
            lookup_timeout_ms: duration("table.exec.async-lookup.timeout").unwrap_or(TIMEOUT_MS_DEFAULT),
        };

        // Check the file's parallelism even if the caller overrides it, because the file may later run without the override.
        let max = settings.max_parallelism;
        let place = config.get("parallelism.default").map_or(SqlSpan::UNKNOWN, |setting| setting.span);
        for (found, span) in set.map(|set| (set, place)).into_iter().chain([(settings.parallelism, SqlSpan::UNKNOWN)]) {
            if found > u32::from(max) {
                let message =
                    format!("parallelism {found} is more than the {max} key groups (the maximum parallelism)");
                let hint = format!("accepted: 1 to {max}, or a larger SET 'pipeline.max-parallelism'");
                return Err(PlannerError::new(message, span).hint(hint));
            }
        }
        Ok(settings)
    }
}

/// The SET keys that have an effect.
pub fn known() -> impl Iterator<Item = &'static str> {
    KEYS.iter().map(|(known, ..)| *known).chain(job_config::KEYS.iter().copied())
}

/// A warning for each unknown SET option, suggesting the closest known key. Values are not shown: one may be a secret
/// with a misspelt key.
pub fn notices(config: &BTreeMap<String, SessionSetting>) -> Vec<String> {
    let unknown = config.iter().filter(|(key, _)| !known().any(|known| known == key.as_str()));
    let notice = |(key, setting): (&String, &SessionSetting)| {
        let lower = key.to_lowercase();
        let distance = |known: &&str| edit_distance(known, &lower);
        let near = known().min_by_key(distance).filter(|near| distance(near) <= (key.chars().count() / 6).max(2));
        let meant = near.map(|near| format!("; did you mean '{near}'?")).unwrap_or_default();
        format!("line {}: SET '{key}' is not known and has no effect{meant}", setting.span.line)
    };
    unknown.map(notice).collect()
}

/// Warnings about how disabling periodic checkpoints affects this plan.
pub fn without_checkpoints(plan: &Plan) -> Vec<String> {
    let interval_ms = plan.config.get(job_config::INTERVAL).and_then(|text| parse_duration_ms(text));
    if interval_ms != Some(0) {
        return Vec::new();
    }

    let off = format!("SET '{}' = '0 s'", job_config::INTERVAL);
    if plan.operators.iter().any(|op| op.kind.is_bridge()) {
        return vec![format!(
            "{off} has no effect: rows from sites are delivered only when a checkpoint completes, so \
             checkpoints stay on"
        )];
    }

    let waits = |op: &PlanOperator| match &op.kind {
        OperatorKind::Sink(sink) if sink.connector.guarantee() == SinkGuarantee::ExactlyOnce => Some(format!(
            "table `{}`: its rows become visible only when a checkpoint completes, and {off} takes no \
             checkpoint before the job ends",
            sink.table
        )),
        _ => None,
    };
    plan.operators.iter().filter_map(waits).collect()
}

fn is_duration(text: &str) -> bool {
    parse_duration_ms(text).is_some()
}

fn is_count(text: &str) -> bool {
    text.parse::<u32>().is_ok_and(|n| n > 0)
}

fn is_capacity(text: &str) -> bool {
    text.parse::<u32>().is_ok_and(|n| (1..=100_000).contains(&n))
}

fn is_output_mode(text: &str) -> bool {
    matches!(text.to_ascii_uppercase().as_str(), "ORDERED" | "ALLOW_UNORDERED")
}

fn is_mode(text: &str) -> bool {
    mode(text).is_some()
}

/// How watermarks advance in this `'execution.runtime-mode'`. `Some(None)`: each table's default. None: the mode is unknown.
fn mode(text: &str) -> Option<Option<WatermarkProgress>> {
    match text.to_ascii_lowercase().as_str() {
        "streaming" => Some(Some(WatermarkProgress::ByRow)),
        "batch" => Some(Some(WatermarkProgress::AtEnd)),
        "automatic" => Some(None),
        _ => None,
    }
}

fn is_max_parallelism(text: &str) -> bool {
    text.parse::<u32>().is_ok_and(|n| (1..=1 << 15).contains(&n))
}

fn is_text(text: &str) -> bool {
    !text.is_empty()
}

fn is_boolean(text: &str) -> bool {
    text.parse::<bool>().is_ok()
}

fn is_flag(text: &str) -> bool {
    text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false")
}

fn is_reference(text: &str) -> bool {
    CredentialSource::parse("", text).is_ok()
}

fn is_backend(text: &str) -> bool {
    matches!(text.to_ascii_lowercase().as_str(), "memory" | "hashmap" | "rocksdb")
}

fn is_enforcer(text: &str) -> bool {
    matches!(text.to_ascii_uppercase().as_str(), "ERROR" | "DROP")
}

fn is_zone(text: &str) -> bool {
    ZoneRules::parse(text).is_ok()
}

/// Applies default settings to jobs that send rows between tiers. During a network outage a full send buffer blocks the
/// job and its checkpoints, which must not fail the job. At a site, the job also restarts without limit, because no
/// user is there to restart it, and stores its checkpoints locally.
pub fn for_sites(config: &mut BTreeMap<String, String>, operators: &[PlanOperator], at_site: bool) {
    if at_site {
        config.retain(|key, _| !job_config::is_for_the_top(key));
        if !config.contains_key(job_config::RETAINED) {
            config.entry(job_config::RETAINED_BEFORE.into()).or_insert_with(|| "3".into());
        }
    }

    let bridges = operators.iter().any(|operator| match &operator.kind {
        OperatorKind::Sink(sink) => matches!(sink.connector, SinkConnector::Bridge(_)),
        _ => false,
    });
    if bridges || at_site {
        config.entry(job_config::TOLERABLE.into()).or_insert_with(|| i32::MAX.to_string());
    }
}

/// A live camera cannot be replayed, so its job takes a checkpoint every second unless it sets another interval.
pub fn for_cameras(config: &mut BTreeMap<String, String>, operators: &[PlanOperator]) {
    let is_camera = |op: &PlanOperator| matches!(&op.kind, OperatorKind::Source(it) if it.connector.name() == ef_proto::connector::CAMERA);
    if operators.iter().any(is_camera) {
        config.entry(job_config::INTERVAL.into()).or_insert_with(|| "1 s".into());
    }
}

/// The known SET options as the coordinator and workers read them: trimmed, with one canonical spelling for each value.
pub fn normalised(config: BTreeMap<String, SessionSetting>) -> BTreeMap<String, String> {
    let value = |key: &str, value: String| match (key, value.trim().to_ascii_lowercase().as_str()) {
        ("state.backend", "hashmap") => "memory".to_string(),
        ("state.backend" | "tier" | "exchange.compression" | "restart-strategy.type", value) => value.to_string(),
        _ => value.trim().to_string(),
    };
    let config = config.into_iter().filter(|(key, _)| known().any(|known| known == key));
    config.map(|(key, setting)| (key.clone(), value(&key, setting.value))).collect()
}
