//! `'residency.images'`: which queries would let an image leave its tier, and which keep it.

use crate::tests::AnyModel;
use crate::{JobPartSpec, PlanOptions, PlannerEdition, plan_part};
use ef_proto::placement::Tier;
use ef_proto::plan::Plan;
use std::collections::BTreeMap;

const TABLES: &str = "
    CREATE TABLE frames (cam STRING, image BYTES, picture STRING, boxes DETECTIONS, shot ROW<name STRING, data BYTES>,
      ts TIMESTAMP(3), p AS PROCTIME(), site STRING METADATA, WATERMARK FOR ts AS ts)
    WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'json', 'tier' = 'gateway' RULE);
    CREATE MODEL detector INPUT (image BYTES) OUTPUT (objects DETECTIONS) WITH ('provider' = 'registry');
    CREATE VIEW seen AS SELECT * FROM ML_PREDICT(TABLE frames, MODEL detector, DESCRIPTOR(image));
    CREATE VIEW halves AS SELECT image, IMAGE_CROP(image, 0, 0, 1, 0.5) AS half FROM frames;
    CREATE VIEW seen_halves AS SELECT * FROM ML_PREDICT(TABLE halves, MODEL detector, DESCRIPTOR(half));
    CREATE TABLE owners (k STRING, owner STRING) WITH ('connector' = 'redis', 'url' = 'redis://localhost', 'format' = 'json', 'tier' = 'cloud');
    CREATE TABLE photos (k STRING, photo BYTES) WITH ('connector' = 'redis', 'url' = 'redis://localhost', 'format' = 'json', 'tier' = 'gateway');
    CREATE TABLE bad (error STRING) WITH ('connector' = 'print');
    CREATE TABLE lines (file STRING, line BIGINT) WITH ('connector' = 'print');
    CREATE TABLE bad_here (raw STRING) WITH ('connector' = 'print', 'tier' = 'gateway');";

const STAY: &str = ", 'residency.images' = 'stay'";
const BLURRED: &str = ", 'residency.images' = 'blurred'";

fn write_job(rule: &str, query: &str) -> String {
    format!("{} CREATE TABLE o WITH ('connector' = 'blackhole') AS {query};", TABLES.replace("RULE", rule))
}

fn plan_job(sql: &str, options: PlanOptions) -> Result<Plan, String> {
    plan_part(sql, &BTreeMap::new(), options, &AnyModel).map(|planned| planned.plan).map_err(|error| error.to_string())
}

fn plan_at_site(sql: &str, edition: PlannerEdition) -> Result<Plan, String> {
    let cut = JobPartSpec {
        job: "j1".into(),
        tiers: vec![Tier::Gateway, Tier::Cloud],
        here: Tier::Gateway,
        site: "shop".into(),
        labels: BTreeMap::new(),
        slices: true,
        continued: BTreeMap::new(),
        columns: BTreeMap::new(),
    };
    plan_job(sql, PlanOptions { cut: Some(cut), edition, is_for_cluster: true, ..PlanOptions::default() })
}

/// Also asserts that a job of an earlier release can still be planned.
#[track_caller]
fn assert_refused(sql: &str, expected: &str) {
    let error = plan_at_site(sql, PlannerEdition::default()).err().unwrap_or_default();
    assert!(error.contains(expected), "{error}\n{sql}");
    assert!(error.contains("'residency.images' = 'any'") || error.contains("remove the option"), "{error}");
    assert_eq!(plan_at_site(sql, PlannerEdition::Third).err(), None);
}

