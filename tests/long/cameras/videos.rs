//! A real detector follows the visitors in a whole video, also across kills.

use crate::full::cameras::videos::{assert_crossings, durations, outputs, snapshots, views};
use crate::full::cameras::{data, files, json_sink, list_image_files, number, select, workspace, written, yolox};
use ef_tests::EfctlRun;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::wait;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

#[test]
#[ignore = "needs ../shared"]
fn gated_video_gives_the_same_rows_and_snapshots_after_ten_kills() {
    let work = workspace();
    let uncut = work.path().join("uncut");
    let killed = work.path().join("killed");
    let registry = work.path().join("registry").display().to_string();
    let labels = data("models/coco_labels.txt");
    let model =
        |args: &[&str]| EfctlRun::new(work.path(), &["model", "--registry", &registry]).args(args).done().success();
    let register = ["register", "detector", &data("models/yolox_nano.onnx"), "--preset", "yolox", "--labels", &labels];
    model(&register);
    // The second version is another file with the same results.
    model(&[&register[..], &["--set", "detect.max=50"]].concat());
    let run = |directory: &Path, backend: &str| {
        std::fs::create_dir_all(directory).expect("writable");
        let sql = format!(
            "SET 'state.backend' = '{backend}'; SET 'execution.checkpointing.interval' = '200 ms';
             CREATE MODEL detector INPUT (image BYTES) OUTPUT (objects DETECTIONS, version BIGINT METADATA) WITH ('provider' = 'registry', 'detect.keep' = 'person');
             {} {} {} {} SELECT version FROM seen;",
            views(&data("video/shop.mp4"), "", "0.8,0 0.8,1"),
            outputs(),
            snapshots(""),
            json_sink("versions", "")
        );
        EfctlRun::sql(directory, &sql).args(&["--state-dir", "state", "--registry", &registry])
    };
    run(&uncut, "rocksdb").done().success();
    let frames = written(&uncut, "times").len();
    println!("{frames} frames pass the gate, reference 369");
    assert!(frames <= 420 && durations(&uncut).len() == 6);
    assert_crossings(&uncut, "shop");

    let mut random = SmallRng::seed_from_u64(seed());
    let mut largest = 0;
    for kill in 1..=10 {
        let mut job = run(&killed, "memory").args(&["-p", ["1", "2"][kill % 2]]).start().expect("it starts");
        let before = written(&killed, "times").len();
        if kill == 5 {
            model(&["promote", "detector", "2"]);
        }
        job.until(|| written(&killed, "times").len() > before).expect("frames are committed");
        wait::lasting(std::time::Duration::from_millis(random.random_range(0..150)));
        assert!(!job.ended(), "the video is too short for kill {kill}: {}", job.logged());
        drop(job);
        let state = files(&killed.join("state"))
            .into_iter()
            .filter(|path| path.to_string_lossy().contains("/checkpoints/") || path.to_string_lossy().contains("chk"));
        largest = largest.max(state.filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum());
    }
    run(&killed, "memory").done().success();
    println!("all retained checkpoints together: at most {largest} bytes");
    assert!((1..100_000).contains(&largest), "{:?}", files(&killed.join("state")));
    for table in ["times", "boxes", "crossed"] {
        let [uncut, killed] =
            [&uncut, &killed].map(|work| directory(&work.join(table)).lines().map(String::from).collect::<Vec<_>>());
        assert_eq!((killed.len(), BTreeSet::from_iter(&killed)), (uncut.len(), BTreeSet::from_iter(&uncut)), "{table}");
    }
    assert_eq!(
        written(&killed, "versions").iter().map(|row| number(row, "version") as u8).collect::<BTreeSet<_>>(),
        [1, 2].into()
    );
    let [uncut, killed] = [&uncut, &killed].map(|work| {
        let content =
            |path: PathBuf| (path.file_name().expect("a name").to_owned(), std::fs::read(&path).expect("readable"));
        list_image_files(&work.join("snapshots")).into_iter().map(content).collect::<Vec<_>>()
    });
    assert!(uncut.len() == 6 && uncut == killed, "{} and {} snapshots", uncut.len(), killed.len());
}

#[test]
#[ignore = "needs ../shared"]
fn shop_has_six_tracks_and_six_crossings() {
    let work = workspace();
    let model = yolox("yolox_nano.onnx", ", 'detect.keep' = 'person'");
    let views = views(&data("video/shop.mp4"), ", 'still.interval' = '0 s'", "0.8,0 0.8,1");
    select(work.path(), &format!("{model} {views} {}", outputs()));
    let frames = written(work.path(), "times").len();
    let durations = durations(work.path());
    println!("{frames} frames, tracks of {durations:?} s");
    assert_eq!((frames, durations.len()), (697, 6));
    assert!(
        durations
            .iter()
            .zip([13.0, 21.6, 18.8, 11.8, 26.6, 11.8])
            .all(|(found, wanted)| (found - wanted).abs() <= 0.401)
    );
    assert_crossings(work.path(), "shop");
}
