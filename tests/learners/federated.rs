//! Federated learning over real sites gives the central model, although no input value leaves a site.

use super::*;
use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::jobs::await_site;
use ef_tests::proxy::LinkProxy;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::wiretap::wiretap;
use std::collections::HashSet;
use std::io::Read;
use std::sync::{Arc, Mutex};

/// The five inputs of AI4I and the label.
type Row = [f64; 6];

/// Fits a logistic regression with an L2 penalty of 1 to standardized rows. Returns the intercept and the weights.
fn central(rows: &[Row]) -> Vec<f64> {
    let mean = |of: &dyn Fn(&Row) -> f64| rows.iter().map(of).sum::<f64>() / rows.len() as f64;
    let means = [0, 1, 2, 3, 4].map(|at| mean(&|row| row[at]));
    let deviations = [0, 1, 2, 3, 4].map(|at| mean(&|row| (row[at] - means[at]).powi(2)).sqrt());
    let input = |row: &Row, at: usize| if at == 0 { 1.0 } else { (row[at - 1] - means[at - 1]) / deviations[at - 1] };
    let (mut weights, mut margins) = (vec![0.0; 6], vec![0f64; rows.len()]);
    // Coordinate descent, which shares nothing with the product's method.
    for at in (0..6).cycle().take(6 * 400) {
        let (mut gradient, mut curvature) = (weights[at], 1.0);
        for (row, margin) in rows.iter().zip(&margins) {
            let probability = 1.0 / (1.0 + (-margin).exp());
            gradient += (probability - row[5]) * input(row, at);
            curvature += probability * (1.0 - probability) * input(row, at).powi(2);
        }
        let step = (-gradient / curvature).clamp(-0.5, 0.5);
        weights[at] += step;
        margins.iter_mut().zip(rows).for_each(|(margin, row)| *margin += step * input(row, at));
    }
    weights
}

/// Whether the bytes have a temperature or a torque as DOUBLE, or the two temperatures of a row as FLOATs or in text.
fn has_input(bytes: &[u8], rows: &[Row]) -> bool {
    let doubles = rows.iter().flat_map(|row| [row[0], row[1], row[3]]).filter(|value| (2.0 * value).fract() != 0.0);
    let floats = rows.iter().map(|row| [row[0], row[1]].map(|value| (value as f32).to_le_bytes()).concat());
    let text = rows.iter().map(|row| format!("{:.1},{:.1}", row[0], row[1]).as_bytes()[..8].to_vec());
    let marks: HashSet<Vec<u8>> = doubles.map(|value| value.to_le_bytes().to_vec()).chain(floats).chain(text).collect();
    [bytes, &decompressed(bytes)].concat().windows(8).any(|bytes| marks.contains(bytes))
}

/// Tries the link's two compressions at each offset. Of a column of DOUBLEs, this gives the first values.
fn decompressed(bytes: &[u8]) -> Vec<u8> {
    let mut found = Vec::new();
    for rest in (0..bytes.len()).map(|at| &bytes[at..]) {
        if rest.starts_with(&[0x28, 0xb5, 0x2f, 0xfd]) {
            let _ = zstd::Decoder::new(rest).and_then(|frame| frame.single_frame().read_to_end(&mut found));
        }
        let mut numbers = [0f64; 256];
        let read = pco::wrapped::FileDecompressor::new(rest).and_then(|(file, rest)| {
            let (mut chunk, rest) = file.chunk_decompressor::<f64, _>(rest)?;
            chunk.page_decompressor(rest, numbers.len())?.read(&mut numbers)
        });
        found.extend(numbers.iter().filter(|_| read.is_ok()).flat_map(|number| number.to_le_bytes()));
    }
    found
}

fn job(table_options: &str, model_options: &str, sink_tier: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE machines ({AI4I_INPUTS}, failed INT) WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv',
           'source.monitor-interval' = '100 ms', 'tier' = 'gateway' {table_options});
         CREATE MODEL failure INPUT ({AI4I_INPUTS}) OUTPUT (p DOUBLE)
         WITH ('provider' = 'learn', 'algorithm' = 'logistic-regression', 'publish.interval' = '100 ms' {model_options});
         CREATE TABLE o WITH ('connector' = 'blackhole', 'tier' = '{sink_tier}') AS
         SELECT p FROM ML_LEARN(TABLE machines, MODEL failure, DESCRIPTOR(failed), {AI4I_COLUMNS});"
    )
}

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
        let newest = || cloud.ctl.try_json(&["model", "describe", "failure"])?["versions"].as_array()?.last().cloned();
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
    cloud.ctl.efctl(&["cancel", &id]).success();
    cloud.ctl.submit("central", &job("", "", "cloud"), &[]);
    assert!(wait::until(PATIENCE, heard_input));
}

#[test]
fn federated_job_without_sites_publishes_the_model_of_its_rows() {
    let work = workspace();
    let declared = |function: &str| {
        format!(
            "{} CREATE MODEL m INPUT (x DOUBLE, y DOUBLE) OUTPUT (z DOUBLE)
             WITH ('provider' = 'learn', 'algorithm' = 'linear-regression', 'federated' = 'true');
             CREATE VIEW v AS SELECT x, y, 100 + 3 * x - 2 * y AS label FROM t;
             SELECT ML_MAE(label, z) AS error FROM {function} DESCRIPTOR(x, y));",
            counted(500, 1, FAST)
        )
    };
    rows(work.path(), &declared("ML_LEARN(TABLE v, MODEL m, DESCRIPTOR(label),"));
    let error = rows(work.path(), &declared("ML_PREDICT(TABLE v, MODEL m,")).pop().map(|row| number(&row, "error"));
    assert!(error.is_some_and(|error| error < 1e-4), "{error:?}");
}
