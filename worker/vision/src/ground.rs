//! Maps points of an image to a plane, such as the floor, from four points whose positions on it are known.

const ACCEPTED: &str =
    "accepted: four points like '0.1,0.9:0,0 0.9,0.9:6,0 0.7,0.3:6,10 0.3,0.3:0,10', no three of them on a line";

/// A projective transformation (homography) from an image to a plane.
#[derive(Clone, Debug, PartialEq)]
pub struct GroundPlane([[f64; 3]; 3]);

impl GroundPlane {
    /// Parses four pairs `x,y:X,Y`.
    pub fn parse(text: &str) -> Result<GroundPlane, String> {
        let plane = || {
            let numbers = text.split([',', ':', ' ']).filter(|part| !part.is_empty()).take(17);
            let numbers: Vec<f64> = numbers.map(|number| number.parse().ok()).collect::<Option<_>>()?;
            let pairs: [[f64; 4]; 4] = numbers.as_chunks().0.try_into().ok().filter(|_| numbers.len() == 16)?;
            let image = basis(pairs.map(|[x, y, ..]| [x, y, 1.0]))?;
            let ground = basis(pairs.map(|[.., x, y]| [x, y, 1.0]))?;
            // The image's basis is inverted by Cramer's rule.
            let inverse = [0, 1, 2].map(|at| cross(image[(at + 1) % 3], image[(at + 2) % 3]));
            let entry = |row: usize, column: usize| (0..3).map(|at| ground[at][row] * inverse[at][column]).sum::<f64>();
            let size = dot(inverse[0], image[0]);
            let plane = GroundPlane([0, 1, 2].map(|row| [0, 1, 2].map(|column| entry(row, column) / size)));
            // If the horizon runs between the known points, two of them were swapped.
            pairs.iter().all(|[x, y, ..]| plane.locate(*x, *y).is_some()).then_some(plane)
        };

        plane()
            .ok_or_else(|| format!("'{}' describes no plane; {ACCEPTED}", text.chars().take(100).collect::<String>()))
    }

    /// The position on the plane. None for a point at or above the horizon.
    pub fn locate(&self, x: f64, y: f64) -> Option<[f64; 2]> {
        let [across, along, weight] = self.0.map(|row| dot(row, [x, y, 1.0]));
        (weight > 1e-12).then(|| [across / weight, along / weight])
    }
}

/// Scales the first three points so that they add up to the fourth. None if three points are on a line.
fn basis([a, b, c, d]: [[f64; 3]; 4]) -> Option<[[f64; 3]; 3]> {
    let size = dot(a, cross(b, c));
    let weights = [dot(d, cross(b, c)), dot(a, cross(d, c)), dot(a, cross(b, d))].map(|volume| volume / size);
    let scaled = [0, 1, 2].map(|at| [a, b, c][at].map(|value| value * weights[at]));
    weights.iter().all(|weight| (1e-9..1e9).contains(&weight.abs())).then_some(scaled)
}

fn cross(a: [f64; 3], b: [f64; 3]) -> [f64; 3] {
    [a[1] * b[2] - a[2] * b[1], a[2] * b[0] - a[0] * b[2], a[0] * b[1] - a[1] * b[0]]
}

fn dot(a: [f64; 3], b: [f64; 3]) -> f64 {
    a[0] * b[0] + a[1] * b[1] + a[2] * b[2]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corners_and_the_crossing_of_the_diagonals_map_to_the_floor() {
        let plane = GroundPlane::parse("0.1,0.9:0,0 0.9,0.9:6,0 0.7,0.3:6,10 0.3,0.3:0,10").expect("valid");
        for ((x, y), expected) in [((0.9, 0.9), [6.0, 0.0]), ((0.3, 0.3), [0.0, 10.0]), ((0.5, 0.5), [3.0, 5.0])] {
            let found = plane.locate(x, y).expect("below the horizon");
            assert!((found[0] - expected[0]).hypot(found[1] - expected[1]) < 1e-9, "{found:?}");
        }
        assert_eq!(plane.locate(0.5, -0.4), None);
    }

    #[test]
    fn degenerate_points_are_refused() {
        for text in [
            "",
            "0,0:0,0 1,0:1,0 2,0:1,1 0,1:0,1",
            "0,0:0,0 1,0:1,0 1,1:0,1 0,1:1,1",
            "0,0:0,0 1,0:1,0 1,1:1,1 0,1:0,NaN",
        ] {
            assert!(GroundPlane::parse(text).is_err(), "{text}");
        }
    }
}
