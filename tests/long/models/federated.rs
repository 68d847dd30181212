//! Federated learning over three sites reaches the central model despite faults.

use crate::full::models::learners::federated::{Row, central, has_input, job};
use crate::full::models::learners::workspace;
use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::jobs::await_site;
use ef_tests::proxy::LinkProxy;
use ef_tests::shared;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::wiretap::wiretap;
use serde_json::Value;
use std::sync::{Arc, Mutex};

#[test]
#[ignore = "needs ../shared"]
fn three_sites_reach_the_central_weights_despite_a_cut_link_and_kills() {
    let text = shared::text(&shared::folder().join("data/ai4i2020.csv"));
    let parse = |line: &str| {
        [3, 4, 5, 6, 7, 8].map(|at| line.split(',').nth(at).and_then(|it| it.parse().ok()).expect("a number"))
    };
    let all: Vec<Row> =
        (1..).zip(text.lines().skip(1)).filter(|(id, _)| id % 5 != 0).map(|(_, line)| parse(line)).collect();
    // The sites differ: each has one range of tool wear.
    let own =
        [0, 1, 2].map(|site| Vec::from_iter(all.iter().copied().filter(|row| (row[4] as usize / 72).min(2) == site)));
    let (work, heard, names) = (workspace(), Arc::new(Mutex::new(Vec::new())), ["a", "b", "c"]);
    let mut cloud = ServeProcess::start(&work.path().join("cloud"), &[]);
    let tap = wiretap(cloud.address, heard.clone());
    let links = names.map(|_| LinkProxy::start(tap, 0));
    let mut sites = [0, 1, 2].map(|at| {
        let parent = format!("http://{}", links[at].address());
        ServeProcess::start(
            &work.path().join(names[at]),
            &["--tier", "gateway", "--site", names[at], "--parent", &parent],
        )
    });
    names.iter().for_each(|name| await_site(&cloud, name, "its connection", |site| site["state"] == "CONNECTED"));
    let feed = |site: usize, file: &str, rows: &[Row]| {
        let (lines, directory) =
            (rows.iter().map(|row| row.map(|it| it.to_string()).join(",") + "\n"), work.path().join(names[site]));
        std::fs::write(directory.join(file), lines.collect::<String>()).expect("writable");
        std::fs::rename(directory.join(file), directory.join("in").join(file)).expect("writable");
    };
    let await_version = |cloud: &ServeProcess, rows: usize, weights: &[f64]| {
        let newest = || cloud.ctl.try_json(&["describe", "model", "failure"])?["versions"].as_array()?.last().cloned();
        let error = |version: &Value| {
            let found = version["parameters"].as_array().into_iter().flatten().skip(11).filter_map(Value::as_f64);
            found.zip(weights).map(|(found, central)| (found - central).abs()).fold(0.0, f64::max)
        };
        let found =
            wait::found(PATIENCE, || newest().filter(|it| it["metrics"]["rows"] == rows as f64 && error(it) < 1e-5));
        let found = found.unwrap_or_else(|| panic!("{rows} rows, {weights:?}: {:?}\n{}", newest(), cloud.tail()));
        println!("version {} has {rows} rows, and is within {:e} of {weights:.4?}", found["number"], error(&found));
    };
    let residency = ", 'residency.columns' = 'air,process,rpm,torque,wear'";
    let id = cloud.ctl.submit("federated", &job(residency, ", 'federated' = 'true'", "gateway"), &[]);
    (0..3).for_each(|site| feed(site, "1.csv", &own[site][..1000]));
    await_version(&cloud, 3000, &[]);

    // The offline site counts with its last sums, and the others do not wait for it.
    links[2].cut();
    (0..3).for_each(|site| feed(site, "2.csv", &own[site][1000..]));
    sites[0].restart();
    await_version(&cloud, own[0].len() + own[1].len() + 1000, &[]);
    sites[2].restart();
    cloud.restart();
    sites[1].restart();
    links[2].heal();
    await_version(&cloud, 8000, &central(&all));

    sites[2].kill();
    await_site(&cloud, "c", "its absence", |site| site["state"] != "CONNECTED");
    cloud.ctl.efctl(&["delete", "site", "c"]).success();
    await_version(&cloud, own[0].len() + own[1].len(), &central(&own[..2].concat()));
    let heard_input = || {
        let heard = heard.lock().expect("no panic").clone();
        has_input(&heard, &all)
    };
    println!("the sites have sent {} bytes", heard.lock().expect("no panic").len());
    assert!(!heard_input());

    // The wiretap does find the rows of a learner that is not federated.
    cloud.ctl.efctl(&["cancel", &id, "--force"]).success();
    cloud.ctl.submit("central", &job("", "", "cloud"), &[]);
    assert!(wait::until(PATIENCE, heard_input));
}
