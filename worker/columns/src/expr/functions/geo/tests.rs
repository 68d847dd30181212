//! Tests of geometries. `EDGEFLOW_FUZZ_ROUNDS` and `EDGEFLOW_SEED` lengthen and vary the one with mutated input.

use super::*;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// The shape of a U, with a hole in its base.
const YARD: &str = r#"{"type":"Polygon","coordinates":[[[0,0],[6,0],[6,6],[4,6],[4,3],[2,3],[2,6],[0,6],[0,0]],[[1,1],[2,1],[2,2],[1,2],[1,1]]]}"#;
const MIXED: &str = r#"{"type":"GeometryCollection","geometries":[{"type":"MultiPoint","coordinates":[[1,5],[5,5,80]]},
  {"type":"MultiLineString","coordinates":[[[3,1],[5,2]]]},{"type":"MultiPolygon","coordinates":[[[[3,1],[4,1],[4,2],[3,1]]]]}]}"#;

fn geometry(json: &str) -> Geometry {
    wkb::read(&parse(json).unwrap()).unwrap()
}

#[test]
fn concave_areas_exclude_their_notch_their_holes_and_their_boundary() {
    let is_inside = |position: (f64, f64)| contains(&geometry(YARD), &Point::from(position).into());
    assert_eq!(
        [(1.0, 5.0), (3.0, 5.0), (1.5, 1.5), (0.0, 3.0), (7.0, 1.0)].map(is_inside),
        [true, false, false, false, false]
    );
    assert_eq!([(YARD, MIXED), (MIXED, YARD)].map(|(a, b)| contains(&geometry(a), &geometry(b))), [true, false]);
}

#[test]
fn distances_are_metres_to_the_nearest_point() {
    let to = |other: &Geometry, position: (f64, f64)| distance(&Point::from(position).into(), other).map(f64::round);
    assert_eq!(to(&Point::new(179.5, 0.0).into(), (-179.5, 0.0)), Some(111_195.0));
    assert_eq!([(3.0, -1.0), (5.0, 1.0)].map(|position| to(&geometry(YARD), position)), [Some(111_195.0), Some(0.0)]);
}

#[test]
fn invalid_geometries_are_refused_with_their_cause() {
    for (json, cause) in [
        (r#"{"type":"LineString","coordinates":[[1,2],[]]}"#, "fewer than two numbers"),
        (r#"{"type":"Point","coordinates":[52.5,113.4]}"#, "a latitude beyond"),
        (r#"{"type":"Polygon","coordinates":[[[1,2],[1,2]]]}"#, "a ring fewer than 4"),
    ] {
        assert!(parse(json).is_err_and(|error| error.contains(cause)), "{json}: {:?}", parse(json));
    }
    assert_eq!(
        wkb::validate(&[1, 7, 0, 0, 0, 1, 0, 0, 0].repeat(1_000)),
        Err("collections are nested more than 16 deep")
    );
    assert_eq!(wkb::validate(&[1, 2, 0, 0, 0, 255, 255, 255, 255]), Err("it is truncated"));
}

#[test]
fn lines_and_polygons_may_touch_the_boundary_but_not_cross_a_notch_or_cover_a_hole() {
    for (kind, coordinates, expected) in [
        ("LineString", "[[0,0],[6,0],[5,5]]", true),
        ("LineString", "[[0,0],[6,0]]", false),
        ("LineString", "[[1,5],[5,5]]", false),
        ("Polygon", "[[[4,0],[6,0],[6,6],[4,6],[4,0]]]", true),
        ("Polygon", "[[[0,0],[3,0],[3,3],[0,3],[0,0]]]", false),
        ("Polygon", "[[[1,1],[2,1],[2,2],[1,2],[1,1]]]", false),
        ("Polygon", "[[[4,0],[6,2],[6,0],[4,2],[4,0]],[[5,1],[5,1],[5,1],[5,1]]]", true),
    ] {
        let place = geometry(&format!(r#"{{"type":"{kind}","coordinates":{coordinates}}}"#));
        assert_eq!(contains(&geometry(YARD), &place), expected, "{coordinates}");
    }
    assert!(contains(&geometry(YARD), &geometry(YARD)));
}

#[test]
fn mutated_geometries_are_refused_or_usable() {
    let variable = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    let mut rng = SmallRng::seed_from_u64(variable("EDGEFLOW_SEED", 1));
    let samples = [YARD.into(), MIXED.into(), parse(YARD).unwrap(), parse(MIXED).unwrap()];
    let (mut accepted, mut other) = (0, geometry(YARD));
    for round in 1..=variable("EDGEFLOW_FUZZ_ROUNDS", 1) {
        for _ in 0..10_000 {
            let mut bytes = samples.choose(&mut rng).unwrap().clone();
            for _ in 0..rng.random_range(1..4) {
                let (at, from) = (rng.random_range(0..bytes.len()), rng.random_range(0..bytes.len()));
                match rng.random_range(0..4) {
                    0 => bytes[at] = rng.random(),
                    1 => drop(bytes.drain(at..from.clamp(at, at + 16))),
                    _ => bytes[at] = bytes[from],
                }
            }
            let bytes = str::from_utf8(&bytes).ok().and_then(|json| parse(json).ok()).unwrap_or(bytes);
            let Ok(found) = wkb::read(&bytes) else { continue };
            let mut written = Vec::new();
            wkb::write(&found, &mut written);
            assert_eq!(wkb::read(&written).as_ref(), Ok(&found));
            let metres = distance(&found, &other);
            assert!(metres.is_none_or(|metres| metres.is_nan() || metres >= 0.0), "{found:?}");
            std::hint::black_box(contains(&found, &other));
            (accepted, other) = (accepted + 1, found);
        }
        println!("geometries: {} inputs, {accepted} accepted", round * 10_000);
    }
    assert!(accepted > 100);
}
