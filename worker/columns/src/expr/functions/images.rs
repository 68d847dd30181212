//! The functions IMAGE_WIDTH, IMAGE_HEIGHT, IMAGE_JPEG, IMAGE_CROP, IMAGE_RANGE, IMAGE_DRAW, IMAGE_BLUR and TO_GROUND.
//!
//! Bytes that are not a valid image give NULL and are counted. A changed JPEG or PPM keeps its format; others become PNG.

use super::{LiteralArguments, ParsedArgumentCache};
use crate::expr::value::{ColumnOrConstant, Kernel};
use crate::images::{DetectionsReader, ImageFault, PixelPermit, report_fault};
use arrow_array::builder::BinaryBuilder;
use arrow_array::{ArrayRef, BinaryArray, Float64Array, Int32Array, StructArray};
use ef_proto::function::Builtin;
use ef_proto::model_steps::SampleRange;
use ef_proto::schema::{DataType, Field};
use ef_vision::{BoundingBox, Canvas, GroundPlane, ImageHeader, ImageKind, JPEG_QUALITY, RgbImage};
use std::sync::Arc;

/// A small JPEG can become a huge one, and a column holds at most 2 GiB.
const RESULT_BYTES_MAX: usize = 1 << 30;

pub(super) fn kernel(function: Builtin, ty: &DataType, literals: &LiteralArguments) -> Result<Kernel, String> {
    Ok(match (function, ty) {
        (Builtin::ToGround, DataType::Row(fields)) => to_ground(fields, literals)?,
        (Builtin::ImageWidth | Builtin::ImageHeight, _) => Box::new(move |args, rows| {
            let images = args[0].cells::<BinaryArray>();
            let sizes =
                (0..rows).map(|row| Some(report_unreadable(function, ImageHeader::read(images.get(row)?))?.size()));
            let side =
                |(width, height): (usize, usize)| (if function == Builtin::ImageWidth { width } else { height }) as i32;
            Ok(Arc::new(sizes.map(|size| size.map(side)).collect::<Int32Array>()))
        }),
        _ => Box::new(move |args, rows| {
            let mut out = BinaryBuilder::new();
            for row in 0..rows {
                out.append_option(
                    read_range(function, args, row)?.and_then(|range| change_image(function, args, row, range)),
                );
                if out.values_slice().len() > RESULT_BYTES_MAX {
                    return Err("the images of one batch take more than 1 GB".into());
                }
            }
            Ok(Arc::new(out.finish()))
        }),
    })
}

fn report_unreadable<T>(function: Builtin, result: Result<T, String>) -> Option<T> {
    if let Err(cause) = &result {
        let name = function.name().trim_start_matches(Builtin::PREFIX).to_ascii_uppercase();
        report_fault(ImageFault::Unreadable(format!("{name}: {cause}")));
    }
    result.ok()
}

/// The range in which a function decodes its image. None if a bound is NULL.
fn read_range(function: Builtin, args: &[ColumnOrConstant], row: usize) -> Result<Option<SampleRange>, String> {
    if function != Builtin::ImageRange {
        return Ok(Some(SampleRange::Full));
    }
    let [_, black, white] = args else { return Ok(Some(SampleRange::Auto)) };

    match [black, white].map(|bound| bound.cells::<Float64Array>().get(row)) {
        [Some(black), Some(white)] if black < white => Ok(Some(SampleRange::Between(black as f32, white as f32))),
        [Some(black), Some(white)] => Err(format!("the range is {black} to {white}; accepted: black below white")),
        _ => Ok(None),
    }
}

fn change_image(function: Builtin, args: &[ColumnOrConstant], row: usize, range: SampleRange) -> Option<Vec<u8>> {
    let number = |at: usize| args[at].cells::<Float64Array>().get(row);
    let bytes = args[0].cells::<BinaryArray>().get(row)?;
    let header = report_unreadable(function, ImageHeader::read(bytes))?;
    let kind = header.kind;

    let _permit = PixelPermit::acquire(&header);
    let image = report_unreadable(function, RgbImage::decode_in_range(bytes, &header, range))?;
    if header.is_deep
        && let Some(fault) = ImageFault::check_contrast(&header, &image)
    {
        report_fault(fault);
    }

    let image = match function {
        Builtin::ImageRange if header.is_deep => image,
        Builtin::ImageRange => return Some(bytes.to_vec()),
        Builtin::ImageJpeg if args.len() == 1 && kind == ImageKind::Jpeg => return Some(bytes.to_vec()),
        Builtin::ImageJpeg if args.len() == 1 => return Some(image.encode(ImageKind::Jpeg, JPEG_QUALITY)),
        Builtin::ImageJpeg => return Some(image.encode(ImageKind::Jpeg, (number(1)? as u8).clamp(1, 100))),
        Builtin::ImageCrop => {
            let [x1, y1, x2, y2] = [number(1)?, number(2)?, number(3)?, number(4)?].map(|share| share as f32);
            image.cropped(Some(BoundingBox { x1, y1, x2, y2 }).filter(|area| area.is_valid())?)?
        }
        // Without objects there is no result, so an image that no detector has seen never counts as blurred.
        _ => {
            let objects = DetectionsReader::new(args[1].array()).get(if args[1].is_constant() { 0 } else { row })?;
            let mut canvas = Canvas::new(image);
            for object in &objects {
                if function == Builtin::ImageBlur { canvas.blur(object.area) } else { canvas.object(object) }
            }
            canvas.finish()
        }
    };
    Some(image.encode(kind, JPEG_QUALITY))
}

fn to_ground(fields: &[Field], literals: &LiteralArguments) -> Result<Kernel, String> {
    let fixed = literals.text(2).map(GroundPlane::parse).transpose()?;
    let fields = fields.iter().map(Field::to_arrow).collect::<Vec<_>>();
    Ok(Box::new(move |args, rows| {
        let xs = args[0].cells::<Float64Array>();
        let ys = args[1].cells::<Float64Array>();
        let texts = args[2].texts();
        let mut planes = ParsedArgumentCache::new(fixed.as_ref(), GroundPlane::parse);
        let mut points = Vec::with_capacity(rows);
        for row in 0..rows {
            points.push(match (xs.get(row), ys.get(row), texts.get(row)) {
                (Some(x), Some(y), Some(text)) => planes.of(text)?.locate(x, y),
                _ => None,
            });
        }

        let column = |at: usize| {
            Arc::new(points.iter().map(|point| point.map(|point| point[at])).collect::<Float64Array>()) as ArrayRef
        };
        let valid = points.iter().map(Option::is_some).collect();
        Ok(Arc::new(StructArray::new(fields.clone().into(), vec![column(0), column(1)], Some(valid))))
    }))
}
