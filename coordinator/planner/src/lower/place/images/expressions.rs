//! Computes what the result of an expression reveals of a table's data, so that images can be kept from leaving their
//! tier.
//!
//! Each dependency has a [`Derivation`], in the order `Exact`, `Whole`, `Cropped`, `Piece`, `Influence`.
//! `derive_dependencies(d)` raises an operand's dependencies to at least `d`: `TO_BASE64(image)` is the `Whole` image.
//! `influences_beyond(d)` drops those up to `d` as harmless: `MD5(image)` reveals nothing, but the digest of a
//! `Piece`, such as one byte, does.
//!
//! A function that is not listed here, such as a user-defined one, may reveal any piece of its arguments.

use super::value::Derivation::{Cropped, Exact, Influence, Piece, Whole};
use super::value::{Blurring, Dependency, Derivation, RecordPart, ValueId, ValueLineage};
use crate::lower::graph::columns::as_string_literal;
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue, UnaryOp};
use ef_proto::function::{Builtin, Family, module};
use ef_proto::schema::DataType;
use std::collections::BTreeSet;
use std::mem::discriminant;

const DIGESTS: [&str; 8] = ["md5", "ef_sha1", "sha224", "sha256", "sha384", "sha512", "ef_sha2", "ef_hash_code"];

/// The longest header before an encoded image, such as `data:image/jpeg;base64,`.
const HEADER_CHARS_MAX: i64 = 64;

/// Computes the lineage of expressions, and records what they use as images.
#[derive(Default)]
pub struct ExpressionTracer {
    /// The parts of tables that reach an image function or an image model.
    pub images: BTreeSet<RecordPart>,
    unique_ids: u64,
}

impl ExpressionTracer {
    /// Returns an id that no other value has.
    pub fn create_id(&mut self) -> ValueId {
        self.unique_ids += 1;
        ValueId::new(self.unique_ids)
    }

    pub fn trace_exprs(&mut self, exprs: &[Expr], columns: &[ValueLineage]) -> Vec<ValueLineage> {
        exprs.iter().map(|expr| self.trace_expr(expr, columns)).collect()
    }

    pub fn trace_expr(&mut self, expr: &Expr, columns: &[ValueLineage]) -> ValueLineage {
        let values: Vec<ValueLineage> =
            expr.children().into_iter().map(|child| self.trace_expr(child, columns)).collect();
        let id = self.derive_result_id(expr, &values);

        let result = match &expr.kind {
            // Only the row kind has no lineage.
            ExprKind::Column(column) => columns.get(*column).cloned().unwrap_or_default(),
            ExprKind::Cast { input, .. } if input.ty == expr.ty => values[0].clone(),
            ExprKind::Field { index, .. } if *index < values[0].fields.len() => values[0].fields[*index].clone(),
            ExprKind::Call { function, args } => match Builtin::by_name(function) {
                Some(builtin) if takes_image(builtin) => self.trace_image_call(builtin, id, &values),
                Some(Builtin::MakeRow) => {
                    let row = ValueLineage::new(id, derive_all_dependencies(&values, Whole));
                    let fields = values.into_iter().map(|field| ValueLineage { fields: Vec::new(), ..field });
                    ValueLineage { fields: fields.collect(), ..row }
                }
                _ => ValueLineage::new(id, trace_call(function, args, &values)),
            },
            _ => ValueLineage::new(id, trace_operation(expr, &values)),
        };
        result.limit_to_what_type_can_hold(&expr.ty)
    }

