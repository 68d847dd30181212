//! Checkpoints in S3 over a link so slow that their transfer outlasts the request timeout.

use crate::full::recovery::object_stores::{NAMES, by};
use ef_tests::proxy::{LinkConditions, LinkProxy, ProxyDirection};
use ef_tests::s3::TestS3Server;
use ef_tests::seed::seed;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

#[test]
fn state_slower_than_request_timeout_is_uploaded_and_restored() {
    let seed = seed();
    let mut rng = SmallRng::seed_from_u64(seed);
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    std::fs::create_dir(work.join("names")).expect("writable");
    let rows: String = (0..200_000)
        .map(|_| format!("{{\"name\":\"{:032x}\",\"ts\":\"2026-03-14 07:00:00\"}}\n", rng.random::<u128>()))
        .collect();
    std::fs::write(work.join("names/a.ndjson"), rows).expect("writable");
    let server = TestS3Server::start();
    let proxy = LinkProxy::start(server.address(), seed);
    let slow = LinkConditions { bytes_per_second: Some(1 << 20), ..LinkConditions::default() };
    proxy.set(ProxyDirection::ToServer, slow);
    proxy.set(ProxyDirection::ToClient, slow);
    for backend in ["memory", "rocksdb"] {
        let sql = format!("SET 'state.backend' = '{backend}';{NAMES}");
        let newest =
            || server.objects().into_iter().rfind(|key| key.starts_with(backend) && key.ends_with("/manifest"));
        let bytes = |key: &String| std::fs::metadata(server.file(key)).map_or(0, |file| file.len());
        let state = || server.objects().iter().filter(|key| key.starts_with(backend)).map(bytes).sum::<u64>();
        for _ in 0..2 {
            let before = newest();
            let mut running = by(&server, proxy.address(), work, &sql, backend).start().expect("efctl starts");
            // Wait for a new checkpoint with more than 3 MiB of state, which the job's next run then has to restore.
            running.until(|| newest() > before && state() > 3 << 20).expect("a checkpoint of all names comes");
            running.signal(libc::SIGINT);
            let done = running.wait().expect("it stops");
            assert_eq!(done.code, Some(130), "EDGEFLOW_SEED={seed} on {backend}: {}", done.stderr);
        }
    }
}
