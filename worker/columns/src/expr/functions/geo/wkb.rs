//! Well-Known Binary (OGC Simple Features), the representation of geometries in BYTES columns. Only two dimensions.

use geo::{Coord, Geometry, GeometryCollection, LineString, MultiLineString, MultiPoint, MultiPolygon, Point, Polygon};

/// The deepest nesting of geometry collections.
const DEPTH_MAX: usize = 16;
/// PostGIS sets this flag in the type if a spatial reference id follows.
const HAS_SRID: u32 = 0x2000_0000;

pub fn is_on_earth(coord: Coord) -> bool {
    coord.x.abs() <= 180.0 && coord.y.abs() <= 90.0
}

pub fn write(geometry: &Geometry, out: &mut Vec<u8>) {
    fn header(kind: u32, count: Option<usize>, out: &mut Vec<u8>) {
        out.push(1);
        out.extend(kind.to_le_bytes());
        out.extend(count.iter().flat_map(|count| (*count as u32).to_le_bytes()));
    }

    fn coords(coords: &[Coord], out: &mut Vec<u8>) {
        coords.iter().flat_map(|coord| [coord.x, coord.y]).for_each(|value| out.extend(value.to_le_bytes()));
    }

    fn parts<T: Clone + Into<Geometry>>(kind: u32, parts: &[T], out: &mut Vec<u8>) {
        header(kind, Some(parts.len()), out);
        parts.iter().for_each(|part| write(&part.clone().into(), out));
    }

    match geometry {
        Geometry::Point(point) => {
            header(1, None, out);
            coords(&[point.0], out);
        }
        Geometry::LineString(line) => {
            header(2, Some(line.0.len()), out);
            coords(&line.0, out);
        }
        Geometry::Polygon(polygon) => {
            header(3, Some(1 + polygon.interiors().len()), out);
            for ring in [polygon.exterior()].into_iter().chain(polygon.interiors()) {
                out.extend((ring.0.len() as u32).to_le_bytes());
                coords(&ring.0, out);
            }
        }
        Geometry::MultiPoint(all) => parts(4, &all.0, out),
        Geometry::MultiLineString(all) => parts(5, &all.0, out),
        Geometry::MultiPolygon(all) => parts(6, &all.0, out),
        Geometry::GeometryCollection(all) => parts(7, &all.0, out),
        Geometry::Line(line) => write(&LineString::from(line).into(), out),
        Geometry::Rect(rect) => write(&rect.to_polygon().into(), out),
        Geometry::Triangle(triangle) => write(&triangle.to_polygon().into(), out),
    }
}

pub fn read(bytes: &[u8]) -> Result<Geometry, String> {
    validate(bytes).map_err(|cause| {
        format!(
            "the bytes are not a geometry: {cause}; accepted: the result of ST_POINT or ST_GEOMFROMGEOJSON, or 2D WKB"
        )
    })
}

/// Like [`read`], but the error is only the cause.
pub fn validate(bytes: &[u8]) -> WkbResult<Geometry> {
    let mut reader = WkbReader { rest: bytes, is_big_endian: false };
    let geometry = reader.geometry(0)?;
    if reader.rest.is_empty() { Ok(geometry) } else { Err("more bytes follow its end") }
}

type WkbResult<T> = Result<T, &'static str>;

struct WkbReader<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
}

impl WkbReader<'_> {
    /// The next `N` bytes, in little-endian order.
    fn take<const N: usize>(&mut self) -> WkbResult<[u8; N]> {
        let (mut bytes, rest) =
            self.rest.split_first_chunk().map(|(bytes, rest)| (*bytes, rest)).ok_or("it is truncated")?;
        if self.is_big_endian {
            bytes.reverse();
        }
        self.rest = rest;
        Ok(bytes)
    }

    fn coord(&mut self) -> WkbResult<Coord> {
        let coord = Coord { x: f64::from_le_bytes(self.take()?), y: f64::from_le_bytes(self.take()?) };
        if is_on_earth(coord) { Ok(coord) } else { Err("a longitude is beyond ±180, or a latitude beyond ±90") }
    }

    fn counted<T>(&mut self, mut item: impl FnMut(&mut Self) -> WkbResult<T>) -> WkbResult<Vec<T>> {
        (0..u32::from_le_bytes(self.take()?)).map(|_| item(self)).collect()
    }

    fn line(&mut self, points_min: usize) -> WkbResult<LineString> {
        let coords = self.counted(Self::coord)?;
        if coords.len() < points_min {
            Err("a line has fewer than 2 points, or a ring fewer than 4")
        } else {
            Ok(LineString(coords))
        }
    }

    fn parts<T: TryFrom<Geometry>>(&mut self, depth: usize) -> WkbResult<Vec<T>> {
        self.counted(|reader| reader.geometry(depth + 1)?.try_into().map_err(|_| "a part has the wrong type"))
    }

    fn geometry(&mut self, depth: usize) -> WkbResult<Geometry> {
        if depth > DEPTH_MAX {
            return Err("collections are nested more than 16 deep");
        }

        self.is_big_endian = match self.take()? {
            [order @ (0 | 1)] => order == 0,
            _ => return Err("its byte order is neither 0 nor 1"),
        };

        let kind = u32::from_le_bytes(self.take()?);
        if kind & HAS_SRID != 0 {
            self.take::<4>()?;
        }

        Ok(match kind & !HAS_SRID {
            1 => Point(self.coord()?).into(),
            2 => self.line(2)?.into(),
            3 => {
                let mut rings = self.counted(|reader| reader.line(4))?.into_iter();
                Polygon::new(rings.next().ok_or("a polygon has no ring")?, rings.collect()).into()
            }
            4 => MultiPoint(self.parts(depth)?).into(),
            5 => MultiLineString(self.parts(depth)?).into(),
            6 => MultiPolygon(self.parts(depth)?).into(),
            7 => Geometry::GeometryCollection(GeometryCollection(self.parts(depth)?)),
            _ => return Err("its type is unknown, or has more than two dimensions"),
        })
    }
}
