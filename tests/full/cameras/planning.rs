//! The planner keeps images at their tier and out of state.

const TABLES: &str = "
    CREATE TABLE frames (image BYTES, camera STRING METADATA, site STRING METADATA, ts TIMESTAMP_LTZ(3) METADATA FROM 'time',
      proc_time AS PROCTIME(), WATERMARK FOR ts AS ts) WITH ('connector' = 'camera', 'tier' = 'gateway', 'url.door' = 'rtsp://${site:door}/sub' RULE);
    CREATE MODEL detector INPUT (image BYTES) OUTPUT (objects DETECTIONS) WITH ('provider' = 'registry');
    CREATE VIEW seen AS SELECT * FROM ML_PREDICT(TABLE frames, MODEL detector, DESCRIPTOR(image));
    CREATE TABLE late (image BYTES) WITH ('connector' = 'blackhole', 'tier' = 'cloud');";

#[test]
fn images_leave_their_tier_only_as_their_table_allows() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cloud = ef_tests::fleet::ServeProcess::start(&work.path().join("cloud"), &[]);
    let _site = cloud.child(&work.path().join("a"), "gateway", "a");
    ef_tests::fleet::jobs::await_site(&cloud, "a", "its connection", |site| site["state"] == "CONNECTED");
    let (blurred, any, late) =
        (", 'residency.images' = 'blurred'", ", 'residency.images' = 'any'", ", 'late.table' = 'late'");
    let window = |columns: &str| {
        format!(
            "SELECT {columns} AS v FROM TUMBLE(TABLE seen, DESCRIPTOR(ts), INTERVAL '1' MINUTE) GROUP BY site, window_start, window_end"
        )
    };
    let first = |order: &str| {
        format!(
            "SELECT IMAGE_WIDTH(image) AS v FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY site, camera ORDER BY {order}) AS n FROM seen) WHERE n = 1"
        )
    };
    let (leaves, state) = (
        Some("images of table `frames` would leave tier gateway"),
        Some("would keep images of table `frames` in its state"),
    );
    for (rule, query, refusal) in [
        ("", "SELECT objects, IMAGE_WIDTH(image) AS v, IF(image IS NULL, 'dark', 'ok') AS w, SHA256(HEX(image)) AS d FROM seen".into(), None),
        ("", "SELECT image FROM seen".into(), leaves),
        ("", "SELECT LEFT(HEX(IMAGE_JPEG(image)), 99) AS v FROM seen".into(), leaves),
        ("", "SELECT JSON_OBJECT('i' VALUE ARRAY[image]) AS v FROM seen".into(), leaves),
        ("", "SELECT s FROM seen, UNNEST(SAMPLES(image, 'u8')) AS t(s)".into(), leaves),
        ("", "SELECT image FROM TRACK(TABLE seen PARTITION BY site, DESCRIPTOR(ts), DESCRIPTOR(objects))".into(), leaves),
        ("", "SELECT IMAGE_BLUR(image, objects) AS v FROM seen".into(), leaves),
        (blurred, "SELECT IMAGE_JPEG(IMAGE_BLUR(image, objects)) AS v FROM seen".into(), None),
        (blurred, "SELECT COALESCE(IMAGE_BLUR(image, objects), image) AS v FROM seen".into(), leaves),
        (any, "SELECT image FROM seen".into(), None),
        ("", window("COUNT(image)"), None),
        (late, window("COUNT(*)"), leaves),
        (any, window("MAX(HEX(image))"), state),
        ("", first("proc_time"), None),
        (any, first("ts"), state),
        (any, "SELECT a.image FROM frames a JOIN frames b ON a.site = b.site AND a.ts BETWEEN b.ts AND b.ts + INTERVAL '1' SECOND".into(), state),
    ] {
        let sql = format!("{} CREATE TABLE o WITH ('connector' = 'blackhole', 'tier' = 'cloud') AS {query};", TABLES.replace("RULE", rule));
        let file = cloud.ctl.write_sql("job", &sql);
        for flags in [&[][..], &["--places"]] {
            let done = cloud.ctl.efctl(&[&["explain", &file], flags].concat());
            assert!(refusal.map_or(done.code == Some(0), |refusal| done.stderr.contains(refusal)), "{rule} {query} {flags:?}: {done:?}");
        }
    }
}