#[test]
fn images_and_what_depends_on_their_content_are_refused() {
    for (rule, query, expected) in [
        ("", "SELECT image FROM seen", "in column `image`"),
        ("", "SELECT TO_BASE64(image) AS v FROM seen", "in column `image`"),
        ("", "SELECT picture FROM frames WHERE IMAGE_WIDTH(UNBASE64(picture)) > 0", "in column `picture`"),
        ("", "SELECT shot, IMAGE_WIDTH(shot.data) AS v FROM frames", "in column `shot`"),
        (
            "",
            "SELECT JSON_QUERY(picture, '$.a') AS v FROM frames WHERE IMAGE_WIDTH(UNBASE64(JSON_VALUE(picture, '$.a[0].b'))) > 0",
            "`picture`",
        ),
        (
            "",
            "SELECT IMAGE_JPEG(photo) AS v FROM frames JOIN photos FOR SYSTEM_TIME AS OF p ON k = cam",
            "images of table `photos`",
        ),
        ("", "SELECT owner FROM seen JOIN owners FOR SYSTEM_TIME AS OF p ON k = HEX(image)", "for table `owners`"),
        (STAY, "SELECT shot.data AS v FROM frames", "in column `shot`"),
        (STAY, "SELECT ASCII(SUBSTRING(HEX(image), 99, 1)) AS v FROM frames", "the content of"),
        (STAY, "SELECT MD5(SUBSTRING(HEX(image), 99, 1)) AS v FROM frames", "the content of"),
        (STAY, "SELECT cam FROM frames WHERE READ_UINT(image, 800, 8) = 7", "the content of"),
        (STAY, "SELECT (SELECT MAX(s) FROM UNNEST(SAMPLES(image, 'u8')) AS t(s)) AS v FROM frames", "the content of"),
        (STAY, "SELECT COUNT(DISTINCT image) AS v FROM frames", "in column `image`"),
        (", 'error.table' = 'bad'", "SELECT objects FROM seen", "a bad row"),
        (", 'error.table' = 'bad', 'residency.images' = 'blurred'", "SELECT cam FROM frames", "a bad row"),
    ] {
        assert_refused(&write_job(rule, query), expected);
    }
}

#[test]
fn blurring_needs_the_detections_of_that_very_image() {
    for query in [
        "SELECT IMAGE_BLUR(IMAGE_CROP(image, o.x1, o.y1, o.x2, o.y2), objects) AS v FROM seen, UNNEST(objects) AS o",
        "SELECT IMAGE_BLUR(image, boxes) AS v FROM seen",
        "SELECT IMAGE_BLUR(shot.data, objects) AS v FROM seen",
        "SELECT IMAGE_BLUR(image, ARRAY_SLICE(objects, 2)) AS v FROM seen",
        "SELECT IMAGE_BLUR(image, objects) AS v FROM seen_halves",
        "SELECT IMAGE_BLUR(a.image, b.objects) AS v FROM seen a JOIN seen b ON a.site = b.site AND a.ts BETWEEN b.ts AND b.ts + INTERVAL '1' SECOND",
        "SELECT IMAGE_BLUR(image, LAG(objects) OVER (PARTITION BY site ORDER BY ts)) AS v FROM seen",
        "SELECT IMAGE_BLUR(image, objects) AS v FROM (SELECT image, objects FROM seen UNION ALL SELECT image, objects FROM seen_halves)",
    ] {
        assert_refused(&write_job(BLURRED, query), "that very image");
    }
}

