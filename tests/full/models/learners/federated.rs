//! Federated learning over real sites gives the central model, although no input value leaves a site.

use super::*;
use std::collections::HashSet;
use std::io::Read;

/// The five inputs of AI4I and the label.
pub type Row = [f64; 6];

/// Fits a logistic regression with an L2 penalty of 1 to standardized rows. Returns the intercept and the weights.
pub fn central(rows: &[Row]) -> Vec<f64> {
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
pub fn has_input(bytes: &[u8], rows: &[Row]) -> bool {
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

pub fn job(table_options: &str, model_options: &str, sink_tier: &str) -> String {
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
