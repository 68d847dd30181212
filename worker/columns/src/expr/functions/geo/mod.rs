//! The functions ST_POINT, ST_GEOMFROMGEOJSON, ST_CONTAINS and ST_DISTANCE, and the index for joins on ST_CONTAINS.
//!
//! As in GeoJSON, edges are straight lines in longitude and latitude. Distances are in metres on a sphere.

mod containment;
mod wkb;

use crate::expr::value::{ColumnOrConstant, Kernel, build};
use arrow_array::builder::BinaryBuilder;
use arrow_array::types::Float64Type;
use arrow_array::{ArrayRef, BinaryArray, BooleanArray, Float64Array};
use containment::contains;
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;
use geo::{BoundingRect, Closest, CoordsIter, Distance, Geometry, Haversine, HaversineClosestPoint, Intersects, Point};
use geojson::{GeoJson, GeometryValue};
use rstar::primitives::{GeomWithData, Rectangle};
use rstar::{AABB, RTree};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

pub(super) fn kernel(function: Builtin) -> Kernel {
    match function {
        Builtin::StPoint => Box::new(points),
        Builtin::StGeomFromGeoJson => Box::new(parse_all),
        Builtin::StContains => Box::new(|args, rows| {
            let mut pairs = GeometryPairs::new(args);
            let each = (0..rows).map(|row| Ok(pairs.get(row)?.map(|(area, place)| contains(area, place))));
            Ok(Arc::new(each.collect::<Result<BooleanArray, String>>()?))
        }),
        _ => Box::new(|args, rows| {
            let mut pairs = GeometryPairs::new(args);
            build::<Float64Type>(rows, &DataType::Float64, |row| Ok(pairs.get(row)?.and_then(|(a, b)| distance(a, b))))
        }),
    }
}

/// ST_POINT. The result is NULL for a position that is not on earth, as receivers report before their first fix.
fn points(args: &[ColumnOrConstant], rows: usize) -> Result<ArrayRef, String> {
    let longitudes = args[0].cells::<Float64Array>();
    let latitudes = args[1].cells::<Float64Array>();
    let mut out = BinaryBuilder::new();
    let mut bytes = Vec::new();
    for row in 0..rows {
        let point =
            longitudes.get(row).zip(latitudes.get(row)).map(Point::from).filter(|point| wkb::is_on_earth(point.0));
        bytes.clear();
        point.iter().for_each(|point| wkb::write(&Geometry::Point(*point), &mut bytes));
        out.append_option(point.map(|_| &bytes));
    }
    Ok(Arc::new(out.finish()))
}

/// ST_GEOMFROMGEOJSON. After a join the same few strings repeat, so each is parsed once per batch.
fn parse_all(args: &[ColumnOrConstant], rows: usize) -> Result<ArrayRef, String> {
    let strings = args[0].texts();
    let mut out = BinaryBuilder::new();
    let mut parsed: HashMap<&str, Vec<u8>> = HashMap::new();
    for row in 0..rows {
        match strings.get(row).map(|json| parsed.entry(json)) {
            None => out.append_null(),
            Some(Entry::Occupied(known)) => out.append_value(known.get()),
            Some(Entry::Vacant(new)) => {
                let excerpt: String = new.key().chars().take(60).collect();
                let bytes = parse(new.key()).map_err(|cause| format!("'{excerpt}' is not valid GeoJSON: {cause}"))?;
                out.append_value(new.insert(bytes));
            }
        }
    }
    Ok(Arc::new(out.finish()))
}

/// Converts a GeoJSON geometry, feature or feature collection to WKB.
fn parse(json: &str) -> Result<Vec<u8>, String> {
    let document: GeoJson = json.parse().map_err(|error: geojson::Error| error.to_string())?;
    let geometries: Vec<&geojson::Geometry> = match &document {
        GeoJson::Geometry(geometry) => vec![geometry],
        GeoJson::Feature(feature) => feature.geometry.iter().collect(),
        GeoJson::FeatureCollection(all) => all.features.iter().flat_map(|feature| &feature.geometry).collect(),
    };
    if !geometries.iter().all(|geometry| has_whole_positions(&geometry.value)) {
        return Err("a position has fewer than two numbers".into());
    }

    let mut bytes = Vec::new();
    wkb::write(&Geometry::try_from(document).map_err(|error| error.to_string())?, &mut bytes);
    wkb::validate(&bytes)?;
    Ok(bytes)
}

