//! Live cameras that stall, die and refuse passwords.

use super::*;
use ef_tests::fleet::ServeProcess;
use ef_tests::servers::mediamtx::{PASSWORD, RtspCamera, USER};
use ef_tests::wait::{self, PATIENCE};
use std::io::{Read, Write};

/// The parts of the password that survive URL encoding.
const TRACE: &str = "s3cr";

/// The command line and environment of each ffmpeg that runs in `directory`.
fn decoders(directory: &Path) -> Vec<String> {
    let processes = std::fs::read_dir("/proc").expect("Linux").flatten().map(|entry| entry.path());
    let here = processes.filter(|process| std::fs::read_link(process.join("cwd")).is_ok_and(|cwd| cwd == directory));
    let shown = here.map(|it| {
        ["cmdline", "environ"].map(|file| std::fs::read_to_string(it.join(file)).unwrap_or_default()).concat()
    });
    shown.filter(|process| process.starts_with("ffmpeg")).collect()
}

#[test]
fn camera_that_stalls_dies_or_refuses_its_password_closes_windows_and_comes_back() {
    let work = workspace();
    pattern(&work.path().join("loop.mp4"), 20, "-pix_fmt yuv420p -g 10 -bf 0");
    let mut camera = RtspCamera::start(&work.path().join("loop.mp4"));
    let (site, secret) = (work.path().join("site"), work.path().join("cameras"));
    std::fs::write(&secret, "s3cr-wrong").expect("writable");
    let mut server = ServeProcess::start(&site, &["--secrets-dir", &work.path().display().to_string()]);
    let sql = format!(
        "CREATE TABLE frames (image BYTES, ts TIMESTAMP_LTZ(3) METADATA FROM 'time', WATERMARK FOR ts AS ts) WITH ('connector' = 'camera',
           'url.door' = '{}', 'username' = '{USER}', 'password' = '${{secret:cameras}}', 'timeout' = '3 s', 'still.interval' = '0 s');
         {} SELECT window_start, COUNT(image) AS frames FROM TUMBLE(TABLE frames, DESCRIPTOR(ts), INTERVAL '1' SECOND) GROUP BY window_start, window_end;
         {} SELECT ts FROM frames;",
        camera.url(),
        json_sink("seconds", ""),
        json_sink("times", "")
    );
    let (job, ctl) = (server.ctl.submit("door", &sql, &[]), server.ctl.clone());
    let await_seconds = |what: &str, has_frames: bool| {
        let (before, began) = (written(&site, "seconds").len(), std::time::Instant::now());
        let are_there = || {
            written(&site, "seconds")
                .iter()
                .skip(before)
                .filter(|row| (number(row, "frames") > 0.0) == has_frames)
                .count()
                >= 2
        };
        assert!(wait::until(PATIENCE, are_there), "{what}: {:?}", ctl.efctl(&["why", &job]));
        println!("{what}: two windows are committed after {:.1} s", began.elapsed().as_secs_f64());
    };
    let await_reason = |part: &str| {
        let why = wait::found(PATIENCE, || Some(ctl.efctl(&["why", &job]).stdout).filter(|why| why.contains(part)));
        assert!(
            why.as_ref().is_some_and(|why| why.contains("camera `door` is offline") && !why.contains(TRACE)),
            "{:?}",
            ctl.efctl(&["why", &job])
        );
    };
    await_seconds("wrong password", false);
    await_reason("401");
    std::fs::write(&secret, PASSWORD).expect("writable");
    await_seconds("right password", true);
    assert!(
        matches!(&decoders(&site)[..], [decoder] if !decoder.contains(TRACE) && !decoder.contains("EDGEFLOW")),
        "{:?}",
        decoders(&site)
    );

    camera.server.freeze();
    await_seconds("server stopped", false);
    camera.server.thaw();
    camera.publish();
    await_seconds("server continued", true);
    camera.server.kill();
    await_seconds("server killed", false);
    await_reason("refused");
    camera.server.start_again().expect("it starts");
    camera.publish();
    await_seconds("server started", true);

    let look = [
        "camera",
        "look",
        &camera.url(),
        "--username",
        USER,
        "--password-secret",
        "cameras",
        "--line",
        "0.2,0.6 0.8,0.6",
    ];
    EfctlRun::new(work.path(), &look).env("EDGEFLOW_SECRET_CAMERAS", PASSWORD).done().success();
    assert!(std::fs::read(work.path().join("look.jpg")).is_ok_and(|file| file.starts_with(b"\xff\xd8")));

    server.kill();
    assert!(wait::until(PATIENCE, || decoders(&site).is_empty()), "ffmpeg outlives its worker");
    server.restart();
    await_seconds("worker killed", true);
    let events = || ctl.efctl(&["events", &job]).stdout;
    assert!(
        wait::until(PATIENCE, || events()
            .lines()
            .any(|line| line.contains("LOSS") && line.contains("s of its cameras are missing"))),
        "{}",
        events()
    );
    let times = ef_tests::fleet::jobs::sorted(&site.join("times"));
    assert!(times.windows(2).all(|pair| pair[0] != pair[1]) && !events().contains("late rows"));
    ctl.efctl(&["cancel", &job]).success();
    assert!(wait::until(PATIENCE, || decoders(&site).is_empty()), "ffmpeg outlives its job");
    let has_trace = |path: &PathBuf| {
        std::fs::read(path).is_ok_and(|bytes| bytes.windows(TRACE.len()).any(|it| it == TRACE.as_bytes()))
    };
    assert_eq!(files(&site).into_iter().find(has_trace), None, "the password is in a log, an event or a checkpoint");
}

#[test]
fn frozen_camera_is_named() {
    let work = workspace();
    pattern(&work.path().join("frame.jpg"), 1, "-frames:v 1");
    let url = mjpeg_camera(std::fs::read(work.path().join("frame.jpg")).expect("readable"));
    let sql = format!(
        "CREATE TABLE frames (image BYTES) WITH ('connector' = 'camera', 'url.door' = '{url}', 'frozen.timeout' = '1 s');
         {} SELECT IMAGE_WIDTH(image) AS width FROM frames;",
        json_sink("widths", "")
    );

    let server = ServeProcess::start(&work.path().join("site"), &[]);
    let job = server.ctl.submit("door", &sql, &[]);
    let is_named =
        wait::until(PATIENCE, || server.ctl.efctl(&["why", &job]).stdout.contains("camera `door` is frozen"));
    assert!(is_named, "{:?}", server.ctl.efctl(&["why", &job]));
}

/// Serves a JPEG as an MJPEG stream of ten frames a second, to one client after the other.
pub fn mjpeg_camera(jpeg: Vec<u8>) -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}/stream", listener.local_addr().expect("bound"));
    let head = format!("--frame\r\nContent-Type: image/jpeg\r\nContent-Length: {}\r\n\r\n", jpeg.len());
    let part = [head.as_bytes(), &jpeg, b"\r\n"].concat();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let head = b"HTTP/1.0 200 OK\r\nContent-Type: multipart/x-mixed-replace; boundary=frame\r\n\r\n";
            let _ = client.read(&mut [0; 4096]).and_then(|_| client.write_all(head));
            while client.write_all(&part).is_ok() {
                wait::lasting(std::time::Duration::from_millis(100));
            }
        }
    });
    url
}
