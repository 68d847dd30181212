//! A site receives a job by its certified name and the labels of its token, whatever else it claims. It gets, and affects,
//! only the models and streams of its own parts.

use super::secured_fleet::{SecuredCloud, assert_stores_no_mark, list_files_with_mark};
use super::site_calls::SiteCaller;
use ef_proto::wire::generated::bridge::up::Body;
use ef_proto::wire::generated::bridge::{Hello, Subscribe};
use ef_proto::wire::generated::control::{ModelReport, ModelUse, Tally};
use ef_tests::fleet::ServeProcess;
use ef_tests::onnx;
use ef_tests::wait::{self, PATIENCE};
use std::collections::BTreeSet;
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

/// Statements with which the selected gateways score rows with a model of the registry.
fn score_at(selector: &str, model: &str) -> String {
    let place = format!("'tier' = 'gateway', 'site.selector' = '{selector}'");
    format!(
        "CREATE TABLE in_{model} (x DOUBLE) WITH ('connector' = 'datagen', 'rows-per-second' = '2', {place});
         CREATE TABLE out_{model} (alerted BOOLEAN) WITH ('connector' = 'blackhole', {place});
         CREATE MODEL {model} INPUT (x DOUBLE) OUTPUT (alerted BOOLEAN) WITH ('provider' = 'registry');
         INSERT INTO out_{model} SELECT alerted FROM ML_PREDICT(TABLE in_{model}, MODEL {model}, DESCRIPTOR(x));"
    )
}

#[test]
fn site_gets_and_affects_only_the_models_of_its_parts() {
    let cloud = SecuredCloud::start(&[]);
    let region = cloud.add_site("north", &[], &["--tier", "regional"]);
    let _gateway = region.child(&cloud.work.path().join("gateway"), "gateway", "north/g");
    let other = cloud.add_site("south", &[], &[]);
    cloud.await_site("north/g", "its connection", |site| site["state"] == "CONNECTED");

    let files = [1.0, 2.0, 3.0].map(|weight| onnx::logistic(&[weight], 0.0));
    for (model, file) in ["model_n", "model_n", "model_s"].into_iter().zip(&files) {
        fs::write(cloud.admin.directory().join("m.onnx"), file).expect("writable");
        cloud.admin.efctl(&["model", "register", model, "m.onnx"]).success();
    }
    let sql = score_at("site=north/*", "model_n") + &score_at("site=south", "model_s");
    cloud.admin.submit("scores", &format!("SET 'execution.checkpointing.interval' = '500 ms'; {sql}"), &[]);

    let describe = |model: &str| cloud.admin.json(&["describe", "model", model]);
    for (model, site) in [("model_n", "north/g"), ("model_s", "south")] {
        let is_used = |used: &serde_json::Value| used["site"] == site && used["version"] == 1;
        let has_arrived = || describe(model)["uses"].as_array().is_some_and(|uses| uses.iter().any(is_used));
        assert!(wait::until(PATIENCE, has_arrived), "{}", describe(model));
    }

    let mut sites = [("north", region, "model_n", "model_s", 0), ("south", other, "model_s", "model_n", 2)];
    for (name, site, own, foreign, own_file) in &mut sites {
        site.kill();
        let caller = SiteCaller::connect(&cloud, site);
        let claim_use = |model: &str, site: &str, job: &str| ModelUse {
            model: model.into(),
            site: site.into(),
            job: job.into(),
            ..ModelUse::default()
        };
        let claim_tally =
            |model: &str, guard: &str| Tally { model: model.into(), guard: guard.into(), rows: 9, ..Tally::default() };
        let (first, _open_stream) = caller.follow_models(ModelReport {
            references: ["model_n@champion", "model_n$2", "model_s@champion"].map(String::from).into(),
            uses: vec![claim_use(own, "", "heard"), claim_use(own, "east", "forged"), claim_use(foreign, "", "forged")],
            tallies: vec![claim_tally(own, "counted"), claim_tally(foreign, "forged")],
            ..ModelReport::default()
        });

        let hashes: Vec<String> = first.versions.into_iter().map(|version| version.sha256).collect();
        assert_eq!((first.model.as_str(), hashes), (*own, vec![ef_registry::sha256(&files[*own_file])]), "{name}");
        for (index, file) in files.iter().enumerate() {
            let expected = if index == *own_file { Ok(file.clone()) } else { Err(tonic::Code::PermissionDenied) };
            assert_eq!(caller.fetch_model(ef_registry::sha256(file)).map_err(|status| status.code()), expected);
        }

        let is_heard = || ["heard", "counted"].iter().all(|word| describe(own).to_string().contains(word));
        assert!(wait::until(PATIENCE, is_heard), "{}", describe(own));
        let shown = format!("{} {}", describe(own), describe(foreign));
        assert!(!shown.contains("forged"), "{shown}");

        let refused = caller.fetch_release("9f".repeat(32)).expect_err("no upgrade is running");
        assert!(refused.message().contains("is not being upgraded"), "{refused}");
    }
}

