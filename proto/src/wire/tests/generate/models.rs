//! Generates random operators that use or learn models, and random sets of model versions.

use super::RandomPlanGenerator;
use crate::model::{ModelAssignment, ModelReference, PinnedVersion, ServedModel};
use crate::plan::*;

impl RandomPlanGenerator {
    pub(super) fn model(&mut self) -> ModelSpec {
        ModelSpec {
            name: self.text(),
            provider: self.text(),
            path: self.text(),
            digest: self.text(),
            inputs: self.schema(),
            outputs: self.schema(),
            bindings: self.list(3, RandomPlanGenerator::text),
            batch_rows: self.bits() as u32,
            null_is_missing: self.flag(),
            steps: [(self.text(), self.text())].into(),
        }
    }

    fn reference(&mut self) -> ModelReference {
        ModelReference { model: self.text(), alias: self.text(), version: self.bits() as u32, optional: self.flag() }
    }

    pub fn assignment(&mut self) -> ModelAssignment {
        let pinned = |g: &mut RandomPlanGenerator| PinnedVersion { number: g.bits() as u32, sha256: g.text() };
        let served = |g: &mut RandomPlanGenerator| ServedModel {
            reference: g.text(),
            champion: g.option(pinned),
            candidate: g.option(pinned),
            share: g.bits() as u32,
            rollout: g.bits() as u32,
        };
        ModelAssignment { generation: self.bits() as u32 | 1, models: self.list(3, served) }
    }

    pub(super) fn model_operator(&mut self) -> OperatorKind {
        let (args, keys) = (self.list(3, RandomPlanGenerator::index), self.list(3, RandomPlanGenerator::index));
        let (reference, texts, ttl_ms) =
            (self.reference(), self.list(3, RandomPlanGenerator::text), self.option(RandomPlanGenerator::number));
        match self.below(6) {
            0 => {
                let (model, slow_ms) = (self.model(), self.number());
                OperatorKind::Score(Score { reference, model, metadata: texts, args, split_keys: keys, slow_ms })
            }
            1 => OperatorKind::Bins(Bins { reference, features: texts, args }),
            2 => OperatorKind::Guard(Guard {
                reference,
                guards: texts,
                changelog: self.flag(),
                late_labels: self.flag(),
            }),
            3 => {
                let (detector, value, delta, threshold) = (self.any(), self.index(), self.float(), self.float());
                OperatorKind::Change(Change { detector, value, keys, ttl_ms, delta, threshold })
            }
            4 => {
                let [history, count, remember, max_neighbours, max_items, half_life] =
                    [(); 6].map(|()| self.bits() as u32);
                let settings = RecommenderSettings { history, count, remember, max_neighbours, max_items, half_life };
                OperatorKind::Recommend(Recommend { keys, item: self.index(), ttl_ms, settings })
            }
            _ => {
                let (model, learner, label) =
                    (self.model(), self.learner(texts), self.option(RandomPlanGenerator::index));
                let publish = self.option(RandomPlanGenerator::publish);
                let (time, reset) = (self.option(RandomPlanGenerator::index), self.option(RandomPlanGenerator::index));
                let federation = self.option(|g| Federation {
                    merges: g.flag(),
                    site: g.text(),
                    min_rows: g.number(),
                    reference: g.reference(),
                });
                OperatorKind::Learn(Learn {
                    model,
                    learner,
                    args,
                    label,
                    keys,
                    ttl_ms,
                    publish,
                    time,
                    reset,
                    site: time.xor(reset),
                    federation,
                })
            }
        }
    }

    fn learner(&mut self, classes: Vec<String>) -> LearnerConfig {
        LearnerConfig {
            algorithm: self.any(),
            scales: self.flag(),
            classes,
            rate: self.float(),
            intercept_rate: self.float(),
            l2: self.float(),
            clip: self.float(),
            positive_weight: self.float(),
            window_rows: self.number(),
            budget: self.float(),
            only_better: self.flag(),
            window_ms: self.option(RandomPlanGenerator::number),
            encodings: self.list(2, |g| InputEncoding {
                categories: g.list(2, RandomPlanGenerator::text),
                length: g.bits() as u32,
            }),
            has_distance: self.flag(),
            learns_outliers: self.flag(),
            skips_gate: self.flag(),
            smoothing_rows: self.option(RandomPlanGenerator::number),
            memory_rows: self.option(RandomPlanGenerator::number),
            quiet_rows: self.option(RandomPlanGenerator::number),
            anomalies: self.option(|g| AnomalySettings {
                threshold: g.float(),
                warm_up_rows: g.number(),
                adapt: g.any(),
            }),
            policy: self.option(|g| PolicySettings {
                actions: g.bits() as u32,
                discount: g.float(),
                explore: g.float(),
                lowest: g.list(2, |g| g.bits() as i64),
                counts: g.list(2, |g| g.bits() as u32),
            }),
        }
    }

    fn publish(&mut self) -> PublishPolicy {
        PublishPolicy {
            interval_ms: self.number(),
            on_loss: self.flag(),
            on_drift: self.flag(),
            min_rows: self.number(),
            action: self.any(),
            rollout: self.list(3, |g| (g.text(), g.text())).into_iter().collect(),
            every_ms: self.option(RandomPlanGenerator::number),
        }
    }
}
