//! The union of all JSON values at one path, and its SQL type.

use super::inferred::{COLUMNS_MAX, InferredColumn};
use super::names::is_declarable;
use super::scalars::{ScalarSummary, TableNotation};
use crate::field_error::{FieldParseResult, problem};
use crate::json::cursor::JsonCursor;
use ef_proto::schema::{DataType, Field};
use std::collections::BTreeMap;

/// Deeper values are read as JSON text.
const DEPTH_MAX: u32 = 16;
/// A nested object with more keys has data in its keys, and becomes a MAP.
const ROW_FIELDS_MAX: usize = 256;
/// Bounds the memory of all shapes: each key counts with its length and the size of a shape.
const SHAPES_BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub(super) struct JsonShape {
    scalars: ScalarSummary,
    has_objects: bool,
    /// In the order of their first occurrence.
    pub members: Vec<(String, JsonShape)>,
    member_indexes: BTreeMap<Vec<u8>, usize>,
    pub items: Option<Box<JsonShape>>,
}

/// Adds well-formed JSON values to shapes.
#[derive(Default)]
pub(super) struct ShapeBuilder {
    pub has_non_finite_numbers: bool,
    shapes_bytes: usize,
    scratch: Vec<u8>,
}

impl ShapeBuilder {
    pub fn add_value(
        &mut self,
        shape: &mut JsonShape,
        cursor: &mut JsonCursor<'_>,
        depth: u32,
    ) -> FieldParseResult<()> {
        match cursor.peek() {
            b'{' if depth < DEPTH_MAX => self.add_object(shape, cursor, depth)?,
            b'[' if depth < DEPTH_MAX => {
                let items = shape.items.get_or_insert_default();
                let mut is_first = true;
                cursor.open(depth)?;
                while cursor.more(b']', &mut is_first)? {
                    self.add_value(items, cursor, depth + 1)?;
                }
            }
            b'"' => shape.scalars.observe_string(cursor.string(&mut self.scratch)?),
            _ => {
                let start = cursor.at;
                cursor.skip(depth)?;
                self.add_literal(shape, &cursor.input[start..cursor.at]);
            }
        }
        Ok(())
    }

    fn add_literal(&mut self, shape: &mut JsonShape, text: &[u8]) {
        if text != b"null" {
            let is_word = text.last().is_some_and(u8::is_ascii_alphabetic);
            self.has_non_finite_numbers |= is_word && text != b"true" && text != b"false";
            shape.scalars.observe_literal(text);
        }
    }

    fn add_object(&mut self, shape: &mut JsonShape, cursor: &mut JsonCursor<'_>, depth: u32) -> FieldParseResult<()> {
        let mut is_first = true;
        shape.has_objects = true;
        cursor.open(depth)?;

        while cursor.more(b'}', &mut is_first)? {
            cursor.key(&mut self.scratch)?;
            match self.find_or_add_member(shape)? {
                Some(index) => self.add_value(&mut shape.members[index].1, cursor, depth + 1)?,
                None => cursor.skip(depth + 1)?,
            }
        }
        Ok(())
    }

    /// Returns the index of the key that was just read. None: the object is already too wide for columns.
    fn find_or_add_member(&mut self, shape: &mut JsonShape) -> FieldParseResult<Option<usize>> {
        let known = shape.member_indexes.get(&self.scratch).copied();
        if known.is_some() || shape.members.len() > COLUMNS_MAX {
            return Ok(known);
        }

        self.shapes_bytes += size_of::<JsonShape>() + 2 * self.scratch.len();
        if self.shapes_bytes > SHAPES_BYTES_MAX {
            return Err(problem("the JSON has too many different keys for a table; 'format' = 'raw' reads it as text"));
        }

        shape.member_indexes.insert(self.scratch.clone(), shape.members.len());
        shape.members.push((String::from_utf8_lossy(&self.scratch).into_owned(), JsonShape::default()));
        Ok(Some(shape.members.len() - 1))
    }
}

impl JsonShape {
    pub fn find_member(&self, key: &str) -> Option<&JsonShape> {
        self.member_indexes.get(key.as_bytes()).map(|index| &self.members[*index].1)
    }

    /// The shape of the innermost items of an array, or this shape.
    pub fn unwrap_arrays(&self) -> &JsonShape {
        self.items.as_deref().map_or(self, JsonShape::unwrap_arrays)
    }

    pub fn collect_scalars<'a>(&'a self, name: &'a str, scalars: &mut Vec<(&'a str, &'a ScalarSummary)>) {
        scalars.push((name, &self.scalars));
        for (key, member) in &self.members {
            member.collect_scalars(key, scalars);
        }
        if let Some(items) = &self.items {
            items.collect_scalars(name, scalars);
        }
    }

    pub fn infer_column(&self, name: &str, notation: &TableNotation) -> InferredColumn {
        let kinds = [self.scalars.has_values(), self.has_objects, self.items.is_some()];
        if kinds.into_iter().filter(|is_seen| *is_seen).count() > 1 {
            let comment = Some("mixed types, read as JSON text".into());
            return InferredColumn { name: name.into(), ty: DataType::String, comment };
        }

        if let Some(items) = &self.items {
            let item = items.infer_column(name, notation);
            return InferredColumn { ty: DataType::Array(Box::new(item.ty)), ..item };
        }
        if self.has_objects {
            self.infer_object_column(name, notation)
        } else {
            self.scalars.infer_column(name, notation)
        }
    }

    fn infer_object_column(&self, name: &str, notation: &TableNotation) -> InferredColumn {
        let has_declarable_keys = self.members.iter().all(|(key, _)| is_declarable(key));
        if !has_declarable_keys || !(1..=ROW_FIELDS_MAX).contains(&self.members.len()) {
            let ty = DataType::Map(Box::new(DataType::String), Box::new(DataType::String));
            return InferredColumn { name: name.into(), ty, comment: None };
        }

        let mut fields = Vec::new();
        let mut comments = Vec::new();
        for (key, member) in &self.members {
            let column = member.infer_column(key, notation);
            comments.extend(column.comment.map(|comment| format!("{key}: {comment}")));
            fields.push(Field::new(key, column.ty, true));
        }

        let comment = (!comments.is_empty()).then(|| comments.join("; "));
        InferredColumn { name: name.into(), ty: DataType::Row(fields), comment }
    }
}
