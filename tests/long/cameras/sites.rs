//! Three sites with a camera each: exact totals in the cloud, and no image on any link.

use crate::full::cameras::videos::{snapshots, views};
use crate::full::cameras::{data, files, json_sink, list_image_files, number, workspace, written};
use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::jobs::await_site;
use ef_tests::proxy::LinkProxy;
use ef_tests::table::JsonRow;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::wiretap::wiretap;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

/// Whether the bytes contain the beginning of a frame or of a JPEG, also in Base64.
fn has_image(bytes: &[u8]) -> bool {
    [&b"P6\n768 432"[..], b"\xff\xd8\xff\xe0", b"JFIF\0", b"/9j/4A", b"UDYKNzY4"]
        .iter()
        .any(|mark| bytes.windows(mark.len()).any(|it| it == *mark))
}

/// Limits how much of the video the sites can read. Played by the clock, it would end on a busy machine before the faults and
/// the rollout have happened.
struct VideoGate {
    sites: Vec<PathBuf>,
    limit_ms: u64,
}

impl VideoGate {
    /// Restarts the sites with an ffmpeg that obeys the limit.
    fn install(sites: &mut [ServeProcess]) -> VideoGate {
        let ffmpeg = ef_tests::repository().join("tests/long/cameras/gated-ffmpeg.sh");
        for site in sites.iter_mut() {
            site.environment.push(("EDGEFLOW_FFMPEG".into(), ffmpeg.display().to_string()));
            site.restart();
        }

        let mut gate = VideoGate { sites: sites.iter().map(|site| site.ctl.directory().into()).collect(), limit_ms: 0 };
        gate.release_video(2_000);
        gate
    }

    fn release_video(&mut self, duration_ms: u64) {
        self.limit_ms += duration_ms;
        for site in &self.sites {
            std::fs::write(site.join("next-limit"), format!("{}\n", self.limit_ms)).expect("writable");
            std::fs::rename(site.join("next-limit"), site.join("video-limit-ms")).expect("writable");
        }
    }

    /// Releases video until `condition` holds, but at most 45 of its 139 seconds.
    fn play_until(&mut self, condition: impl Fn() -> bool) -> bool {
        const SECONDS_MAX: u32 = 45;

        (0..SECONDS_MAX).any(|_| {
            self.release_video(1_000);
            wait::until(PATIENCE / SECONDS_MAX, &condition)
        })
    }
}

