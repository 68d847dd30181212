//! Avro schemas: read from a writer's JSON, and derived from a table's columns as Flink derives them.

use ef_proto::schema::{DataType, Field, Schema as Columns, TimestampUnit};
use serde_json::{Map, Value, json};
use std::collections::HashMap;

/// Limits of an Avro schema: the nesting depth of its JSON, and its number of named types.
const DEPTH_MAX: usize = 64;
const NAMED_MAX: usize = 4096;

/// A parsed Avro schema with its named types, which may be recursive.
#[derive(Debug)]
pub struct ParsedAvroSchema {
    pub root: AvroType,
    pub named: Vec<AvroNamedType>,
    /// The fields that have a default value or aliases.
    pub fallbacks: Vec<AvroFieldFallback>,
}

/// The substitutes that a reader schema offers for a field that the writer schema lacks.
#[derive(Debug)]
pub struct AvroFieldFallback {
    /// The index of the field's record among the named types.
    pub record: usize,
    pub field: String,
    pub aliases: Vec<String>,
    /// JSON null if the field has no default.
    pub default: Value,
}

/// A type in an Avro schema, such as `long`, an array or a union.
#[derive(Clone, Debug, PartialEq)]
pub enum AvroType {
    Null,
    Boolean,
    Int(AvroLogicalType),
    Long(AvroLogicalType),
    Float,
    Double,
    Bytes(AvroLogicalType),
    String,
    /// A string that Debezium marks as a timestamp in ISO 8601.
    TimestampString,
    Array(Box<AvroType>),
    Map(Box<AvroType>),
    Union(Vec<AvroType>),
    /// A reference to a named type, by its index in the schema's list of named types.
    Named(usize),
}

/// The definition of a named Avro type: a record, an enum or a fixed.
#[derive(Debug)]
pub enum AvroNamedType {
    Record(Vec<(String, AvroType)>),
    Enum(Vec<String>),
    Fixed(usize, AvroLogicalType),
}

/// The `logicalType` annotation of an Avro number or byte string, such as a timestamp or decimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AvroLogicalType {
    None,
    Date,
    TimeMillis,
    TimeMicros,
    TimeNanos,
    /// One of Debezium's time types that no SQL time type can hold, such as a year or a duration.
    OtherTime,
    /// A timestamp in this unit, with or without a time zone.
    Timestamp(TimestampUnit),
    Decimal {
        precision: u32,
        scale: u32,
    },
    /// A UUID stored as a 16-byte fixed.
    Uuid,
}

impl AvroType {
    /// Splits a union of null and one other type into that type's branch index and the type. Returns any other type as it is.
    pub fn split_nullable(&self) -> (Option<usize>, &AvroType) {
        let AvroType::Union(branches) = self else { return (None, self) };
        match branches.as_slice() {
            [AvroType::Null, value] => (Some(1), value),
            [value, AvroType::Null] => (Some(0), value),
            _ => (None, self),
        }
    }
}

impl ParsedAvroSchema {
    pub fn parse(text: &str) -> Result<ParsedAvroSchema, String> {
        ParsedAvroSchema::parse_json(text, false)
    }

    /// Parses a schema whose time types may be marked by `connect.name` instead of `logicalType`.
    pub fn parse_debezium(text: &str) -> Result<ParsedAvroSchema, String> {
        ParsedAvroSchema::parse_json(text, true)
    }

    fn parse_json(text: &str, is_debezium: bool) -> Result<ParsedAvroSchema, String> {
        let json: Value = serde_json::from_str(text).map_err(|e| format!("the schema is not JSON: {e}"))?;
        let mut parser = Parser { named: Vec::new(), names: HashMap::new(), fallbacks: Vec::new(), is_debezium };
        let root = parser.parse(&json, "", 0)?;
        Ok(ParsedAvroSchema { root, named: parser.named, fallbacks: parser.fallbacks })
    }

    /// Returns the fields of `ty` if it is a record.
    pub fn find_fields(&self, ty: &AvroType) -> Option<&[(String, AvroType)]> {
        let AvroType::Named(index) = ty else { return None };
        let AvroNamedType::Record(fields) = &self.named[*index] else { return None };
        Some(fields)
    }