#[test]
fn counts_boxes_and_blurred_images_are_accepted() {
    for (rule, query) in [
        ("", "SELECT image FROM frames"),
        (", 'residency.images' = 'any'", "SELECT image FROM seen"),
        (STAY, "SELECT cam, shot.name, boxes, objects, SHA256(TO_BASE64(image)) AS v FROM seen"),
        (STAY, "SELECT cam, COUNT(image) AS v FROM frames GROUP BY cam"),
        (STAY, "SELECT cam, o.label, COUNT(*) AS v FROM seen, UNNEST(objects) AS o GROUP BY cam, o.label"),
        (STAY, "SELECT cam, x, y FROM TRACK(TABLE seen PARTITION BY cam, DESCRIPTOR(ts), DESCRIPTOR(objects))"),
        (STAY, "SELECT owner, objects FROM seen JOIN owners FOR SYSTEM_TIME AS OF p ON k = cam"),
        (
            "",
            "SELECT IMAGE_WIDTH(UNBASE64(SUBSTRING(picture, POSITION(',' IN picture) + 1))) AS v FROM frames WHERE picture LIKE 'data:%'",
        ),
        ("", "SELECT cam, IMAGE_WIDTH(CASE WHEN cam = 'a' THEN image END) AS v FROM frames"),
        (", 'error.table' = 'lines'", "SELECT objects FROM seen"),
        (", 'error.table' = 'bad_here', 'error.expressions' = 'true'", "SELECT objects FROM seen"),
        (
            BLURRED,
            "SELECT IMAGE_CROP(IMAGE_BLUR(image, objects), o.x1, o.y1, o.x2, o.y2) AS v FROM seen, UNNEST(objects) AS o",
        ),
        (BLURRED, "SELECT TO_BASE64(IMAGE_BLUR(IMAGE_DRAW(IMAGE_JPEG(image, 50), objects), objects)) AS v FROM seen"),
        (
            BLURRED,
            "SELECT IMAGE_BLUR(image, objects) AS v FROM (SELECT image, objects FROM seen UNION ALL SELECT half, objects FROM seen_halves)",
        ),
        (
            BLURRED,
            "SELECT IMAGE_BLUR(image, objects) AS v FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY site ORDER BY p) AS n FROM seen) WHERE n = 1",
        ),
    ] {
        assert_eq!(plan_at_site(&write_job(rule, query), PlannerEdition::default()).err(), None, "{query}");
    }
}

#[test]
fn rule_without_effect_is_refused() {
    for (column, source, sink, expected) in [
        ("STRING", ", 'tier' = 'gateway', 'residency.images' = 'stay'", "", "has no BYTES column"),
        ("BYTES", STAY, "", "is read in the top tier"),
        ("BYTES", ", 'tier' = 'gateway'", STAY, "only writes"),
    ] {
        let sql = format!(
            "CREATE TABLE t (image {column}) WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'json'{source});
             CREATE TABLE o WITH ('connector' = 'blackhole'{sink}) AS SELECT image FROM t;"
        );
        assert_refused(&sql, expected);
    }
}

#[test]
fn workers_of_a_lower_tier_withhold_samples_and_errors() {
    let in_cluster = PlanOptions { is_for_cluster: true, ..PlanOptions::default() };
    let sql = write_job(STAY, "SELECT cam, HEX(image) AS v FROM frames");

    let plan = plan_job(&sql, in_cluster.clone()).expect("the sink runs beside the source");
    assert!(plan.operators.iter().all(|operator| plan.has_withheld_errors(operator.id)));
    assert_eq!(plan.list_withheld_columns(plan.operators.last().expect("a sink").id), [1]);

    let local = plan_job(&sql, PlanOptions::default()).expect("it runs in one process");
    assert!(!local.operators.iter().any(|operator| local.has_withheld_errors(operator.id)));

    let stored = plan_job(&write_job(STAY, "SELECT MAX(HEX(image)) AS v FROM frames"), in_cluster);
    assert!(stored.is_err_and(|error| error.contains("in its state")));
}

#[test]
fn bridge_sink_takes_no_images() {
    let sql = write_job(STAY, "SELECT image FROM frames").replace(
        "'blackhole'",
        "'bridge', 'stream' = 's', 'address' = '127.0.0.1:7090', 'site' = 'shop', 'tier' = 'gateway'",
    );
    assert_refused(&sql, "through the bridge");
}

#[test]
fn broadcast_join_runs_on_the_workers_that_have_the_images() {
    let rules = "CREATE TABLE rules (k STRING, width INT, PRIMARY KEY (k) NOT ENFORCED)
        WITH ('connector' = 'filesystem', 'path' = 'rules', 'format' = 'json', 'tier' = 'cloud');";
    let job = write_job(STAY, "SELECT image, width FROM frames JOIN rules FOR SYSTEM_TIME AS OF p ON k = cam");

    let plan = plan_job(&format!("{rules}{job}"), PlanOptions { is_for_cluster: true, ..PlanOptions::default() })
        .expect("accepted");
    let join = plan.operators.iter().find(|operator| operator.kind.shared_input().is_some()).expect("a join");
    assert_eq!(join.constraint.tier, Some(Tier::Gateway));
}
