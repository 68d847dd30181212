//! Cameras with TLS get their password only after their certificate is verified.

use super::{pattern, workspace};
use crate::full::connectors::web_tls::start_https_server;
use ef_tests::servers::TestCertificates;
use ef_tests::servers::mediamtx::{PASSWORD, RtspCamera, USER};
use ef_tests::{EfctlRun, RunningEfctl};
use std::net::Ipv4Addr;
use std::path::Path;

const REFUSAL: &str = "the server's certificate is refused: it is not trusted; put its issuer's certificate";

fn start_job(directory: &Path, url: &str, trusted: Option<&Path>) -> RunningEfctl {
    let ca = trusted.map(|path| format!(", 'tls.ca.pem' = '{}'", std::fs::read_to_string(path).expect("readable")));
    let sql = format!(
        "CREATE TABLE frames (image BYTES) WITH ('connector' = 'camera', 'url' = '{url}', 'username' = '{USER}',
           'password' = '${{secret:camera}}'{});
         SELECT IMAGE_WIDTH(image) AS width FROM frames;",
        ca.unwrap_or_default()
    );
    EfctlRun::sql(directory, &sql).env("EDGEFLOW_SECRET_CAMERA", PASSWORD).start().expect("efctl starts")
}

fn await_output(job: &mut RunningEfctl, file: &Path, text: &str) {
    job.until(|| std::fs::read_to_string(file).is_ok_and(|output| output.contains(text))).expect(text);
}

#[test]
fn rtsps_camera_is_read_only_with_its_certificate() {
    let work = workspace();
    pattern(&work.path().join("loop.mp4"), 5, "-pix_fmt yuv420p -g 10 -bf 0");
    let made = TestCertificates::make().expect("openssl makes them");
    let own = made.self_signed("factory-name").expect("openssl makes it");
    let camera = RtspCamera::start_with_tls(&work.path().join("loop.mp4"), Some(own.clone()));

    let mut refusing = start_job(work.path(), &camera.tls_url(), None);
    await_output(&mut refusing, &work.path().join(".stderr"), REFUSAL);
    drop(refusing);

    let mut reading = start_job(work.path(), &camera.tls_url(), Some(&own.0));
    await_output(&mut reading, &work.path().join(".stdout"), "\"width\":");
}

#[test]
fn https_camera_gets_no_request_unless_it_is_trusted() {
    let work = workspace();
    let [ours, others] = [(); 2].map(|()| TestCertificates::make().expect("openssl makes them"));
    let (url, requests) = start_https_server(Ipv4Addr::LOCALHOST, &ours.server(), &ours.server_key());
    let read_requests = || requests.lock().expect("no panic").clone();

    let mut refusing = start_job(work.path(), &url, Some(&others.authority()));
    await_output(&mut refusing, &work.path().join(".stderr"), "the server's certificate is refused");
    drop(refusing);
    assert_eq!(read_requests(), "");

    let mut trusting = start_job(work.path(), &url, Some(&ours.authority()));
    let host = format!("Host: {}", url.trim_start_matches("https://"));
    trusting.until(|| read_requests().contains(&host)).expect("the camera gets a request for its own address");
}
