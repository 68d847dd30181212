//! Draws the features of a scenario.

use crate::scenario::Feature::{self, *};
use rand::RngExt;
use rand::rngs::SmallRng;
use std::collections::BTreeSet;

/// Each feature, and the share of seeds that have it. Features that restrict queries or checks are rarer.
const FEATURES: &[(Feature, f64)] = &[
    (Changelogs, 0.5),
    (KeyOnlyChanges, 0.4),
    (Metadata, 0.3),
    (Nulls, 0.5),
    (BadReadings, 0.3),
    (Bursts, 0.1),
    (Disorder, 0.5),
    (LateRows, 0.18),
    (Pauses, 0.6),
    (IdleTimeout, 0.35),
    (Ttl, 0.12),
    (Parallelism, 0.7),
    (StarvedChannels, 0.5),
    (Spilling, 0.4),
    (Checkpoints, 0.5),
    (Kills, 0.4),
    (Restarts, 0.45),
    (Edits, 0.4),
    (UpsertSinks, 0.5),
    (Ties, 0.15),
    (ClockSteps, 0.2),
    (StoredWatermarks, 0.3),
    (Tiers, 0.12),
    (Region, 0.4),
    (SiteSinks, 0.3),
    (LongTtl, 0.15),
    (ShortPauses, 0.3),
    (FutureRows, 0.1),
    (FewKeys, 0.4),
    (Backlog, 0.15),
    (OneStep, 0.3),
    (Bounded, 0.12),
    (BatchMode, 0.25),
    (StreamingMode, 0.45),
    (FewSteps, 0.5),
    (Dimensions, 0.08),
    (CoarseSinks, 0.2),
    (Placeholders, 0.5),
    (OtherNotation, 0.4),
    (LookupCache, 0.5),
    (LateTable, 0.4),
    (SlowFile, 0.4),
    (KeylessFile, 0.3),
    (MonitoredFile, 0.15),
    (RejectedRows, 0.08),
    (Drain, 0.2),
    (Lockstep, 0.3),
    (NullTimes, 0.06),
    (SlowClock, 0.06),
    (RepeatedChanges, 0.3),
    (Guard, 0.05),
    (InputEdits, 0.2),
    (Expiry, 0.4),
    (Aggregations, 0.14),
    (TimedSteps, 0.1),
    (Skew, 0.4),
    (Prescan, 0.5),
    (WatermarkTies, 0.12),
    (RemoteConnectors, 0.3),
    (BadMessages, 0.1),
    (Variety, 0.06),
    (TextEdit, 0.1),
    (Upgrades, 0.2),
    (History, 0.2),
    (SiteKey, 0.35),
];

/// Where the first feature is on, the second is more likely, because they share code.
const AFFINITIES: &[(Feature, Feature)] = &[
    (StreamingMode, LateRows),
    (Prescan, LateRows),
    (LateRows, Restarts),
    (TimedSteps, IdleTimeout),
    (WatermarkTies, Ties),
    (WatermarkTies, TimedSteps),
    (WatermarkTies, Checkpoints),
    (Bursts, OneStep),
    (Expiry, OneStep),
    (InputEdits, Aggregations),
    (Aggregations, Edits),
    (Dimensions, Edits),
    (Variety, Edits),
    (History, OneStep),
    (CoarseSinks, UpsertSinks),
    (CoarseSinks, Changelogs),
];

/// Where the first feature is on, the others are off. The header of `generate.rs` has the reasons.
const EXCLUSIONS: &[(Feature, &[Feature])] = &[
    (Variety, &[OneStep, Aggregations, TextEdit]),
    (Bounded, &[Changelogs, Tiers, Edits, IdleTimeout, Ttl, ClockSteps, LateTable, MonitoredFile]),
    (BatchMode, &[StreamingMode]),
    (SlowClock, &[Tiers, Edits, IdleTimeout, LateRows, FutureRows, NullTimes, Changelogs, Bounded, Dimensions]),
    (Backlog, &[Ttl, SiteSinks, Edits]),
    (Expiry, &[Pauses, ShortPauses, Edits]),
    (Edits, &[CoarseSinks, LateTable, BadMessages]),
    (InputEdits, &[LateRows, IdleTimeout, FutureRows, Ttl]),
    (Ttl, &[ClockSteps, LongTtl, SlowFile, RejectedRows]),
    (IdleTimeout, &[ClockSteps, NullTimes, Skew]),
    (Tiers, &[Drain, RejectedRows, SlowFile]),
    (Metadata, &[RepeatedChanges]),
    (History, &[Lockstep, IdleTimeout, Tiers, Pauses, Ttl, Checkpoints, Kills, Restarts, Edits, ClockSteps, SlowFile]),
];

/// The first feature needs the second.
const REQUIREMENTS: &[(Feature, Feature)] = &[
    (Placeholders, KeyOnlyChanges),
    (BatchMode, Bounded),
    (Prescan, Bounded),
    (Prescan, StoredWatermarks),
    (StreamingMode, Bounded),
    (Backlog, IdleTimeout),
    (Region, Tiers),
    (SiteSinks, Tiers),
    (SiteKey, Tiers),
    (ShortPauses, IdleTimeout),
    (InputEdits, Edits),
    (Expiry, Ttl),
    (SlowClock, OneStep),
    (History, WatermarkTies),
];

pub fn draw_features(random: &mut SmallRng) -> BTreeSet<Feature> {
    let mut features: BTreeSet<Feature> =
        FEATURES.iter().filter(|(_, share)| random.random_bool(*share)).map(|(feature, _)| *feature).collect();
    remove_unsupported(&mut features);
    for (feature, related) in AFFINITIES {
        if features.contains(feature) && random.random_bool(0.6) {
            features.insert(*related);
        }
    }
    for (feature, excluded) in EXCLUSIONS {
        if features.contains(feature) {
            features.retain(|other| !excluded.contains(other));
            remove_unsupported(&mut features);
        }
    }
    features
}

fn remove_unsupported(features: &mut BTreeSet<Feature>) {
    for (feature, required) in REQUIREMENTS {
        if !features.contains(required) {
            features.remove(feature);
        }
    }
}
