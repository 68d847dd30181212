//! A site receives a job by its certified name and the labels of its token, whatever else it claims.

use super::secured_fleet::{SecuredCloud, assert_stores_no_mark, list_files_with_mark};
use ef_tests::fleet::ServeProcess;
use ef_tests::wait::{self, PATIENCE};
use std::fs;

const KEY: &str = "MARK-key-of-plant-b";
const RULE: &str = "MARK-rule-of-plant-b";

/// Submits a job for the selected gateways, which join their rows with a table from the cloud.
fn submit_job_for(cloud: &SecuredCloud, selector: &str) {
    let rules = cloud.process.ctl.directory().join("in/rules.json");
    fs::write(rules, format!("{{\"n\":1,\"rule\":\"{RULE}\"}}\n")).expect("writable");

    let place = format!("'tier' = 'gateway', 'site.selector' = '{selector}'");
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '500 ms';
         CREATE TABLE ticks (n INT, p AS PROCTIME()) WITH ('connector' = 'datagen', 'rows-per-second' = '2',
           'fields.n.min' = '1', 'fields.n.max' = '1', {place});
         CREATE TABLE rules (n INT, rule STRING, PRIMARY KEY (n) NOT ENFORCED) WITH ('connector' = 'filesystem',
           'path' = 'in', 'format' = 'json', 'source.monitor-interval' = '1 s', 'tier' = 'cloud');
         CREATE TABLE shown (rule STRING) WITH ('connector' = 'print', 'print-identifier' = '${{api_key}}', {place});
         INSERT INTO shown SELECT rule FROM ticks JOIN rules FOR SYSTEM_TIME AS OF ticks.p ON ticks.n = rules.n;"
    );
    cloud.admin.submit("rules", &sql, &["-D", &format!("api_key={KEY}")]);
}

#[track_caller]
fn assert_only_owner_gets_job(cloud: &SecuredCloud, owner: &ServeProcess, others: &[(&str, &ServeProcess)]) {
    assert!(wait::until(PATIENCE, || owner.read_output().contains(RULE)), "{}", owner.tail());
    assert!(!list_files_with_mark(&owner.ctl.directory().join("data"), KEY).is_empty(), "the search finds the key");

    for (name, site) in others {
        cloud.await_site(name, "an empty list of jobs", |site| site["jobs"].as_array().is_some_and(Vec::is_empty));
        assert_stores_no_mark(site.ctl.directory(), &[KEY, RULE]);
    }
}

#[test]
fn label_or_tier_does_not_give_a_site_the_jobs_of_another_name() {
    let cloud = SecuredCloud::start(&[]);
    let owner = cloud.add_site("plant-b/1", &["--site", "plant-b/*"], &[]);
    let labelled = cloud.add_site("plant-a/2", &["--site", "plant-a/*"], &["--label", "site=plant-b/1"]);
    let region = cloud.add_site("plant-a/3", &["--site", "plant-a/*"], &["--tier", "regional"]);

    submit_job_for(&cloud, "site=plant-b/*");
    assert_only_owner_gets_job(&cloud, &owner, &[("plant-a/2", &labelled), ("plant-a/3", &region)]);
}

#[test]
fn labels_of_a_token_cannot_be_changed() {
    let cloud = SecuredCloud::start(&[]);
    let owner = cloud.add_site("b1", &["--label", "plant=b"], &[]);
    let mut labelled = cloud.add_site("a1", &["--label", "plant=a"], &["--label", "plant=b", "--label", "line=3"]);
    let region = cloud.add_site("a2", &["--label", "plant=a"], &["--tier", "regional"]);
    cloud.await_site("a1", "its labels", |site| site["labels"] == serde_json::json!({"plant": "a", "line": "3"}));

    submit_job_for(&cloud, "plant=b");
    assert_only_owner_gets_job(&cloud, &owner, &[("a1", &labelled), ("a2", &region)]);

    for change in ["plant=b", "plant-"] {
        let refused = cloud.admin.efctl(&["label", "site", "a1", change]);
        assert!(refused.code != Some(0) && refused.stderr.contains("fixes its label `plant`"), "{refused:?}");
    }

    // A site of an earlier release does not store the labels of its token, and reports its own.
    labelled.kill();
    let path = labelled.ctl.directory().join("data/parent/identity.json");
    let mut identity: serde_json::Value = serde_json::from_slice(&fs::read(&path).expect("stored")).expect("JSON");
    identity.as_object_mut().and_then(|fields| fields.remove("labels")).expect("it has labels");
    fs::write(path, identity.to_string()).expect("writable");
    labelled.restart();

    assert!(wait::until(PATIENCE, || labelled.tail().contains("fixes the label plant=a")), "{}", labelled.tail());
    assert_stores_no_mark(labelled.ctl.directory(), &[KEY, RULE]);
}
