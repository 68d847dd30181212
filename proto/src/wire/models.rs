//! Protobuf conversions of the operators that learn models or use the model registry, and of a job's model versions.

use super::enumeration::{enumeration, known};
use super::fault::{columns, list, narrow, nested, required};
use super::message::message;
use crate::model::{ModelAssignment, ModelReference, PinnedVersion, ServedModel};
use crate::plan::{
    Bins, Change, ChangeDetectorKind, Guard, Learn, LearnerConfig, LearningAlgorithm, PublishAction, PublishPolicy,
    Score,
};

mod wire {
    pub use crate::wire::generated::checkpoint::{Assignment, Pinned, Served};
    pub use crate::wire::generated::plan::*;
}

enumeration!(LearningAlgorithm as Algorithm: Linear, Logistic, Softmax, NaiveBayes, KMeans, BoostedTrees, PatchMemory);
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
});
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
});
message!(PublishPolicy as Publish { interval_ms, on_loss, on_drift, min_rows, action: known, rollout });
message!(Change { detector: known, value: narrow, keys: columns, ttl_ms, delta, threshold });

message!(ModelAssignment as Assignment { generation, models: list });
message!(ServedModel as Served { reference, champion: optional(nested), candidate: optional(nested), share, rollout });
message!(PinnedVersion as Pinned { number, sha256 });
