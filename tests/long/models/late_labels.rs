//! A rollout is decided by labels that arrive a week late.

use crate::full::models::rollouts::{model, outcome, rows, start, until};
use ef_tests::cluster::ClusterProcessId;
use ef_tests::ctl::EfctlClient;
use ef_tests::onnx;

#[test]
fn late_labels_promote_a_harmless_candidate_despite_a_kill_and_stop_a_harmful_one() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let failures = "CREATE VIEW failures AS SELECT id, ts FROM parts WHERE MOD(id, 10) = 0";
    let (mut cluster, _) = start(work.path(), failures, &[model(1.0), model(1.0), onnx::logistic(&[1.0], -66.5)]);
    let roll_out = |ctl: &EfctlClient, version| {
        ctl.efctl(&["model", "rollout", "m", version, "--steps", "50%,100%", "--every", "1ms"]).success();
    };
    roll_out(&cluster, "2");
    until(&cluster, "scoring", |model| rows(model, 2, "errors") > 0);
    cluster.kill(ClusterProcessId::Worker(0));
    cluster.restart(ClusterProcessId::Worker(0));
    let harmless = outcome(&cluster);
    assert_eq!(harmless["kind"], "PROMOTE", "{harmless}");
    roll_out(&cluster, "3");
    let harmful = outcome(&cluster);
    assert!(harmful["message"].as_str().is_some_and(|text| text.contains("stays: guard `wrong`")), "{harmful}");
}
