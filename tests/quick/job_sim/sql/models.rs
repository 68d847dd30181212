//! Writes the SQL that uses the registry's model, and that follows detected objects.

use crate::query::Step;

pub const SERVED_MODEL: &str = "CREATE MODEL served INPUT (v DOUBLE) \
     OUTPUT (y FLOAT, version BIGINT METADATA, variant STRING METADATA) WITH ('provider' = 'registry')";
pub const GUARD_TABLE: &str = "CREATE TABLE guards (version BIGINT, judged BIGINT, wrong BIGINT) WITH ('connector' = 'model-guard', 'model' = 'served')";

/// The columns that a view adds for the steps that follow objects: a position, and a box on the left or the right.
pub const POSITIONS: &str = "5e-1 AS across, MOD(v, 8) / 1e1 AS down, \
     CAST(ARRAY[ROW('box', 9e-1, MOD(COALESCE(v, 0), 2) / 2e0, 1e-1, MOD(COALESCE(v, 0), 2) / 2e0 + 2e-1, 3e-1)] \
     AS ARRAY<ROW<label STRING, score FLOAT, x1 FLOAT, y1 FLOAT, x2 FLOAT, y2 FLOAT>>) AS objects";

pub fn write_guard(view: &str) -> String {
    format!("INSERT INTO guards SELECT MOD(v, 3), 1, IF(k = 1, 1, 0) FROM {view}")
}

pub fn write_select(step: Step, input: &str, no_time: &str) -> String {
    let predictions = format!("ML_PREDICT(TABLE {input}, MODEL served, DESCRIPTOR(v), MAP['split-key', 'id'])");
    match step {
        Step::Score => format!("SELECT id, k, CAST(y AS BIGINT) - version AS v, x, ts FROM {predictions}"),
        Step::VersionedScore => format!(
            "SELECT id, k, CAST(y AS BIGINT) AS v, IF(variant = 'candidate', 1e0, 0e0) AS x, ts FROM {predictions}"
        ),
        Step::Drift => format!(
            "SELECT feature || CAST(version AS STRING) || '@' || DATE_FORMAT(window_start, 'mmssSSS') AS id, 0 AS k, \
             version AS v, COALESCE(psi, 0e0) + missing AS x, {no_time} AS ts \
             FROM ML_DRIFT(TABLE {input}, MODEL served, DESCRIPTOR(v), INTERVAL '2' SECOND)"
        ),
        Step::Track => format!(
            "SELECT id, k, MOD(track / 1000, 97) AS v, IF(is_new, 1e0, 0e0) AS x, ts \
             FROM TRACK(TABLE {input} PARTITION BY k, DESCRIPTOR(ts), DESCRIPTOR(objects))"
        ),
        Step::Crossings => format!(
            "SELECT id, k, direction + 1 AS v, 1e0 AS x, ts FROM CROSSINGS(TABLE {input} PARTITION BY k, DESCRIPTOR(ts), \
             DESCRIPTOR(across, down), '0.2,0.4 0.8,0.4', MAP['keep', '2 s'])"
        ),
        other => unreachable!("{other:?} uses no model"),
    }
}
