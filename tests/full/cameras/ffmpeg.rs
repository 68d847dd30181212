//! The request that ffmpeg sends to a camera, and the version of ffmpeg that a job needs.

use super::workspace;
use ef_tests::EfctlRun;
use ef_tests::servers::http::{MockHttpResponse, MockHttpServer};
use std::os::unix::fs::PermissionsExt;

fn build_job(url: &str) -> String {
    format!(
        "CREATE TABLE frames (image BYTES) WITH ('connector' = 'camera', 'url.door' = '{url}/stream');
         SELECT IMAGE_WIDTH(image) AS width FROM frames;"
    )
}

#[test]
fn camera_gets_its_name_as_host() {
    let work = workspace();
    let camera = MockHttpServer::start(|_, _| Some(MockHttpResponse::new(404, "")));
    let host = format!("localhost:{}", camera.address().port());

    let mut job = EfctlRun::sql(work.path(), &build_job(&format!("http://{host}"))).start().expect("efctl starts");
    job.until(|| !camera.requests().is_empty()).expect("the job connects");

    assert_eq!(camera.requests().first().map(|request| request.header("host")), Some(&*host), "{}", job.logged());
}

#[test]
fn old_ffmpeg_fails_the_job_and_names_the_versions() {
    let work = workspace();
    let camera = MockHttpServer::start(|_, _| Some(MockHttpResponse::new(404, "")));
    let ffmpeg = work.path().join("ffmpeg");
    let script = r#"#!/bin/sh
        [ "$1" = -version ] && echo 'ffmpeg version 4.4.2-0ubuntu0.22.04.1 Copyright (c) 2000-2021 the FFmpeg developers' && exit
        echo "Unrecognized option 'fps_mode'." >&2
        exit 1"#;
    std::fs::write(&ffmpeg, script).expect("writable");
    std::fs::set_permissions(&ffmpeg, std::fs::Permissions::from_mode(0o755)).expect("writable");

    let done = EfctlRun::sql(work.path(), &build_job(&camera.url())).env("EDGEFLOW_FFMPEG", &ffmpeg).done();

    assert_ne!(done.code, Some(0), "{done:?}");
    assert!(done.stderr.contains("ffmpeg 4.4 is too old; install version 5.1 or later"), "{done:?}");
}
