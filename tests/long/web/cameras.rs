//! Live cameras in the web UI.

use crate::full::cameras::live::mjpeg_camera;
use crate::full::cameras::{example_detector, json_sink, pattern, workspace, written};
use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::jobs::await_site;
use ef_tests::scene::UiSceneRunner;
use ef_tests::wait::{self, PATIENCE};

#[test]
fn web_ui_of_a_site_shows_the_newest_frame_of_each_mjpeg_camera() {
    let work = workspace();
    let scenes = UiSceneRunner::find();
    pattern(&work.path().join("frame.jpg"), 1, "-frames:v 1");
    let [door, till] = [(); 2].map(|()| mjpeg_camera(std::fs::read(work.path().join("frame.jpg")).expect("readable")));
    let cloud = ServeProcess::start(&work.path().join("cloud"), &[]);
    let site = cloud.child(&work.path().join("a"), "gateway", "a");
    await_site(&cloud, "a", "its connection", |site| site["state"] == "CONNECTED");
    let detector = example_detector(work.path()).display().to_string();
    cloud
        .ctl
        .efctl(&[
            "model",
            "register",
            "detector",
            &detector,
            "--preset",
            "yolov8",
            "--set",
            "detect.labels=warm",
            "--set",
            "detect.max=5",
        ])
        .success();
    let sql = format!(
        "CREATE TABLE frames (image BYTES, camera STRING METADATA, ts TIMESTAMP_LTZ(3) METADATA FROM 'time', WATERMARK FOR ts AS ts)
         WITH ('connector' = 'camera', 'tier' = 'gateway', 'url.door' = '{door}', 'url.till' = '{till}');
         CREATE MODEL detector INPUT (image BYTES) OUTPUT (objects DETECTIONS) WITH ('provider' = 'registry');
         {} SELECT camera, ts, CARDINALITY(objects) AS n FROM ML_PREDICT(TABLE frames, MODEL detector, DESCRIPTOR(image));",
        json_sink("counts", "")
    );
    cloud.ctl.submit("shop", &sql, &[]);
    assert!(
        wait::until(PATIENCE, || written(&work.path().join("cloud"), "counts").iter().any(|row| row["n"] == 5)),
        "{}",
        site.tail()
    );
    let job = site.ctl.jobs().expect("the site responds")[0]["id"].as_str().expect("an id").to_owned();
    scenes.play("frames", serde_json::json!({ "url": format!("http://{}/", site.http()), "job": job }), |_| {});
    assert!(
        site.ctl.efctl(&["describe", "job", &job]).success().stdout.contains("Predict(detector): onnxruntime on cpu")
    );
}