    /// Equal operations on equal operands get equal ids. A call that may be nondeterministic gets a unique one.
    fn derive_result_id(&mut self, expr: &Expr, operands: &[ValueLineage]) -> ValueId {
        let operation = match &expr.kind {
            ExprKind::Call { function, args } => {
                let may_vary = args.is_empty() || function.contains("rand") || module::of_reference(function).is_some();
                if may_vary {
                    return self.create_id();
                }
                ValueId::new(function)
            }
            ExprKind::Literal(value) => ValueId::new(value),
            ExprKind::Cast { safe: flag, .. } | ExprKind::InList { negated: flag, .. } => ValueId::new(flag),
            ExprKind::Unary { op, .. } => ValueId::new(op),
            ExprKind::Binary { op, .. } => ValueId::new(op),
            ExprKind::Like { escape, negated, case_insensitive, .. } => {
                ValueId::new((escape, negated, case_insensitive))
            }
            ExprKind::Field { index, .. } => ValueId::new(index),
            ExprKind::Column(_) | ExprKind::Case { .. } => ValueId::default(),
        };

        let operands: Vec<ValueId> = operands.iter().map(|operand| operand.id).collect();
        ValueId::new((discriminant(&expr.kind), operation, &expr.ty, operands))
    }

    fn trace_image_call(&mut self, function: Builtin, id: ValueId, args: &[ValueLineage]) -> ValueLineage {
        let image = &args[0];
        self.images.extend(image.list_contained_parts());

        let mut dependencies = match function {
            Builtin::ImageWidth | Builtin::ImageHeight => image.influences_beyond(Piece),
            Builtin::ImageCrop => image.derive_dependencies(Cropped),
            _ => image.derive_dependencies(Whole),
        };
        if function == Builtin::ImageBlur {
            // Blurring only counts if a model has detected the blurred objects in this very image.
            let objects = &args[1];
            let is_proven = objects.detected_in == Some(image.id) || objects.detected_in == Some(image.original);
            let blurring = if is_proven { Blurring::Proven } else { Blurring::Unproven };
            for dependency in dependencies.iter_mut().filter(|dependency| dependency.may_hold_content()) {
                dependency.blurring = dependency.blurring.max(blurring);
            }
        }
        dependencies.extend(derive_all_dependencies(&args[1..], Influence));

        let mut result = ValueLineage::new(id, dependencies);
        // These keep the geometry, so objects that were detected in the original are still in the same positions.
        if matches!(function, Builtin::ImageJpeg | Builtin::ImageRange | Builtin::ImageDraw | Builtin::ImageBlur) {
            result.original = image.original;
        }
        // Encoding an image without further arguments yields the same image.
        if function == Builtin::ImageJpeg && args.len() == 1 {
            result.id = image.id;
        }
        result
    }
}

fn takes_image(function: Builtin) -> bool {
    function.family() == Family::Images && function != Builtin::ToGround
}

pub fn calls_image_function(expr: &Expr) -> bool {
    matches!(&expr.kind, ExprKind::Call { function, .. } if Builtin::by_name(function).is_some_and(takes_image))
        || expr.children().into_iter().any(calls_image_function)
}

fn derive_all_dependencies(values: &[ValueLineage], derivation: Derivation) -> Vec<Dependency> {
    values.iter().flat_map(|value| value.derive_dependencies(derivation)).collect()
}

fn trace_operation(expr: &Expr, operands: &[ValueLineage]) -> Vec<Dependency> {
    match &expr.kind {
        ExprKind::Cast { input, .. } => {
            operands[0].derive_dependencies(if input.ty.is_nested() { Whole } else { Exact })
        }
        ExprKind::Field { index, .. } => operands[0].dependencies_at_path(&[index.to_string()], Whole),
        ExprKind::Case { .. } => derive_all_dependencies(operands, Exact),
        ExprKind::Unary { op: UnaryOp::IsNull | UnaryOp::IsNotNull, .. } => operands[0].influences_beyond(Cropped),
        ExprKind::Binary { op: BinaryOp::Concat, .. } => derive_all_dependencies(operands, Whole),
        // Comparing a whole value with a constant, or with a constant prefix, counts as harmless.
        ExprKind::Binary { op: BinaryOp::Eq | BinaryOp::NotEq, right, .. }
            if matches!(right.kind, ExprKind::Literal(_)) =>
        {
            operands[0].influences_beyond(Whole)
        }
        ExprKind::Like { pattern, .. } if as_string_literal(pattern).is_some_and(is_prefix_pattern) => {
            operands[0].influences_beyond(Whole)
        }
        _ => derive_all_dependencies(operands, Piece),
    }
}