/// The streams that a site's part of the job could have: one for each of its operators.
fn list_possible_streams(site: &ServeProcess, job: &str) -> BTreeSet<String> {
    let description = site.ctl.json(&["describe", "job", "plants"]);
    let operators = description["operators"].as_array().into_iter().flatten();
    operators.map(|operator| format!("{job}/{}", operator["id"].as_str().expect("an id"))).collect()
}

#[test]
fn site_reaches_only_the_streams_of_its_parts() {
    let cloud = SecuredCloud::start(&[]);
    let [a, b, c] = ["a", "b", "c"].map(|name| cloud.add_site(name, &[], &[]));
    fs::write(cloud.process.ctl.directory().join("in/rules.json"), "{\"n\":1}\n").expect("writable");

    let build_part = |site: &str| {
        let place = format!("'tier' = 'gateway', 'site.selector' = 'site={site}'");
        format!(
            "CREATE TABLE ticks_{site} (n INT, p AS PROCTIME()) WITH ('connector' = 'datagen', 'rows-per-second' = '2',
               'fields.n.min' = '1', 'fields.n.max' = '1', {place});
             CREATE TABLE rules_{site} (n INT, PRIMARY KEY (n) NOT ENFORCED) WITH ('connector' = 'filesystem',
               'path' = 'in', 'format' = 'json', 'source.monitor-interval' = '1 s', 'tier' = 'cloud');
             CREATE TABLE local_{site} (n INT) WITH ('connector' = 'print', 'print-identifier' = 'MARK-joined', {place});
             CREATE TABLE sent_{site} (n INT) WITH ('connector' = 'print', 'print-identifier' = 'from-{site}');
             INSERT INTO local_{site} SELECT r.n FROM ticks_{site} t
               JOIN rules_{site} FOR SYSTEM_TIME AS OF t.p r ON t.n = r.n;
             INSERT INTO sent_{site} SELECT n FROM ticks_{site};"
        )
    };
    let sql = format!("SET 'execution.checkpointing.interval' = '500 ms'; {} {}", build_part("a"), build_part("b"));
    let job = cloud.admin.submit("plants", &sql, &[]);
    for (site, sent) in [(&a, "from-a"), (&b, "from-b")] {
        assert!(wait::until(PATIENCE, || site.read_output().contains("MARK-joined")), "{}", site.tail());
        assert!(wait::until(PATIENCE, || cloud.process.read_output().contains(sent)), "{}", cloud.process.tail());
    }

    let streams = list_possible_streams(&b, &job);
    let count_tables = |caller: &SiteCaller, name: &str| {
        let subscribe =
            |stream: &String| Subscribe { stream: stream.clone(), site: name.into(), ..Subscribe::default() };
        streams.iter().filter(|stream| caller.open_stream(Body::Subscribe(subscribe(stream))).is_ok()).count()
    };
    assert_eq!(count_tables(&SiteCaller::connect(&cloud, &b), "b"), 1);

    // Site `a` takes part in the job, so only the one real stream of `b` is refused. The others do not exist.
    for (name, site, expected_refusals) in [("a", &a, 1), ("c", &c, streams.len())] {
        let caller = SiteCaller::connect(&cloud, site);
        assert_eq!(count_tables(&caller, name), 0, "{name}");

        let errors = streams.iter().map(|stream| {
            let hello = Hello { stream: stream.clone(), site: name.into(), ..Hello::default() };
            caller.open_stream(Body::Hello(hello)).expect_err("the stream is not its own")
        });
        let refusals = errors.filter(|error| error.message().contains("no part of site")).count();
        assert_eq!(refusals, expected_refusals, "{name}");
    }
}
