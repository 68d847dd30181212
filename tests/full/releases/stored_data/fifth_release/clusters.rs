//! The data directories of a cluster, of a cloud and its site, and of the two ends of a bridge.

use super::ResumedSample;
use crate::full::releases::stored_data::rows;
use ef_tests::wait::PATIENCE;

const COORDINATOR: &str = "127.0.0.1:21700";

#[test]
fn cluster_resumes_with_its_packs_savepoints_and_learned_models() {
    ResumedSample::isolate("cluster", |sample| {
        sample.start(&format!("ef-coordinator --data-dir coordinator --state state --listen {COORDINATOR}"));
        for (name, port) in [("w1", 21706), ("w2", 21708)] {
            let addresses = format!("--coordinator {COORDINATOR} --data-listen 127.0.0.1:{port}");
            sample.start(&format!("ef-worker --data-dir {name} --slots 20 {addresses}"));
        }
        let ctl = sample.connect(COORDINATOR);
        ctl.wait_state("running", "RUNNING", PATIENCE);
        assert_eq!(ctl.savepoints("running").expect("the coordinator responds").len(), 1);

        ctl.efctl(&["resume", "stopped", "-p", "3"]).success();
        sample.await_rows(ResumedSample::read_rows);

        // The sample has four versions of each model, and the remaining input gives three more.
        for (model, verdict) in [("failure", "champion"), ("noise", "held back")] {
            let read_history = || ctl.efctl(&["model", "history", model]).success().stdout;
            let has_verdict = |version| read_history().contains(&format!("version {version} is {verdict}"));
            assert!(sample.await_condition(|_| has_verdict(7)) && (1..7).all(has_verdict), "{}", read_history());
        }
    });
}

#[test]
fn site_resumes_offline_and_then_sends_its_backlog() {
    ResumedSample::isolate("fleet", |sample| {
        let sirens = sample.expected.iter().filter(|row| row.starts_with(r#"{"of":"sirens""#)).count();
        sample.start("efctl serve --data-dir site --slots 32 --listen 127.0.0.1:21702");
        assert!(sample.await_condition(|sample| rows(&sample.home.join("out/sirens")).len() == sirens));

        sample.start(&format!("efctl serve --data-dir cloud --slots 32 --listen {COORDINATOR}"));
        sample.await_rows(ResumedSample::read_rows);
    });
}

/// The cloud of this build sends its own form of the job, which must not cost the site its state or its backlog.
#[test]
fn site_resumes_below_a_cloud_that_is_already_running() {
    ResumedSample::isolate("fleet", |sample| {
        sample.start(&format!("efctl serve --data-dir cloud --slots 32 --listen {COORDINATOR}"));
        sample.connect(COORDINATOR).wait_state("fleet", "RUNNING", PATIENCE);

        sample.start("efctl serve --data-dir site --slots 32 --listen 127.0.0.1:21702");
        sample.await_rows(ResumedSample::read_rows);
    });
}

#[test]
fn bridge_sends_its_backlog() {
    ResumedSample::isolate("bridge", |sample| {
        sample.start("efctl run bridge-receiver.sql --state-dir receiver");
        sample.start("efctl run bridge-sender.sql --state-dir sender");
        sample.await_rows(ResumedSample::read_rows);
    });
}
