//! Video files, TRACK and CROSSINGS.

use super::*;
use ef_tests::seed::seed;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const MS: &str = "CAST(EXTRACT(HOUR FROM ts) * 3600000 + EXTRACT(MINUTE FROM ts) * 60000 AS BIGINT) + EXTRACT(MILLISECOND FROM ts) + 1000 * EXTRACT(SECOND FROM ts)";

/// Declares `frames` from a video, and the views `seen`, `tracks` and `passes`, which counts the centres of boxes at `line`.
pub fn views(video: &str, options: &str, line: &str) -> String {
    format!(
        "CREATE TABLE frames (image BYTES, camera STRING METADATA, site STRING METADATA, ts TIMESTAMP_LTZ(3) METADATA FROM 'time',
           proc_time AS PROCTIME(), WATERMARK FOR ts AS ts) WITH ('connector' = 'camera', 'url.door' = '{video}', 'width' = '768' {options});
         CREATE VIEW seen AS SELECT *, {MS} AS ms FROM ML_PREDICT(TABLE frames, MODEL detector, DESCRIPTOR(image));
         CREATE VIEW tracks AS SELECT *, (y1 + y2) / 2 AS middle FROM TRACK(TABLE seen PARTITION BY (site, camera), DESCRIPTOR(ts), DESCRIPTOR(objects));
         CREATE VIEW passes AS SELECT * FROM CROSSINGS(TABLE tracks PARTITION BY (site, camera, track), DESCRIPTOR(ts), DESCRIPTOR(x, middle), '{line}');"
    )
}

/// Writes the first frame of each track in the right half, blurred, to `snapshots`.
pub fn snapshots(options: &str) -> String {
    format!(
        r#"CREATE TABLE snapshots WITH ('connector' = 'filesystem', 'path' = 'snapshots', 'format' = 'image', 'file.name' = '{{camera}}/{{track}}.jpg' {options}) AS
         SELECT camera, track, IMAGE_DRAW(IMAGE_BLUR(image, objects), objects) AS image FROM (
           SELECT *, ROW_NUMBER() OVER (PARTITION BY site, camera, track ORDER BY proc_time) AS n FROM tracks
           WHERE ST_CONTAINS(ST_GEOMFROMGEOJSON('{{"type": "Polygon", "coordinates": [[[0.5, 0], [2, 0], [2, 2], [0.5, 2], [0.5, 0]]]}}'), ST_POINT(x, y)))
         WHERE n = 1;"#
    )
}

pub fn outputs() -> String {
    let [times, boxes, crossed] = ["times", "boxes", "crossed"].map(|name| json_sink(name, ""));
    format!(
        "{times} SELECT ms FROM seen; {boxes} SELECT ms, track, label, score, x, y, is_new FROM tracks; {crossed} SELECT ms, track, direction FROM passes;"
    )
}

/// The seconds from each track's first row to its last, in the order of the tracks.
pub fn durations(work: &Path) -> Vec<f64> {
    let mut spans = BTreeMap::<i64, (f64, f64)>::new();
    for row in written(work, "boxes") {
        let span = spans.entry(row["track"].as_i64().expect("an id")).or_insert((f64::MAX, 0.0));
        *span = (span.0.min(number(&row, "ms")), span.1.max(number(&row, "ms")));
    }
    spans.values().map(|(first, last)| (last - first) / 1000.0).collect()
}

pub fn assert_crossings(work: &Path, video: &str) {
    let mut found: Vec<(i64, i64)> = written(work, "crossed")
        .iter()
        .map(|row| (number(row, "ms") as i64, number(row, "direction") as i64))
        .collect();
    found.sort_unstable();
    let of_video = expected("crossings").into_iter().filter(|row| row["video"] == video);
    let reference: Vec<(i64, i64)> =
        of_video.map(|row| (row["ms"].parse().expect("a time"), row["direction"].parse().expect("a sign"))).collect();
    println!("{video}: crossings {found:?}, reference {reference:?}");
    assert!(
        found.len() == reference.len()
            && found.iter().zip(&reference).all(|(a, b)| a.1 == b.1 && a.0.abs_diff(b.0) <= 400)
    );
}

