//! Finds the cargo features that the runtime executable of a standalone binary must have to run a plan.

use ef_proto::connector::TableFormat;
use ef_proto::features::Feature;
use ef_proto::function::Builtin;
use ef_proto::placement::Tier;
use ef_proto::plan::{Learn, LearningAlgorithm, ModelSpec, OperatorKind, Plan, PlanOperator, Score};
use ef_proto::zone::ZoneRules;
use ef_worker::connector::{describe_table, find_connector};
use ef_worker::expr::feature_of;
use ef_worker::model::needs_tract;
use serde_json::Value;
use std::collections::BTreeMap;

/// The cargo features that an executable needs to run a job, each mapped to something in the job that needs it.
pub type RequiredFeatures = BTreeMap<String, String>;

/// The operators that the standalone binary may have to run: all of them, or those that can be placed in `tier`.
pub fn operators(plan: &Plan, tier: Option<Tier>) -> Result<Vec<&PlanOperator>, String> {
    let Some(tier) = tier else { return Ok(plan.operators.iter().collect()) };
    if !plan.operators.iter().any(|op| op.constraint.tier == Some(tier)) {
        return Err(format!("--tier {tier}: no table of the job has 'tier' = '{tier}'"));
    }
    let is_table = |op: &PlanOperator| {
        matches!(op.kind, OperatorKind::Source(_) | OperatorKind::Sink(_) | OperatorKind::LookupJoin(_))
    };
    // A broadcast join may run below the tier of its table, on a copy.
    let may_run = |op: &&PlanOperator| {
        op.kind.shared_input().is_some() || op.constraint.tier.map_or(!is_table(op), |own| own == tier)
    };
    Ok(plan.operators.iter().filter(may_run).collect())
}

pub fn models<'a>(operators: &[&'a PlanOperator]) -> Vec<&'a ModelSpec> {
    operators
        .iter()
        .filter_map(|op| if let OperatorKind::Predict(it) = &op.kind { Some(&it.model) } else { None })
        .collect()
}

/// The cargo features needed to run `operators`. `models` maps digests to model files.
pub fn of(plan: &Plan, operators: &[&PlanOperator], models: &BTreeMap<String, Vec<u8>>) -> RequiredFeatures {
    let mut needs = RequiredFeatures::new();
    let mut need = |feature: &str, reason: &str| {
        needs.entry(feature.into()).or_insert_with(|| reason.into());
    };
    if plan.config.get("state.backend").is_some_and(|backend| backend == "rocksdb") {
        need("rocksdb", "'state.backend'");
    }
    if !plan.modules.is_empty() {
        need("wasm", "CREATE FUNCTION");
    }

    for operator in operators {
        let mut features = of_kind(&operator.kind, models);
        of_expressions(&serde_json::to_value(&operator.kind).unwrap_or_default(), &mut features);
        features.into_iter().for_each(|feature| need(feature, &operator.name));
    }
    needs
}