    /// The name of an Avro type, as shown in error messages.
    pub fn name_of(&self, ty: &AvroType) -> &'static str {
        match ty {
            AvroType::Null => "null",
            AvroType::Boolean => "boolean",
            AvroType::Int(AvroLogicalType::Date) => "date",
            AvroType::Int(AvroLogicalType::None) => "int",
            AvroType::Long(AvroLogicalType::None) => "long",
            AvroType::Int(AvroLogicalType::OtherTime) | AvroType::Long(AvroLogicalType::OtherTime) => {
                "year or duration"
            }
            AvroType::Int(_) | AvroType::Long(AvroLogicalType::TimeMicros | AvroLogicalType::TimeNanos) => "time",
            AvroType::Long(_) => "timestamp",
            AvroType::Float => "float",
            AvroType::Double => "double",
            AvroType::Bytes(AvroLogicalType::None) => "bytes",
            AvroType::Bytes(_) => "decimal",
            AvroType::String | AvroType::TimestampString => "string",
            AvroType::Array(_) => "array",
            AvroType::Map(_) => "map",
            AvroType::Union(_) => "union",
            AvroType::Named(at) => match self.named[*at] {
                AvroNamedType::Record(_) => "record",
                AvroNamedType::Enum(_) => "enum",
                AvroNamedType::Fixed(_, AvroLogicalType::None) => "fixed",
                AvroNamedType::Fixed(_, AvroLogicalType::Uuid) => "uuid",
                AvroNamedType::Fixed(..) => "decimal",
            },
        }
    }
}

/// Parses the JSON of an Avro schema, and collects its named types.
struct Parser {
    named: Vec<AvroNamedType>,
    names: HashMap<String, usize>,
    fallbacks: Vec<AvroFieldFallback>,
    is_debezium: bool,
}

impl Parser {
    fn parse(&mut self, json: &Value, namespace: &str, depth: usize) -> Result<AvroType, String> {
        if depth > DEPTH_MAX {
            return Err(format!("the schema nests deeper than {DEPTH_MAX} levels"));
        }

        match json {
            Value::String(name) => self.by_name(name, namespace),
            Value::Array(branches) => {
                let branches: Vec<AvroType> =
                    branches.iter().map(|branch| self.parse(branch, namespace, depth + 1)).collect::<Result<_, _>>()?;
                if branches.iter().any(|branch| matches!(branch, AvroType::Union(_))) || branches.is_empty() {
                    Err("the schema has an empty union, or a union inside a union".into())
                } else {
                    Ok(AvroType::Union(branches))
                }
            }
            Value::Object(object) => self.object(object, namespace, depth),
            other => Err(format!("the JSON value {other} is not an Avro schema")),
        }
    }

    fn by_name(&self, name: &str, namespace: &str) -> Result<AvroType, String> {
        Ok(match name {
            "null" => AvroType::Null,
            "boolean" => AvroType::Boolean,
            "int" => AvroType::Int(AvroLogicalType::None),
            "long" => AvroType::Long(AvroLogicalType::None),
            "float" => AvroType::Float,
            "double" => AvroType::Double,
            "bytes" => AvroType::Bytes(AvroLogicalType::None),
            "string" => AvroType::String,
            name => {
                let full = full_name(name, namespace);
                let found = self.names.get(&full).or_else(|| self.names.get(name));
                return found.map(|at| AvroType::Named(*at)).ok_or_else(|| format!("the schema has no type '{full}'"));
            }
        })
    }