fn trace_call(function: &str, args: &[Expr], values: &[ValueLineage]) -> Vec<Dependency> {
    use Builtin::*;

    let Some((first, others)) = values.split_first() else { return Vec::new() };
    let second_literal = args.get(1).and_then(as_string_literal);

    let mut dependencies = match Builtin::by_name(function) {
        _ if DIGESTS.contains(&function) => first.influences_beyond(Whole),
        _ if function == "coalesce" => return derive_all_dependencies(values, Exact),
        _ if function == "nullif" && second_literal.is_some() => first.derive_dependencies(Exact),
        Some(MakeArray) => return derive_all_dependencies(values, Exact),
        Some(Concat | ConcatWs) => return derive_all_dependencies(values, Whole),
        Some(OctetLength | CharLength | Cardinality | IsJson | JsonExists) => first.influences_beyond(Cropped),
        Some(Encode | Decode | Element) => first.derive_dependencies(Exact),
        Some(ToBase64 | FromBase64 | Unbase64 | Hex | Unhex | FromHex) => first.derive_dependencies(Whole),
        Some(ElementAt) if matches!(args[0].ty, DataType::Array(_)) => first.derive_dependencies(Exact),
        Some(ElementAt) => match second_literal {
            Some(key) => first.dependencies_at_path(&[key.into()], Whole),
            None => first.derive_dependencies(Whole),
        },
        Some(JsonValue | JsonQuery | JsonItems) => match second_literal.and_then(parse_json_path) {
            Some(path) => first.dependencies_at_path(&path, Piece),
            None => first.derive_dependencies(Piece),
        },
        // These remove the header of a data URL.
        Some(SplitIndex | Replace | RegexpReplace) if second_literal.is_some_and(is_data_url_header_end) => {
            first.derive_dependencies(Whole)
        }
        Some(Substring) if args.len() == 2 && is_data_url_header_length(&args[1]) => first.derive_dependencies(Whole),
        _ if function == "strpos" && second_literal.is_some_and(is_data_url_header_end) => {
            first.influences_beyond(Whole)
        }
        _ => return derive_all_dependencies(values, Piece),
    };
    dependencies.extend(derive_all_dependencies(others, Influence));
    dependencies
}

fn is_prefix_pattern(pattern: &str) -> bool {
    !pattern.trim_end_matches('%').contains(['%', '_'])
}

fn is_data_url_header_end(string: &str) -> bool {
    string == "," || string.ends_with("base64,")
}

fn is_data_url_header_length(expr: &Expr) -> bool {
    match &expr.kind {
        ExprKind::Literal(LiteralValue::Int(length)) => (0..=HEADER_CHARS_MAX).contains(length),
        ExprKind::Cast { input, .. } => is_data_url_header_length(input),
        ExprKind::Binary { op: BinaryOp::Add, left, right } => {
            is_data_url_header_length(left) && is_data_url_header_length(right)
        }
        ExprKind::Call { function, args } => {
            function == "strpos" && as_string_literal(&args[1]).is_some_and(is_data_url_header_end)
        }
        _ => false,
    }
}

/// The keys of a path like `$.frames[0].image`. None if it has a wildcard for keys, quotes or a filter.
fn parse_json_path(path: &str) -> Option<Vec<String>> {
    let mut steps = path.trim_start_matches("lax ").trim_start_matches("strict ").strip_prefix('$')?.split('.');

    // The step between `$` and the first dot may have array indexes, but no key.
    let root_key = parse_json_step_key(steps.next()?)?;
    if !root_key.is_empty() {
        return None;
    }

    steps.map(|step| parse_json_step_key(step).filter(|key| !key.is_empty()).map(str::to_owned)).collect()
}

/// The key of a step like `frames[0]`. None if the step has anything but a plain key and numeric indexes.
fn parse_json_step_key(step: &str) -> Option<&str> {
    let (key, indexes) = step.split_once('[').unwrap_or((step, ""));
    let is_plain = key.chars().all(|character| character.is_alphanumeric() || "_-".contains(character))
        && indexes.chars().all(|character| character.is_ascii_digit() || "[]".contains(character));
    is_plain.then_some(key)
}