fn of_kind(kind: &OperatorKind, models: &BTreeMap<String, Vec<u8>>) -> Vec<&'static str> {
    let of_table = describe_table(kind).map_or(&[][..], |table| table.features).iter().copied();

    match kind {
        OperatorKind::Track(_) | OperatorKind::Crossings(_) => vec!["vision"],
        OperatorKind::Predict(predict) if needs_vision(&predict.model) => vec!["vision"],
        OperatorKind::Score(Score { model, .. }) | OperatorKind::Learn(Learn { model, .. }) if needs_vision(model) => {
            vec![Feature::Learning.name(), "vision"]
        }
        OperatorKind::Source(source) => {
            of_table.chain(of_format(&source.format)).chain(kind.reads_images().then_some("vision")).collect()
        }
        OperatorKind::Sink(sink) => of_table.chain(of_format(&sink.format)).collect(),
        OperatorKind::LookupJoin(join) => {
            let of_connector =
                find_connector(join.connector.name()).map_or(&[][..], |connector| connector.info().features);
            of_connector.iter().copied().chain(of_format(&join.format)).chain([Feature::Joins.name()]).collect()
        }
        OperatorKind::Predict(predict) => {
            let is_network = models.get(&predict.model.digest).is_some_and(|file| needs_tract(file));
            [Feature::Trees.name()].into_iter().chain(is_network.then_some("onnx")).collect()
        }
        OperatorKind::Learn(learn)
            if matches!(learn.learner.algorithm, LearningAlgorithm::BoostedTrees | LearningAlgorithm::Auto) =>
        {
            vec!["boosting"]
        }
        OperatorKind::Score(_)
        | OperatorKind::Bins(_)
        | OperatorKind::Guard(_)
        | OperatorKind::Learn(_)
        | OperatorKind::Recommend(_)
        | OperatorKind::Change(_) => {
            vec![Feature::Learning.name()]
        }
        OperatorKind::Join(_) | OperatorKind::WindowJoin(_) | OperatorKind::TemporalJoin(_) => {
            vec![Feature::Joins.name()]
        }
        OperatorKind::TopN(top) if top.normalizes || top.materializes => vec![],
        OperatorKind::Over(_) | OperatorKind::TopN(_) | OperatorKind::Sort(_) => vec![Feature::Ranks.name()],
        OperatorKind::Figures(_) | OperatorKind::Resample(_) => vec![Feature::Readings.name()],
        OperatorKind::Match(_) => vec![Feature::Patterns.name()],
        _ => Vec::new(),
    }
}

/// Whether a model needs ONNX Runtime or LiteRT. A standalone binary runs images with them unless it is asked for tract.
fn needs_vision(model: &ModelSpec) -> bool {
    model.takes_image() || !model.has_built_in_steps() || model.path.ends_with(".tflite")
}

fn of_format(format: &Option<TableFormat>) -> Option<&'static str> {
    match format.as_ref()? {
        TableFormat::Avro(_) => Some(Feature::Avro.name()),
        TableFormat::AvroConfluent(_) | TableFormat::DebeziumAvro(_) => Some("schema-registry"),
        TableFormat::Protobuf(_) => Some(Feature::Protobuf.name()),
        TableFormat::Telemetry(_) => Some(Feature::Telemetry.name()),
        _ => None,
    }
}

/// Whether a call may find the name of a time zone in its rows. `args` is the JSON of its arguments.
fn reads_zone_names(function: &str, args: &Value) -> bool {
    let literal = |at: usize| args[at]["kind"]["Literal"]["String"].as_str();
    let is_column = |at: usize| args[at]["ty"] == "String" && literal(at).is_none();
    let has_region = || is_column(1) || literal(1).is_some_and(|pattern| pattern.contains("VV"));
    match Builtin::by_name(function) {
        Some(Builtin::ConvertTz) => true,
        Some(Builtin::ToTimestampLtz) => has_region() || is_column(2),
        Some(Builtin::UnixTimestamp | Builtin::ToDate) => literal(1).is_some_and(|pattern| pattern.contains("VV")),
        _ => false,
    }
}

/// Collects the cargo features needed by function calls and time zone names anywhere in an operator's JSON. A false
/// match (a string that only looks like a time zone) is harmless: it just selects a larger runtime executable.
fn of_expressions(value: &Value, features: &mut Vec<&'static str>) {
    if let Some(function) = value["Call"]["function"].as_str() {
        features.extend(feature_of(function));
        features.extend(reads_zone_names(function, &value["Call"]["args"]).then_some(Feature::Zones.name()));
    }
    if matches!(value["function"].as_str(), Some("MaxBy" | "MinBy" | "Corr" | "RegrSlope")) {
        features.push(Feature::Readings.name());
    }

    match value {
        Value::String(text) if matches!(ZoneRules::parse(text), Ok(ZoneRules::Named(_))) => {
            features.push(Feature::Zones.name())
        }
        Value::Array(items) => items.iter().for_each(|item| of_expressions(item, features)),
        Value::Object(fields) => fields.values().for_each(|field| of_expressions(field, features)),
        _ => {}
    }
}