    fn object(&mut self, object: &Map<String, Value>, namespace: &str, depth: usize) -> Result<AvroType, String> {
        let text = |key: &str| object.get(key).and_then(Value::as_str);
        let Some(kind) = text("type") else {
            let inner = object.get("type").ok_or("the schema has an object without a 'type'")?;
            return self.parse(inner, namespace, depth + 1);
        };
        if self.is_debezium
            && let Some(ty) = text("connect.name").and_then(|name| find_debezium_type(kind, name))
        {
            return Ok(ty);
        }

        let logical = logical(object);
        match kind {
            "record" | "error" | "enum" | "fixed" => {}
            "array" => {
                let items = object.get("items").ok_or("the schema has an array without 'items'")?;
                return Ok(AvroType::Array(self.parse(items, namespace, depth + 1)?.into()));
            }
            "map" => {
                let values = object.get("values").ok_or("the schema has a map without 'values'")?;
                return Ok(AvroType::Map(self.parse(values, namespace, depth + 1)?.into()));
            }
            "int" => return Ok(AvroType::Int(logical.only(&[AvroLogicalType::Date, AvroLogicalType::TimeMillis]))),
            "long" => {
                let micros = logical == AvroLogicalType::TimeMicros || matches!(logical, AvroLogicalType::Timestamp(_));
                return Ok(AvroType::Long(if micros { logical } else { AvroLogicalType::None }));
            }
            "bytes" => return Ok(AvroType::Bytes(logical.decimal())),
            other => return self.by_name(other, namespace),
        }
        let name = text("name").ok_or_else(|| format!("the schema has a {kind} without a 'name'"))?;
        let full = full_name(name, text("namespace").unwrap_or(namespace));
        let namespace = full.rsplit_once('.').map_or("", |(namespace, _)| namespace).to_owned();
        if self.named.len() == NAMED_MAX {
            return Err(format!("the schema has more than {NAMED_MAX} types"));
        }
        let at = self.named.len();
        // Register the type before its fields are parsed, because they may refer to it.
        self.named.push(AvroNamedType::Record(Vec::new()));
        if self.names.insert(full.clone(), at).is_some() {
            return Err(format!("the schema defines '{full}' twice"));
        }
        self.named[at] = match kind {
            "enum" => {
                let symbols = object
                    .get("symbols")
                    .and_then(Value::as_array)
                    .ok_or("the schema has an enum without 'symbols'")?;
                AvroNamedType::Enum(symbols.iter().filter_map(Value::as_str).map(str::to_owned).collect())
            }
            "fixed" => {
                let size = object.get("size").and_then(Value::as_u64).and_then(|size| usize::try_from(size).ok());
                let size = size.ok_or("the schema has a 'fixed' type without a 'size'")?;
                let logical = if (size, logical) == (16, AvroLogicalType::Uuid) { logical } else { logical.decimal() };
                AvroNamedType::Fixed(size, logical)
            }
            _ => {
                let fields =
                    object.get("fields").and_then(Value::as_array).ok_or("the schema has a record without 'fields'")?;
                let mut parsed = Vec::with_capacity(fields.len());
                for field in fields {
                    let name =
                        field.get("name").and_then(Value::as_str).ok_or("the schema has a field without a 'name'")?;
                    let ty =
                        field.get("type").ok_or_else(|| format!("the schema has a field '{name}' without a 'type'"))?;
                    let ty = self.parse(ty, &namespace, depth + 1).map_err(|e| format!("field '{name}': {e}"))?;
                    if parsed.iter().any(|(other, _)| other == name) {
                        return Err(format!("record '{full}' has two fields named '{name}'"));
                    }
                    parsed.push((name.to_owned(), ty));
                    self.add_fallback(at, name, field);
                }
                AvroNamedType::Record(parsed)
            }
        };
        Ok(AvroType::Named(at))
    }

    fn add_fallback(&mut self, record: usize, name: &str, field: &Value) {
        let aliases = field["aliases"].as_array().into_iter().flatten();
        let aliases: Vec<String> = aliases.filter_map(Value::as_str).map(str::to_owned).collect();
        let default = field["default"].clone();

        if !aliases.is_empty() || !default.is_null() {
            self.fallbacks.push(AvroFieldFallback { record, field: name.to_owned(), aliases, default });
        }
    }
}

/// Returns the time type that a `connect.name` gives to the primitive type `kind`.
fn find_debezium_type(kind: &str, name: &str) -> Option<AvroType> {
    let name = name.strip_prefix("io.debezium.time.").or(name.strip_prefix("org.apache.kafka.connect.data."))?;
    Some(match (kind, name) {
        ("int", "Date") => AvroType::Int(AvroLogicalType::Date),
        ("int", "Time") => AvroType::Int(AvroLogicalType::TimeMillis),
        ("int", _) => AvroType::Int(AvroLogicalType::OtherTime),
        ("long", "MicroTime") => AvroType::Long(AvroLogicalType::TimeMicros),
        ("long", "NanoTime") => AvroType::Long(AvroLogicalType::TimeNanos),
        ("long", "Timestamp") => AvroType::Long(AvroLogicalType::Timestamp(TimestampUnit::Milli)),
        ("long", "MicroTimestamp") => AvroType::Long(AvroLogicalType::Timestamp(TimestampUnit::Micro)),
        ("long", "NanoTimestamp") => AvroType::Long(AvroLogicalType::Timestamp(TimestampUnit::Nano)),
        ("long", _) => AvroType::Long(AvroLogicalType::OtherTime),
        ("string", "ZonedTimestamp" | "IsoTimestamp") => AvroType::TimestampString,
        _ => return None,
    })
}

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() { name.to_owned() } else { format!("{namespace}.{name}") }
}