#[test]
#[ignore = "needs ../shared"]
fn cars_have_four_tracks_whatever_their_labels() {
    let work = workspace();
    let (model, views) = (
        yolox("yolox_nano.onnx", ", 'detect.across-classes' = 'true'"),
        views(&data("video/cars.mp4"), ", 'still.interval' = '0 s'", "0,0.5 1,0.5"),
    );
    select(work.path(), &format!("{model} {views} {}", outputs()));
    println!("tracks of {:?} s", durations(work.path()));
    assert_eq!((written(work.path(), "times").len(), durations(work.path()).len()), (151, 4));
    assert_crossings(work.path(), "cars");
}

#[test]
fn every_container_resumes_at_its_frame() {
    let work = workspace();
    let kinds = [
        ("a.mp4", "-pix_fmt yuv420p -g 45 -bf 3"),
        ("b.ts", "-pix_fmt yuv420p -g 70 -r 29.97"),
        ("c.mkv", "-c:v mjpeg"),
        ("d e'.avi", "-c:v mpeg4"),
    ];
    kinds.iter().for_each(|(name, arguments)| pattern(&work.path().join(name), 12, arguments));
    let urls: String =
        kinds.iter().map(|(name, _)| format!(", 'url.{}' = '{}'", &name[..1], name.replace('\'', "''"))).collect();
    let run = |name: &str, speed: &str| {
        let sql = format!(
            "SET 'execution.checkpointing.interval' = '100 ms';
             CREATE TABLE frames (image BYTES, camera STRING METADATA, ts TIMESTAMP(3) METADATA FROM 'time')
             WITH ('connector' = 'camera', 'fps' = '3', 'width' = '100', 'file.speed' = '{speed}' {urls});
             {} SELECT camera, ts, MD5(HEX(image)) AS content FROM frames;",
            json_sink(name, "")
        );
        EfctlRun::sql(work.path(), &sql).args(&["--state-dir", &format!("state-{name}")])
    };
    run("uncut", "1000").done().success();
    for round in 1..5 {
        let mut job = run("killed", "5").args(&["-p", ["1", "3"][round % 2]]).start().expect("it starts");
        job.until(|| written(work.path(), "killed").len() >= round * 25).expect("frames are committed");
    }
    run("killed", "1000").done().success();
    let [uncut, killed] = ["uncut", "killed"].map(|name| ef_tests::fleet::jobs::sorted(&work.path().join(name)));
    assert!(uncut.len() > 130 && uncut == killed, "{uncut:#?} {killed:#?}");
}

/// Twice the boxes that agree under the best pairing of persons and tracks, divided by all true and all tracked boxes. Pairs are
/// taken greedily, which gives a lower bound.
fn idf1(pairs: &[(i64, i64)], true_boxes: usize) -> f64 {
    let mut counts = BTreeMap::<(i64, i64), usize>::new();
    pairs.iter().filter(|(person, _)| *person != 0).for_each(|pair| *counts.entry(*pair).or_default() += 1);
    let mut agreeing = 0;
    while let Some((&(person, track), &count)) = counts.iter().max_by_key(|(_, count)| **count) {
        counts.retain(|other, _| other.0 != person && other.1 != track);
        agreeing += count;
    }
    2.0 * agreeing as f64 / (true_boxes + pairs.len()) as f64
}

