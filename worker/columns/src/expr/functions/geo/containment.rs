//! Whether one geometry contains another.
//!
//! The library's `relate` panics on some invalid geometries, and so does its validation. Here, the edges of each geometry are cut
//! where they meet those of the other, so that every piece is entirely inside it, outside it or on its edge.

use geo::coordinate_position::CoordPos;
use geo::line_intersection::{LineIntersection, line_intersection};
use geo::{BoundingRect, Contains, Coord, CoordinatePosition, Geometry, Intersects, Line, LinesIter};

/// The place has no point outside the area, and at least one that is not on its boundary.
pub(super) fn contains(area: &Geometry, place: &Geometry) -> bool {
    match (area, place) {
        (_, Geometry::Point(point)) => area.contains(point),
        (Geometry::GeometryCollection(parts), _) => parts.iter().any(|part| contains(part, place)),
        (_, Geometry::GeometryCollection(parts)) => !parts.is_empty() && parts.iter().all(|part| contains(area, part)),
        (_, Geometry::MultiPolygon(parts)) => {
            !parts.0.is_empty() && parts.iter().all(|part| contains(area, &part.clone().into()))
        }
        (_, Geometry::MultiPoint(points)) => {
            points.iter().all(|point| area.intersects(point)) && points.iter().any(|point| area.contains(point))
        }
        _ if !area.bounding_rect().zip(place.bounding_rect()).is_some_and(|(a, b)| a.intersects(&b)) => false,
        _ => {
            let found = positions(place, area);
            let is_covered = !found.is_empty() && !found.contains(&CoordPos::Outside);
            match (is_polygonal(area), is_polygonal(place)) {
                (false, is_polygon) => is_covered && !is_polygon,
                (true, false) => is_covered && found.contains(&CoordPos::Inside),
                // The place must not surround a hole, nor be one.
                (true, true) => {
                    is_covered
                        && !positions(area, place).contains(&CoordPos::Inside)
                        && (found.contains(&CoordPos::Inside)
                            || inner_point(place).is_some_and(|it| area.contains(&it)))
                }
            }
        }
    }
}

fn is_polygonal(geometry: &Geometry) -> bool {
    matches!(geometry, Geometry::Polygon(_) | Geometry::MultiPolygon(_))
}

fn edges(geometry: &Geometry) -> Vec<Line> {
    let mut edges: Vec<Line> = match geometry {
        Geometry::LineString(line) => line.lines_iter().collect(),
        Geometry::MultiLineString(lines) => lines.lines_iter().collect(),
        Geometry::Polygon(polygon) => polygon.lines_iter().collect(),
        Geometry::MultiPolygon(polygons) => polygons.lines_iter().collect(),
        _ => Vec::new(),
    };
    edges.retain(|edge| edge.start != edge.end);
    edges
}

/// Where each piece of the edges of `geometry` lies relative to `other`.
fn positions(geometry: &Geometry, other: &Geometry) -> Vec<CoordPos> {
    let borders = edges(other);
    let mut found = Vec::new();
    for edge in edges(geometry) {
        let Coord { x, y } = edge.delta();
        let fraction =
            |at: Coord| if x.abs() > y.abs() { (at.x - edge.start.x) / x } else { (at.y - edge.start.y) / y };
        let mut cuts = vec![0.0, 1.0];
        let mut shared = Vec::new();

        for meeting in borders.iter().filter_map(|border| line_intersection(edge, *border)) {
            match meeting {
                LineIntersection::SinglePoint { intersection, .. } => cuts.push(fraction(intersection)),
                LineIntersection::Collinear { intersection } => {
                    let a = fraction(intersection.start);
                    let b = fraction(intersection.end);
                    cuts.extend([a, b]);
                    shared.push(a.min(b)..=a.max(b));
                }
            }
        }

        cuts.sort_by(f64::total_cmp);
        cuts.dedup();
        // The middle of a shared piece is rounded, and may miss the edge that it lies on.
        found.extend(cuts.windows(2).map(|ends| ends[0].midpoint(ends[1])).map(|middle| {
            if shared.iter().any(|piece| piece.contains(&middle)) {
                CoordPos::OnBoundary
            } else {
                other.coordinate_position(&(edge.start + edge.delta() * middle))
            }
        }));
    }
    found
}

/// A point inside a polygon, right beside one of its edges.
fn inner_point(polygon: &Geometry) -> Option<Coord> {
    let beside = |edge: Line| {
        let middle = (edge.start + edge.end) / 2.0;
        let step = Coord { x: -edge.dy(), y: edge.dx() } * 1e-6;
        [middle + step, middle - step]
    };
    edges(polygon).into_iter().flat_map(beside).find(|point| polygon.contains(point))
}
