//! `QuantizeLinear` as ONNX defines it. tract's own operator turns a very large value into the smallest integer, multiplies by
//! the scale's reciprocal, which rounds some values the other way, and ignores the attribute `output_dtype`. tract also folds
//! the operators before its own into a lookup table, even those that read a whole row.

use tract_onnx::model::ParsingContext;
use tract_onnx::pb::NodeProto;
use tract_onnx::pb::tensor_proto::DataType;
use tract_onnx::prelude::*;
use tract_onnx::tract_hir::internal::*;

pub const OPERATOR: &str = "QuantizeLinear";

/// Adding and subtracting this rounds a small number half to even. Unlike `f32::round_ties_even`, that vectorizes on all
/// processors.
const ROUNDING_OFFSET: f32 = (3 << 22) as f32;

pub fn build(_: &ParsingContext, node: &NodeProto) -> TractResult<(Box<dyn InferenceOp>, Vec<String>)> {
    ensure!(node.get_attr_opt::<i64>("block_size")?.unwrap_or(0) == 0, "blocked quantization is not supported");

    let default_type = match DataType::try_from(node.get_attr_opt::<i32>("output_dtype")?.unwrap_or(0))? {
        DataType::Undefined | DataType::Uint8 => DatumType::U8,
        DataType::Int8 => DatumType::I8,
        other => bail!("quantization to {other:?} is not supported"),
    };
    let axis = node.get_attr_opt("axis")?.unwrap_or(1);
    Ok((expand(Quantize { axis, default_type }), vec![]))
}

/// Its inputs are the values, the scales and, optionally, the zero points.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Quantize {
    /// The axis along which several scales apply.
    axis: i64,
    /// The type of the output if there are no zero points.
    default_type: DatumType,
}

impl Quantize {
    /// Returns how many consecutive values share a scale.
    fn count_values_per_scale(&self, shape: &[usize], scale_count: usize) -> TractResult<usize> {
        if scale_count == 1 {
            return Ok(shape.iter().product());
        }

        let axis = usize::try_from(if self.axis < 0 { self.axis + shape.len() as i64 } else { self.axis })?;
        ensure!(shape.get(axis) == Some(&scale_count), "{scale_count} scales do not fit axis {axis} of {shape:?}");
        Ok(shape[axis + 1..].iter().product())
    }

    /// `narrow` converts an integer in `range` to the output's type.
    fn quantize<T: Datum>(&self, inputs: &[TValue], range: [f32; 2], narrow: impl Fn(i32) -> T) -> TractResult<Tensor> {
        let values = inputs[0].cast_to::<f32>()?;
        let values = values.try_as_plain_ram()?.as_slice::<f32>()?;
        let scales = inputs[1].try_as_plain_ram()?.as_slice::<f32>()?;
        let zero_points = match inputs.get(2) {
            Some(tensor) => tensor.cast_to::<f32>()?.try_as_plain_ram()?.as_slice::<f32>()?.to_vec(),
            None => vec![0.0],
        };
        ensure!([1, scales.len()].contains(&zero_points.len()), "the numbers of scales and zero points differ");

        let run_length = self.count_values_per_scale(inputs[0].shape(), scales.len())?.max(1);
        let parameters = scales.iter().zip(zero_points.iter().cycle()).cycle();
        let mut integers = Vec::with_capacity(values.len());
        for (run, (scale, zero_point)) in values.chunks(run_length).zip(parameters) {
            let [lowest, highest] = range.map(|bound| bound - zero_point);
            integers.extend(run.iter().map(|value| {
                let steps = (value / scale).clamp(lowest, highest);
                narrow((steps + ROUNDING_OFFSET - ROUNDING_OFFSET + zero_point) as i32)
            }));
        }

        tensor1(&integers).into_shape(inputs[0].shape())
    }
}

impl Expansion for Quantize {
    fn name(&self) -> StaticName {
        OPERATOR.into()
    }

    fn rules<'r, 'p: 'r, 's: 'r>(
        &'s self,
        solver: &mut Solver<'r>,
        inputs: &'p [TensorProxy],
        outputs: &'p [TensorProxy],
    ) -> InferenceResult {
        ensure!(matches!(inputs.len(), 2 | 3), "expected 2 or 3 inputs, found {}", inputs.len());
        check_output_arity(outputs, 1)?;

        solver.equals(&inputs[1].datum_type, DatumType::F32)?;
        match inputs.get(2) {
            Some(zero_points) => solver.equals(&outputs[0].datum_type, &zero_points.datum_type)?,
            None => solver.equals(&outputs[0].datum_type, self.default_type)?,
        }
        solver.equals(&inputs[0].shape, &outputs[0].shape)
    }

    fn wire(&self, prefix: &str, model: &mut TypedModel, inputs: &[OutletId]) -> TractResult<TVec<OutletId>> {
        model.wire_node(prefix, self.clone(), inputs)
    }
}

impl Op for Quantize {
    fn name(&self) -> StaticName {
        OPERATOR.into()
    }

    op_as_typed_op!();
}

impl EvalOp for Quantize {
    op_out_of_plan!();

    fn eval(&self, _: &EvalContext, inputs: TVec<TValue>) -> TractResult<TVec<TValue>> {
        let output = match inputs.get(2).map_or(self.default_type, |zero_points| zero_points.datum_type()) {
            DatumType::U8 => self.quantize(&inputs, [0.0, 255.0], |integer| integer as u8)?,
            DatumType::I8 => self.quantize(&inputs, [-128.0, 127.0], |integer| integer as i8)?,
            other => bail!("quantization to {other:?} is not supported"),
        };
        Ok(tvec!(output.into_tvalue()))
    }
}

impl TypedOp for Quantize {
    fn output_facts(&self, inputs: &[&TypedFact]) -> TractResult<TVec<TypedFact>> {
        let output_type = inputs.get(2).map_or(self.default_type, |zero_points| zero_points.datum_type);
        Ok(tvec!(output_type.fact(inputs[0].shape.clone())))
    }

    as_op!();
}