/// Parses the `logicalType`. An unknown one is ignored, and so is one that the type does not allow.
fn logical(object: &Map<String, Value>) -> AvroLogicalType {
    let number = |key: &str| object.get(key).and_then(Value::as_u64).and_then(|number| u32::try_from(number).ok());
    match object.get("logicalType").and_then(Value::as_str) {
        Some("date") => AvroLogicalType::Date,
        Some("uuid") => AvroLogicalType::Uuid,
        Some("time-millis") => AvroLogicalType::TimeMillis,
        Some("time-micros") => AvroLogicalType::TimeMicros,
        Some("timestamp-millis" | "local-timestamp-millis") => AvroLogicalType::Timestamp(TimestampUnit::Milli),
        Some("timestamp-micros" | "local-timestamp-micros") => AvroLogicalType::Timestamp(TimestampUnit::Micro),
        Some("timestamp-nanos" | "local-timestamp-nanos") => AvroLogicalType::Timestamp(TimestampUnit::Nano),
        Some("decimal") => match (number("precision"), number("scale").unwrap_or(0)) {
            (Some(precision), scale) if precision > 0 && scale <= precision => {
                AvroLogicalType::Decimal { precision, scale }
            }
            _ => AvroLogicalType::None,
        },
        _ => AvroLogicalType::None,
    }
}

impl AvroLogicalType {
    fn only(self, accepted: &[AvroLogicalType]) -> AvroLogicalType {
        if accepted.contains(&self) { self } else { AvroLogicalType::None }
    }

    fn decimal(self) -> AvroLogicalType {
        if matches!(self, AvroLogicalType::Decimal { .. }) { self } else { AvroLogicalType::None }
    }
}

/// Derives the Avro schema of a table's rows, with the names that Flink uses. `legacy`: map TIMESTAMP to Avro's
/// `timestamp-*` types.
pub fn derive(columns: &Columns, legacy: bool) -> String {
    record(&columns.fields, "org.apache.flink.avro.generated.record", legacy).to_string()
}

/// Derives the Avro schema of a table's change events. As in Flink, the event itself is nullable.
pub fn derive_envelope(columns: &Columns, legacy: bool) -> String {
    format!("[\"null\",{}]", derive(&build_envelope(columns), legacy))
}

/// Builds the columns of a Debezium change event: `before`, `after` and `op`, in this order.
pub fn build_envelope(columns: &Columns) -> Columns {
    Columns::new(vec![
        Field::new("before", DataType::Row(columns.fields.clone()), true),
        Field::new("after", DataType::Row(columns.fields.clone()), true),
        Field::new("op", DataType::String, true),
    ])
}

fn record(fields: &[Field], name: &str, legacy: bool) -> Value {
    let fields: Vec<Value> = fields
        .iter()
        .map(|field| {
            let ty = ty(&field.ty, &format!("{name}_{}", field.name), legacy);
            if field.nullable {
                json!({"name": field.name, "type": ["null", ty], "default": null})
            } else {
                json!({"name": field.name, "type": ty})
            }
        })
        .collect();

    let (namespace, name) = name.rsplit_once('.').unwrap_or(("", name));
    json!({"type": "record", "name": name, "namespace": namespace, "fields": fields})
}

pub(super) fn ty(ty: &DataType, name: &str, legacy: bool) -> Value {
    let nested = |item: &DataType| json!(["null", self::ty(item, name, legacy)]);
    match ty {
        DataType::Boolean => json!("boolean"),
        DataType::Int8 | DataType::Int16 | DataType::Int32 => json!("int"),
        DataType::Int64 => json!("long"),
        DataType::Float32 => json!("float"),
        DataType::Float64 => json!("double"),
        DataType::Decimal { precision, scale } => {
            json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale})
        }
        DataType::String => json!("string"),
        DataType::Bytes => json!("bytes"),
        DataType::Date => json!({"type": "int", "logicalType": "date"}),
        DataType::Time => json!({"type": "int", "logicalType": "time-millis"}),
        DataType::Timestamp(unit) | DataType::TimestampLtz(unit) => {
            let local = if matches!(ty, DataType::Timestamp(_)) && !legacy { "local-" } else { "" };
            let unit = if *unit == TimestampUnit::Milli { "millis" } else { "micros" };
            json!({"type": "long", "logicalType": format!("{local}timestamp-{unit}")})
        }
        DataType::Row(fields) => record(fields, name, legacy),
        DataType::Array(item) => json!({"type": "array", "items": nested(item)}),
        DataType::Map(_, value) => json!({"type": "map", "values": nested(value)}),
        // The planner rejects these column types for Avro.
        DataType::Null | DataType::Interval => json!("null"),
    }
}
