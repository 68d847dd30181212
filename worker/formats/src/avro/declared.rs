//! The declared schema of a source, which is Avro's reader schema: it supplies the aliases and default values of fields.

use super::wire::{write_bytes, write_long};
use crate::avro_schema::schema::{AvroFieldFallback, AvroNamedType, AvroType, ParsedAvroSchema};
use serde_json::Value;

/// A type in the declared schema. If it is the type of a field, it has that field's aliases and default.
#[derive(Clone, Copy)]
pub struct DeclaredType<'a> {
    pub schema: &'a ParsedAvroSchema,
    /// The type, without a union with null around it.
    pub ty: &'a AvroType,
    fallback: Option<&'a AvroFieldFallback>,
}

impl<'a> DeclaredType<'a> {
    pub fn from_root(schema: &'a ParsedAvroSchema) -> DeclaredType<'a> {
        DeclaredType { schema, ty: schema.root.split_nullable().1, fallback: None }
    }

    /// Finds a field of this record, or of the records in this array or map.
    pub fn find_field(self, name: &str) -> Option<DeclaredType<'a>> {
        let schema = self.schema;
        match self.ty {
            AvroType::Array(item) | AvroType::Map(item) => {
                DeclaredType { ty: item.split_nullable().1, ..self }.find_field(name)
            }
            AvroType::Named(record) => {
                let (_, ty) = schema.find_fields(self.ty)?.iter().find(|(field, _)| field == name)?;
                let fallback = schema.fallbacks.iter().find(|entry| entry.record == *record && entry.field == name);
                Some(DeclaredType { schema, ty: ty.split_nullable().1, fallback })
            }
            _ => None,
        }
    }

    pub fn has_alias(self, name: &str) -> bool {
        self.fallback.is_some_and(|fallback| fallback.aliases.iter().any(|alias| alias == name))
    }

    /// Encodes the field's default value as a datum. `None`: the default is null, or there is none.
    pub fn encode_default(self) -> Result<Option<Vec<u8>>, String> {
        let default = self.fallback.map(|fallback| &fallback.default);
        let Some(default) = default.filter(|default| !default.is_null()) else { return Ok(None) };

        self.encode_value(default).map(Some).ok_or_else(|| {
            format!("found the default {default}, expected a scalar of the field's type, or an empty array or map")
        })
    }

    fn encode_value(self, value: &Value) -> Option<Vec<u8>> {
        let mut datum = Vec::new();
        match self.ty {
            AvroType::Boolean => datum.push(u8::from(value.as_bool()?)),
            AvroType::Int(_) | AvroType::Long(_) => write_long(&mut datum, value.as_i64()?),
            AvroType::Float => datum.extend((value.as_f64()? as f32).to_le_bytes()),
            AvroType::Double => datum.extend(value.as_f64()?.to_le_bytes()),
            AvroType::String | AvroType::TimestampString => write_bytes(&mut datum, value.as_str()?.as_bytes()),
            AvroType::Bytes(_) => write_bytes(&mut datum, &parse_bytes(value)?),
            AvroType::Array(_) if value.as_array()?.is_empty() => datum.push(0),
            AvroType::Map(_) if value.as_object()?.is_empty() => datum.push(0),
            AvroType::Named(index) => match &self.schema.named[*index] {
                AvroNamedType::Enum(symbols) => {
                    let name = value.as_str()?;
                    write_long(&mut datum, symbols.iter().position(|symbol| symbol == name)? as i64);
                }
                AvroNamedType::Fixed(size, _) => return parse_bytes(value).filter(|bytes| bytes.len() == *size),
                AvroNamedType::Record(_) => return None,
            },
            _ => return None,
        }
        Some(datum)
    }
}

/// Parses Avro's JSON notation of bytes, which has one code point per byte.
fn parse_bytes(value: &Value) -> Option<Vec<u8>> {
    value.as_str()?.chars().map(|point| u8::try_from(point).ok()).collect()
}
