//! Generates the manual's tables of model options from their declarations.

use super::learner_inputs::{CATEGORIES, LENGTH, RANGE};
use super::learner_options::*;
use super::publishing::{ACTION, EVERY, INTERVAL, MIN_ROWS, ON, PATCH_MEMORY_MIN_ROWS, PERIODIC_MIN_ROWS};
use super::{ALIAS, BATCH_ROWS, GUARD_LATENCY, NAME, NULL_INPUTS, OUTPUTS, VERSION};
use crate::tests::generated::check_generated_part;
use ef_proto::connector::OptionSpec;
use ef_proto::model_steps::{GRAPH_OPTIONS, JOB_OPTIONS, LABELS_FILE, SHAPE};
use ef_proto::plan::PatchMemorySettings;

/// Options that have another default under the given condition.
const OTHER_DEFAULTS: &[(&OptionSpec, &str)] = &[
    (&CHART_THRESHOLD, "for `control-chart`"),
    (&CHART_WARM_UP, "for `control-chart`"),
    (&CHART_ADAPT, "for `control-chart`"),
    (&NOVELTY_THRESHOLD, "for `novelty`"),
    (&NOVELTY_WARM_UP, "for `novelty`"),
    (&NOVELTY_MEMORY, "for `novelty`"),
    (&FOREST_THRESHOLD, "for `isolation-forest`"),
    (&FEDERATED_LOGISTIC_L2, "for federated `logistic-regression`"),
    (&PERIODIC_MIN_ROWS, "with `publish.every` or `federated`"),
    (&PATCH_MEMORY_MIN_ROWS, "for `patch-memory`"),
];

/// The guide, the subject and the rows of each table.
fn list_tables() -> Vec<(&'static str, &'static str, Vec<&'static OptionSpec>)> {
    vec![
        ("anomalies", "anomaly detectors", vec![&THRESHOLD, &WARM_UP, &ADAPT, &SMOOTHING, &MEMORY, &QUIET]),
        ("federated", "federated models", vec![&FEDERATED, &FEDERATED_ROWS]),
        ("image-models", "image graphs", GRAPH_OPTIONS.iter().copied().chain([&LABELS_FILE]).collect()),
        ("image-models", "image jobs", JOB_OPTIONS.to_vec()),
        ("image-models", "patch-memory", PatchMemorySettings::OPTIONS.to_vec()),
        ("inference", "model files", vec![&OUTPUTS, &BATCH_ROWS, &SHAPE, &NULL_INPUTS]),
        (
            "learning",
            "learners",
            vec![
                &ALGORITHM,
                &TASK,
                &CLASSES,
                &POSITIVE_WEIGHT,
                &BUDGET,
                &SCALE,
                &LEARNING_RATE,
                &INTERCEPT_RATE,
                &L2,
                &CLIP,
                &CLUSTERS,
                &OUTLIERS,
            ],
        ),
        ("learning", "publishing", vec![&INTERVAL, &ON, &EVERY, &MIN_ROWS, &PUBLISH_IF, &PUBLISH_GATE, &ACTION]),
        ("learning", "inputs", vec![&CATEGORIES, &LENGTH]),
        ("learning", "training windows", vec![&WINDOW_ROWS, &WINDOW_TIME]),
        ("registry", "registry models", vec![&NAME, &ALIAS, &VERSION, &GUARD_LATENCY]),
        ("reinforcement-learning", "q-learning", vec![&ACTIONS, &RANGE, &Q_LEARNING_RATE, &DISCOUNT, &EXPLORE]),
    ]
}

fn format_default(option: &OptionSpec) -> String {
    let mut cell = match option.default {
        None if option.required => "required".to_string(),
        None | Some("") => String::new(),
        Some(default) => format!("`{default}`"),
    };
    for (other, condition) in OTHER_DEFAULTS.iter().filter(|(other, _)| other.name == option.name) {
        cell += &format!("; `{}` {condition}", other.default.expect("it overrides the default"));
    }
    cell
}

fn format_table(options: &[&OptionSpec]) -> String {
    let mut table = String::from("| model option | default | values | meaning |\n|---|---|---|---|\n");
    for option in options {
        let values = option.accepts.replace(OptionSpec::DURATION, "a duration").replace('\'', "`");
        table += &format!("| `{}` | {} | {values} | {} |\n", option.name, format_default(option), option.help);
    }
    table
}

#[test]
fn model_option_tables_are_current() {
    for (guide, subject, options) in list_tables() {
        check_generated_part(&format!("guides/{guide}.md"), &format!("options of {subject}"), &format_table(&options));
    }
}

#[test]
fn every_model_option_is_in_a_table() {
    let listed: Vec<&OptionSpec> = list_tables().into_iter().flat_map(|(_, _, options)| options).collect();
    let sources = [
        include_str!("mod.rs"),
        include_str!("learner_inputs.rs"),
        include_str!("learner_options.rs"),
        include_str!("publishing.rs"),
    ];

    for declaration in sources.concat().split("OptionSpec::new(").skip(1) {
        let name = declaration.split('"').nth(1).expect("the first argument is the name");
        assert!(listed.iter().any(|option| option.name == name), "add '{name}' to `list_tables`");
    }
}