fn has_whole_positions(value: &GeometryValue) -> bool {
    let is_whole = |position: &geojson::Position| position.len() >= 2;
    match value {
        GeometryValue::Point { coordinates } => is_whole(coordinates),
        GeometryValue::MultiPoint { coordinates } | GeometryValue::LineString { coordinates } => {
            coordinates.iter().all(is_whole)
        }
        GeometryValue::MultiLineString { coordinates } | GeometryValue::Polygon { coordinates } => {
            coordinates.iter().flatten().all(is_whole)
        }
        GeometryValue::MultiPolygon { coordinates } => coordinates.iter().flatten().flatten().all(is_whole),
        GeometryValue::GeometryCollection { geometries } => {
            geometries.iter().all(|part| has_whole_positions(&part.value))
        }
    }
}

/// Decodes two columns of geometries. A value that equals the previous row's is not decoded again.
struct GeometryPairs<'a> {
    args: &'a [ColumnOrConstant],
    last: [Option<(&'a [u8], Geometry)>; 2],
}

impl<'a> GeometryPairs<'a> {
    fn new(args: &'a [ColumnOrConstant]) -> GeometryPairs<'a> {
        GeometryPairs { args, last: [None, None] }
    }

    fn get(&mut self, row: usize) -> Result<Option<(&Geometry, &Geometry)>, String> {
        for (arg, last) in self.args.iter().zip(&mut self.last) {
            let Some(bytes) = arg.cells::<BinaryArray>().get(row) else { return Ok(None) };
            if last.as_ref().is_none_or(|(known, _)| !arg.is_constant() && *known != bytes) {
                *last = Some((bytes, wkb::read(bytes)?));
            }
        }
        let [a, b] = &self.last;
        Ok(a.as_ref().zip(b.as_ref()).map(|((_, a), (_, b))| (a, b)))
    }
}

/// `None` if a geometry is empty.
fn distance(a: &Geometry, b: &Geometry) -> Option<f64> {
    let to = |geometry: &Geometry, point: Point| match geometry.haversine_closest_point(&point) {
        Closest::Intersection(_) => Some(0.0),
        Closest::SinglePoint(closest) => Some(Haversine.distance(point, closest)),
        Closest::Indeterminate => None,
    };

    match (a, b) {
        (Geometry::Point(a), Geometry::Point(b)) => Some(Haversine.distance(*a, *b)),
        _ if a.intersects(b) => Some(0.0),
        (Geometry::Point(point), other) | (other, Geometry::Point(point)) => to(other, *point),
        // One end of the shortest connection between two geometries that do not cross is a vertex.
        _ => {
            let from_a = a.coords_iter().filter_map(|vertex| to(b, vertex.into()));
            from_a.chain(b.coords_iter().filter_map(|vertex| to(a, vertex.into()))).min_by(f64::total_cmp)
        }
    }
}

/// An R-tree over a column of areas, which finds those that contain a place.
pub struct AreaIndex(RTree<GeomWithData<Rectangle<[f64; 2]>, (u32, Geometry)>>);

impl AreaIndex {
    pub fn new(areas: &BinaryArray) -> Result<AreaIndex, String> {
        let mut entries = Vec::new();
        for (row, bytes) in (0..).zip(areas) {
            let Some(area) = bytes.map(wkb::read).transpose()? else { continue };
            let Some(bounds) = area.bounding_rect() else { continue };
            let bounds = Rectangle::from_corners(bounds.min().into(), bounds.max().into());
            entries.push(GeomWithData::new(bounds, (row, area)));
        }
        Ok(AreaIndex(RTree::bulk_load(entries)))
    }

    /// Appends the rows of the areas that contain `place` to `found`, in ascending order.
    pub fn containing(&self, place: &[u8], found: &mut Vec<u32>) -> Result<(), String> {
        let place = wkb::read(place)?;
        let before = found.len();
        let Some(vertex) = place.coords_iter().next() else { return Ok(()) };
        let near = self.0.locate_in_envelope_intersecting(AABB::from_point(vertex.into()));
        found.extend(near.filter(|area| contains(&area.data.1, &place)).map(|area| area.data.0));
        found[before..].sort_unstable();
        Ok(())
    }
}

#[cfg(test)]
mod tests;
