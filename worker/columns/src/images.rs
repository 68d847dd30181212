//! Columns of images and of DETECTIONS.

mod faults;
mod memory;

pub use faults::{ImageFault, report_fault, set_fault_handler};
pub use memory::{PixelPermit, reserve_pixels};

use arrow_array::cast::AsArray;
use arrow_array::types::Float32Type;
use arrow_array::{Array, ArrayRef, Float32Array, ListArray, StringArray, StructArray};
use arrow_buffer::OffsetBuffer;
use arrow_schema::DataType as Arrow;
use ef_proto::schema::{DataType, Field};
use ef_vision::{BoundingBox, Detection};
use std::sync::{Arc, LazyLock};

/// The number of cores that this process may use.
pub fn cores() -> usize {
    static CORES: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
    *CORES
}

/// The most images in a batch: enough for all cores, and no more, because a barrier waits behind them.
pub fn batch_images() -> usize {
    cores().clamp(4, 16)
}

/// Builds a column of DETECTIONS. None is NULL: there was no image.
pub fn detections_column(rows: &[Option<Vec<Detection<String>>>]) -> ArrayRef {
    let objects = || rows.iter().flatten().flatten();
    let floats =
        |of: fn(&Detection<String>) -> f32| Arc::new(Float32Array::from_iter_values(objects().map(of))) as ArrayRef;
    let labels = Arc::new(objects().map(|object| Some(&object.label)).collect::<StringArray>());
    let sides = [floats(|it| it.area.x1), floats(|it| it.area.y1), floats(|it| it.area.x2), floats(|it| it.area.y2)];
    let columns = [labels, floats(|it| it.score)].into_iter().chain(sides).collect();
    let items = StructArray::new(DataType::detection_fields().iter().map(Field::to_arrow).collect(), columns, None);
    let Arrow::List(item) = DataType::detections().to_arrow() else { unreachable!("DETECTIONS is an ARRAY") };
    let offsets = OffsetBuffer::from_lengths(rows.iter().map(|objects| objects.as_ref().map_or(0, Vec::len)));
    Arc::new(ListArray::new(item, offsets, Arc::new(items), Some(rows.iter().map(Option::is_some).collect())))
}

/// Reads the rows of a column of DETECTIONS.
pub struct DetectionsReader<'a> {
    lists: &'a ListArray,
    items: &'a StructArray,
}

impl<'a> DetectionsReader<'a> {
    pub fn new(column: &'a ArrayRef) -> DetectionsReader<'a> {
        let lists = column.as_list::<i32>();
        DetectionsReader { lists, items: lists.values().as_struct() }
    }

    /// The objects of a row; None for NULL. An object without a whole box is left out, and a missing score counts as 1.
    pub fn get(&self, row: usize) -> Option<Vec<Detection<&'a str>>> {
        let labels = self.items.column(0).as_string::<i32>();
        let numbers = [1, 2, 3, 4, 5].map(|field| self.items.column(field).as_primitive::<Float32Type>());
        let object = |at: usize| {
            let [score, x1, y1, x2, y2] = numbers.map(|numbers| numbers.is_valid(at).then(|| numbers.value(at)));
            let label = if labels.is_valid(at) { labels.value(at) } else { "" };
            let area = BoundingBox { x1: x1?, y1: y1?, x2: x2?, y2: y2? };
            self.items.is_valid(at).then_some(Detection { label, score: score.unwrap_or(1.0), area })
        };
        let items = self.lists.value_offsets()[row] as usize..self.lists.value_offsets()[row + 1] as usize;
        self.lists.is_valid(row).then(|| items.filter_map(object).collect())
    }
}