#[test]
#[ignore = "needs ../shared"]
fn crowd_is_counted_within_two_of_the_truth() {
    let (work, [boxes, crossed]) =
        (tempfile::tempdir().expect("a temporary directory"), ["boxes", "crossed"].map(|name| json_sink(name, "")));
    let sql = format!(
        "CREATE TABLE seen (camera STRING, ms BIGINT, objects DETECTIONS, ts AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR ts AS ts)
         WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json');
         CREATE VIEW tracks AS SELECT *, '0.2,0.6 0.8,0.6' AS line FROM TRACK(TABLE seen PARTITION BY camera, DESCRIPTOR(ts), DESCRIPTOR(objects));
         {boxes} SELECT camera, ms, track, x1, y1 FROM tracks;
         {crossed} SELECT camera, direction FROM CROSSINGS(TABLE tracks PARTITION BY (camera, track), DESCRIPTOR(ts), DESCRIPTOR(x, y), DESCRIPTOR(line));",
        data("crowd.ndjson")
    );
    EfctlRun::sql(work.path(), &sql).args(&["-p", "2"]).done().success();
    let frames = objects(&shared::text(Path::new(&data("crowd.ndjson"))));
    for (camera, truth, idf1_min) in [("north", [29, 22], 0.77), ("south", [26, 16], 0.86)] {
        let key = |row: &JsonRow, object: &JsonRow| {
            (number(row, "ms") as i64, ["x1", "y1"].map(|side| (number(object, side) * 1000.0).round() as i64))
        };
        let mut persons = BTreeMap::new();
        for frame in frames.iter().filter(|frame| frame["camera"] == camera) {
            let list = |name: &str| frame[name].as_array().expect("an array").iter();
            persons.extend(
                list("objects").zip(list("truth")).map(|(it, person)| {
                    (key(frame, it.as_object().expect("an object")), person.as_i64().expect("an id"))
                }),
            );
        }
        let of_camera = |table| written(work.path(), table).into_iter().filter(|row| row["camera"] == camera);
        let pairs: Vec<(i64, i64)> =
            of_camera("boxes").map(|row| (persons[&key(&row, &row)], number(&row, "track") as i64)).collect();
        let idf1 = idf1(&pairs, persons.values().filter(|person| **person != 0).count());
        let counts = [1, -1].map(|direction| of_camera("crossed").filter(|row| row["direction"] == direction).count());
        println!("{camera}: crossings {counts:?}, truth {truth:?}, IDF1 {idf1:.3}");
        assert!(counts[0].abs_diff(truth[0]) <= 2 && counts[1].abs_diff(truth[1]) <= 2 && idf1 >= idf1_min);
    }
}

#[test]
fn crossings_equal_a_plain_recomputation_for_random_walks() {
    let (work, mut random) = (tempfile::tempdir().expect("a temporary directory"), SmallRng::seed_from_u64(seed()));
    let (mut input, mut wanted, mut walks) = (String::new(), Vec::new(), vec![([0.5, 0.5], None::<[f64; 2]>, 0); 40]);
    for ms in (0..20_000).map(|step| step * 10) {
        let id = random.random_range(0..walks.len());
        let (point, last, seen_ms) = &mut walks[id];
        *point = point.map(|value: f64| (value + random.random_range(-0.15..0.15)).clamp(0.0, 1.0));
        *last = last.filter(|_| ms - std::mem::replace(seen_ms, ms) <= 1_000);
        *seen_ms = ms;
        input += &format!("{id},{ms},{},{}\n", point[0], point[1]);
        let [x, y] = *point;
        if (x - x.clamp(0.2, 0.8)).hypot(y - 0.6) >= 0.05
            && let Some([last_x, last_y]) = last.replace(*point)
            && (last_y > 0.6) != (y > 0.6)
            && (0.2..=0.8).contains(&(last_x + (x - last_x) * (0.6 - last_y) / (y - last_y)))
        {
            wanted.push((ms, if y > 0.6 { 1 } else { -1 }));
        }
    }
    std::fs::write(work.path().join("walks.csv"), input).expect("writable");
    for (backend, parallelism) in [("memory", "1"), ("rocksdb", "3")] {
        let sql = format!(
            "SET 'state.backend' = '{backend}';
             CREATE TABLE walks (id INT, ms BIGINT, x DOUBLE, y DOUBLE, ts AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR ts AS ts)
             WITH ('connector' = 'filesystem', 'path' = 'walks.csv', 'format' = 'csv');
             SELECT ms, direction FROM CROSSINGS(TABLE walks PARTITION BY id, DESCRIPTOR(ts), DESCRIPTOR(x, y), '0.2,0.6 0.8,0.6', MAP['margin', '0.05', 'keep', '1 s']);"
        );
        let rows = objects(&EfctlRun::sql(work.path(), &sql).args(&["-p", parallelism]).done().success().stdout);
        let mut found: Vec<(i32, i32)> =
            rows.iter().map(|row| (number(row, "ms") as i32, number(row, "direction") as i32)).collect();
        found.sort_unstable();
        assert!(wanted.len() > 100 && found == wanted, "{} crossings, expected {}", found.len(), wanted.len());
    }
}
