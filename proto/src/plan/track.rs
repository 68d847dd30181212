//! `TRACK` and `CROSSINGS`: operators that follow objects through a camera's frames. Both work on each key's rows as they
//! arrive, and count a row that is not newer than the last of its key as late.

use super::explain::{column_names, name};
use super::validate::column;
use super::*;

/// The operator for `TRACK`. For each confirmed object in a frame it emits the input columns, then [`Track::added`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Track {
    pub keys: Vec<usize>,
    pub time: usize,
    /// The column of type DETECTIONS.
    pub objects: usize,
    pub settings: TrackerSettings,
}

/// When a track begins and ends.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrackerSettings {
    /// An object with a lower score can continue a track, but starts none.
    pub min_score: f64,
    /// A track is confirmed when it was seen in this many frames in a row.
    pub min_frames: u32,
    /// A track ends when its object has not been seen for longer.
    pub keep_ms: u64,
}

/// The operator for `CROSSINGS`. It emits the first row after each crossing of a line, then the direction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Crossings {
    /// The PARTITION BY columns, and last the column with the line.
    pub keys: Vec<usize>,
    pub time: usize,
    /// The DOUBLE columns with the position.
    pub x: usize,
    pub y: usize,
    /// Positions that are closer to the line are ignored, so that jitter does not count.
    pub margin: f64,
    /// A key's last position is forgotten when it has had no row for longer.
    pub keep_ms: u64,
}

/// The segment at which `CROSSINGS` counts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CountingLine {
    pub from: [f64; 2],
    pub to: [f64; 2],
}

impl Track {
    /// The columns that `TRACK` appends, for a time column of this type.
    pub fn added(time: &DataType) -> Vec<Field> {
        let columns = [
            ("track", DataType::Int64),
            ("first_seen", time.clone()),
            ("is_new", DataType::Boolean),
            ("x", DataType::Float32),
            ("y", DataType::Float32),
        ];
        DataType::detection_fields().into_iter().chain(columns.map(|(name, ty)| Field::new(name, ty, true))).collect()
    }
}

impl DescribeOperator for Track {
    fn facts(&self) -> OperatorProperties {
        OperatorProperties {
            sql: "a TRACK",
            ..OperatorProperties::new(vec![InputRequirement::by_key(self.keys.iter().copied(), false)])
        }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        OutputColumn::picked(input, &self.keys, "key")?;
        let time = column(input, self.time, "time")?;
        if !time.is_timestamp() || !column(input, self.objects, "objects")?.is_detections() {
            return Err("TRACK needs a timestamp and DETECTIONS".into());
        }
        let added =
            Track::added(time).into_iter().map(|field| OutputColumn::made(field.ty, vec![self.objects], "TRACK({})"));
        Ok(OutputColumn::passed(0, input, input.len()).chain(added).collect())
    }

    fn identity(&self) -> String {
        format!("track {:?} {} {}", self.keys, self.time, self.objects)
    }

    fn label(&self, _: &Schema) -> String {
        "Track".into()
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        format!("Track({}, keys=[{}])", name(&inputs[0], self.objects), column_names(&inputs[0], &self.keys))
    }
}

impl DescribeOperator for Crossings {
    fn facts(&self) -> OperatorProperties {
        let input = InputRequirement::by_key(self.keys.iter().copied(), false);
        OperatorProperties { sql: "a CROSSINGS", ..OperatorProperties::new(vec![input]) }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        let position = vec![self.x, self.y];
        let has_line =
            OutputColumn::picked(input, &self.keys, "key")?.last().is_some_and(|line| line.ty == DataType::String);
        let has_position =
            OutputColumn::picked(input, &position, "position")?.iter().all(|it| it.ty == DataType::Float64);
        if !(has_line && has_position && column(input, self.time, "time")?.is_timestamp()) {
            return Err("CROSSINGS needs a timestamp, two DOUBLEs and a STRING".into());
        }
        let direction = OutputColumn::made(DataType::Int32, position, "CROSSINGS({})");
        Ok(OutputColumn::passed(0, input, input.len()).chain([direction]).collect())
    }

    fn identity(&self) -> String {
        format!("crossings {:?} {} {} {}", self.keys, self.time, self.x, self.y)
    }

    fn label(&self, _: &Schema) -> String {
        "Crossings".into()
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        format!(
            "Crossings({}, keys=[{}])",
            column_names(&inputs[0], &[self.x, self.y]),
            column_names(&inputs[0], &self.keys)
        )
    }
}

impl CountingLine {
    /// Parses `x,y x,y`.
    pub fn parse(text: &str) -> Result<CountingLine, String> {
        let numbers = text.split([',', ' ']).filter(|part| !part.is_empty()).take(5);
        match numbers.map(|number| number.parse().ok().filter(|it: &f64| it.is_finite())).collect::<Vec<_>>()[..] {
            [Some(x1), Some(y1), Some(x2), Some(y2)] if (x1, y1) != (x2, y2) => {
                Ok(CountingLine { from: [x1, y1], to: [x2, y2] })
            }
            _ => Err(format!(
                "'{}' is not a line; accepted: two different points like '0.2,0.6 0.8,0.6'",
                text.chars().take(60).collect::<String>()
            )),
        }
    }

    /// The distance of a point from the segment.
    pub fn distance(&self, [x, y]: [f64; 2]) -> f64 {
        let dx = self.to[0] - self.from[0];
        let dy = self.to[1] - self.from[1];
        let x = x - self.from[0];
        let y = y - self.from[1];
        let along = ((x * dx + y * dy) / (dx * dx + dy * dy)).clamp(0.0, 1.0);
        (x - along * dx).hypot(y - along * dy)
    }

    /// The direction in which a step cuts the segment: 1 to the right hand of someone in the image who looks from its first
    /// point to its second, -1 to the left. A point exactly on the line counts as left of it.
    pub fn crossing(&self, before: [f64; 2], after: [f64; 2]) -> Option<i32> {
        let turn =
            |a: [f64; 2], b: [f64; 2], c: [f64; 2]| (b[0] - a[0]) * (c[1] - a[1]) - (b[1] - a[1]) * (c[0] - a[0]);
        let [was_right, is_right] = [before, after].map(|point| turn(self.from, self.to, point) > 0.0);
        let is_between_ends = turn(before, after, self.from) * turn(before, after, self.to) <= 0.0;
        (was_right != is_right && is_between_ends).then_some(if is_right { 1 } else { -1 })
    }
}
