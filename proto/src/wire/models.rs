//! Protobuf conversions of the operators that learn models or use the model registry, and of a job's model versions.

use super::enumeration::{enumeration, known};
use super::fault::{columns, list, narrow, nested, required};
use super::message::message;
use crate::model::{ModelAssignment, ModelReference, PinnedVersion, ServedModel};
use crate::plan::{
    AnomalySettings, BaselineAdaptation, Bins, Change, ChangeDetectorKind, Federation, Guard, InputEncoding, Learn,
    LearnerConfig, LearningAlgorithm, PolicySettings, PublishAction, PublishPolicy, Recommend, RecommenderSettings,
    Score,
};

mod wire {
    pub use crate::wire::generated::checkpoint::{Assignment, Pinned, Served};
    pub use crate::wire::generated::plan::*;
}

enumeration!(LearningAlgorithm as Algorithm: Linear, Logistic, Softmax, NaiveBayes, KMeans, BoostedTrees, PatchMemory,
    Mahalanobis, IsolationForest, StandardScaler, Auto, QLearning, ControlChart, Novelty);
enumeration!(BaselineAdaptation: Never, Normal, Always);
enumeration!(ChangeDetectorKind as Detector: Adwin, PageHinkley);
enumeration!(PublishAction: Promote, Rollout, Register);

message!(ModelReference as Reference { model, alias, version, optional });
message!(Score { reference: required, model: required, metadata, args: columns, split_keys: columns, slow_ms });
message!(Bins { reference: required, features, args: columns });
message!(Guard { reference: required, guards, changelog, late_labels });
message!(Learn {
    model: required,
    learner: required,
    args: columns,
    label: optional(narrow),
    keys: columns,
    ttl_ms,
    publish: optional(nested),
    time: optional(narrow),
    reset: optional(narrow),
    site: optional(narrow),
    federation: optional(nested),
});
message!(Federation { merges, site, min_rows, reference: required });
message!(LearnerConfig as Learner {
    algorithm: known,
    scales,
    classes,
    rate,
    intercept_rate,
    l2,
    clip,
    positive_weight,
    window_rows,
    budget,
    only_better,
    window_ms,
    encodings: list,
    has_distance,
    anomalies: optional(nested),
    policy: optional(nested),
    learns_outliers,
    skips_gate,
    smoothing_rows,
    memory_rows,
    quiet_rows,
});
message!(InputEncoding { categories, length });
message!(AnomalySettings { threshold, warm_up_rows, adapt: known });
message!(PolicySettings { actions, discount, explore, lowest, counts });
message!(Recommend { keys: columns, item: narrow, ttl_ms, settings: required });
message!(RecommenderSettings { history, count, remember, max_neighbours, max_items, half_life });
message!(PublishPolicy as Publish { interval_ms, on_loss, on_drift, min_rows, action: known, rollout, every_ms });
message!(Change { detector: known, value: narrow, keys: columns, ttl_ms, delta, threshold });

message!(ModelAssignment as Assignment { generation, models: list });
message!(ServedModel as Served { reference, champion: optional(nested), candidate: optional(nested), share, rollout });
message!(PinnedVersion as Pinned { number, sha256 });
