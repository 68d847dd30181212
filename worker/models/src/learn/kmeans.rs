//! Sequential k-means (MacQueen). Each cluster stores its row count and its centre. The centre is the mean of its rows
//! until the count exceeds 1 / rate; after that, old rows decay.
//!
//! The first distinct rows become the centres. They may all come from one operating mode, so a row that is far from all
//! centres replaces one of the two centres that are closest to each other.

use super::{NEVER, dot, index_of_highest_score};
use crate::model::{OnnxGraphWriter, TensorValues};

/// A row starts a new cluster if its squared distance from every centre exceeds this many times the squared distance
/// between the two closest centres.
const FAR: f64 = 9.0;

fn distance(left: &[f64], right: &[f64]) -> f64 {
    left.iter().zip(right).map(|(left, right)| (left - right).powi(2)).sum()
}

/// The negative squared distance of the row from each centre.
pub fn nearness(clusters: &[f64], row: &[f64], out: &mut [f64]) {
    for (cluster, out) in clusters.chunks_exact(1 + row.len()).zip(out) {
        *out = if cluster[0] > 0.0 { -distance(&cluster[1..], row) } else { NEVER };
    }
}

pub fn learn(clusters: &mut [f64], row: &[f64], rate: f64, scores: &mut [f64]) {
    nearness(clusters, row, scores);
    let length = 1 + row.len();
    let nearest = index_of_highest_score(scores);
    let empty = clusters.chunks_exact(length).position(|cluster| cluster[0] == 0.0);
    let chosen = match empty {
        Some(empty) if scores[nearest] < 0.0 => empty,
        Some(_) => nearest,
        None => merge_closest(clusters, length, -scores[nearest]).unwrap_or(nearest),
    };
    let cluster = &mut clusters[chosen * length..][..length];
    cluster[0] += 1.0;

    let step = rate.max(cluster[0].recip());
    cluster[1..].iter_mut().zip(row).for_each(|(centre, value)| *centre += step * (value - *centre));
}

/// If a row is far enough from all cluster centres to start a new cluster (see `FAR`), merges the two closest clusters
/// to make space, and returns the freed index.
fn merge_closest(clusters: &mut [f64], length: usize, row_distance: f64) -> Option<usize> {
    let centre = |at: usize| &clusters[at * length + 1..][..length - 1];
    let pairs = (1..clusters.len() / length).flat_map(|second| (0..second).map(move |first| (first, second)));
    let apart = pairs.map(|(first, second)| (distance(centre(first), centre(second)), first, second));
    let (_, first, second) =
        apart.min_by(|a, b| a.0.total_cmp(&b.0)).filter(|(apart, ..)| row_distance > FAR * apart)?;
    let (before, freed) = clusters.split_at_mut(second * length);
    let kept = &mut before[first * length..][..length];
    let freed = &mut freed[..length];
    kept[0] += freed[0];

    let step = freed[0] / kept[0];
    kept[1..].iter_mut().zip(&freed[1..]).for_each(|(centre, other)| *centre += step * (other - *centre));
    freed.fill(0.0);
    Some(second)
}

/// Exports the model as ONNX. The nearest centre `c` has the highest `2 c·x − c·c`. Both `c` and `x` are taken relative
/// to the first centre, because `f32` would lose the difference between large numbers.
pub fn write(
    mut writer: OnnxGraphWriter,
    clusters: &[f64],
    inputs: usize,
    labels: &TensorValues,
    has_distance: bool,
) -> Vec<u8> {
    let origin = &clusters[1..=inputs];
    writer.scale(origin.iter().copied(), vec![1.0; inputs]);
    let mut coefficients = Vec::new();
    let mut intercepts = Vec::new();
    for cluster in clusters.chunks_exact(1 + inputs) {
        let centre: Vec<f64> = cluster[1..].iter().zip(origin).map(|(centre, origin)| centre - origin).collect();
        intercepts.push(if cluster[0] > 0.0 { -dot(&centre, &centre) } else { NEVER });
        coefficients.extend(centre.iter().map(|centre| 2.0 * centre));
    }

    let row = writer.current();
    writer.classifier(&coefficients, &intercepts, labels, None);
    if !has_distance {
        return writer.file();
    }

    writer.look_up(&Vec::from_iter(coefficients.iter().map(|doubled| doubled / 2.0)), inputs);
    writer.combine("Sub", &row);
    writer.norm(inputs, 1.0);
    writer.output("distance", 1)
}