#[test]
#[ignore = "needs ../shared"]
fn totals_equal_the_sites_own_although_one_is_offline_one_is_killed_and_the_detector_changes() {
    let work = workspace();
    let (top, heard) = (work.path().join("cloud"), Arc::new(Mutex::new(Vec::new())));
    let cloud = ServeProcess::start(&top, &[]);
    let (tap, names) = (wiretap(cloud.address, heard.clone()), ["a", "b", "c"]);
    let links = names.map(|_| LinkProxy::start(tap, 0));
    let mut sites = [0, 1, 2].map(|at| {
        let parent = format!("http://{}", links[at].address());
        ServeProcess::start(
            &work.path().join(names[at]),
            &["--tier", "gateway", "--site", names[at], "--parent", &parent],
        )
    });
    let mut gate = VideoGate::install(&mut sites);
    names.iter().for_each(|name| await_site(&cloud, name, "its connection", |site| site["state"] == "CONNECTED"));
    let labels = data("models/coco_labels.txt");
    for file in ["models/yolox_nano.onnx", "models/yolox_nano_int8.onnx"] {
        cloud
            .ctl
            .efctl(&["model", "register", "detector", &data(file), "--preset", "yolox", "--labels", &labels])
            .success();
    }
    let (here, start) = (
        ", 'tier' = 'gateway'",
        ", 'file.start-time' = '2026-12-01 00:00:00', 'file.speed' = '10', 'watermark.max-behind' = 'off', 'watermark.max-ahead' = 'off'",
    );
    let sql = format!(
        "CREATE MODEL detector INPUT (image BYTES) OUTPUT (objects DETECTIONS, version BIGINT METADATA) WITH ('provider' = 'registry', 'detect.keep' = 'person');
         {} {} {} SELECT ms, version FROM seen; {} SELECT ms, direction FROM passes;
         {} SELECT COUNT(*) AS n, SUM(ms) AS ms FROM TUMBLE(TABLE passes, DESCRIPTOR(ts), INTERVAL '30' SECOND) GROUP BY window_start, window_end;
         {} SELECT COUNT(image) AS n, SUM(ms) AS ms FROM TUMBLE(TABLE seen, DESCRIPTOR(ts), INTERVAL '30' SECOND) GROUP BY window_start, window_end;",
        views(&data("video/shop.mp4"), &format!("{here}{start}"), "0.8,0 0.8,1"),
        snapshots(here),
        json_sink("own_frames", here),
        json_sink("own_passes", here),
        json_sink("all_passes", ""),
        json_sink("all_frames", "")
    );
    let job = cloud.ctl.submit("footfall", &sql, &[]);
    let own = |site: &str, table: &str| written(&work.path().join(site), &format!("own_{table}"));
    let await_frames = |site: &str, count: usize| {
        assert!(
            wait::until(PATIENCE, || own(site, "frames").len() >= count),
            "{site}: {:?}",
            cloud.ctl.efctl(&["why", &job])
        )
    };
    names.iter().for_each(|site| await_frames(site, 1));
    links[2].cut();
    let rollout: Vec<&str> =
        "model rollout detector 2 --steps 100% --sites 50%;100% --every 1s --min-rows 10".split(' ').collect();
    cloud.ctl.efctl(&rollout).success();
    let has_switched = |site: &str| own(site, "frames").iter().any(|row| row["version"] == 2);
    assert!(
        gate.play_until(|| has_switched("a") || has_switched("b")),
        "{:?}",
        cloud.ctl.efctl(&["describe", "model", "detector"])
    );

    let frames_before = own("c", "frames").len();
    gate.release_video(15_000);
    await_frames("c", frames_before + 10);
    assert!(!has_switched("c"), "the offline site keeps its version");

    links[2].heal();
    for _ in 0..3 {
        gate.release_video(3_000);
        sites[0].restart();

        let frames_before = own("a", "frames").len();
        gate.release_video(3_000);
        await_frames("a", frames_before + 1);
    }
    assert!(
        gate.play_until(|| names.into_iter().all(has_switched)),
        "{:?}",
        cloud.ctl.efctl(&["describe", "model", "detector"])
    );

    gate.release_video(3_600_000);
    cloud.ctl.wait_state(&job, "FINISHED", 3 * PATIENCE);

    for table in ["frames", "passes"] {
        let (at_sites, in_cloud) =
            (names.map(|site| own(site, table)).concat(), written(&top, &format!("all_{table}")));
        let sum = |rows: &[JsonRow], column| rows.iter().map(|row| number(row, column)).sum::<f64>();
        println!(
            "{table}: {} in the cloud, {:?} at the sites",
            sum(&in_cloud, "n"),
            names.map(|site| own(site, table).len())
        );
        assert_eq!(
            (sum(&in_cloud, "n"), sum(&in_cloud, "ms")),
            (at_sites.len() as f64, sum(&at_sites, "ms")),
            "{table}"
        );
    }
    let column = |site: &str, name: &str| {
        own(site, "frames").iter().map(|row| number(row, name) as i64).collect::<BTreeSet<_>>()
    };
    for site in names {
        assert_eq!((own(site, "passes").len(), own(site, "frames").len()), (6, column("b", "ms").len()), "{site}");
        assert_eq!(column(site, "version"), [1, 2].into(), "{site}");
        assert_eq!(column(site, "ms"), column("b", "ms"), "{site}");
        let snapshots = list_image_files(&work.path().join(site).join("snapshots"));
        assert!(
            snapshots.len() == 6 && snapshots.iter().all(|path| has_image(&std::fs::read(path).expect("readable"))),
            "{snapshots:?}"
        );
    }
    let heard = heard.lock().expect("no panic");
    println!("the three sites have sent {} bytes", heard.len());
    assert!(!has_image(&heard) && heard.len() < 768 * 432 * 3, "{} bytes", heard.len());
    assert_eq!(files(&top).into_iter().find(|path| std::fs::read(path).is_ok_and(|bytes| has_image(&bytes))), None);
}
