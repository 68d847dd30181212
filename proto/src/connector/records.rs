//! Options of the message formats `raw`, `debezium-json`, `protobuf`, `avro` and `avro-confluent`, with Flink's names.
//!
//! Column types are checked here, so that a table that cannot be read or written fails at planning time. `prefix` is
//! the format's name, which prefixes its options.

use super::charset::CHARSET;
use super::format::{FORMAT, IGNORE_ERRORS, on_error};
use super::json::{FAIL_ON_MISSING, TIMESTAMPS, json};
use super::option::word;
use super::options::{OptionError, Options};
use super::spelling::{DATE_ORDER, EPOCH_UNIT};
use super::{Json, OnError, Opt, protobuf};
use crate::schema::{DataType, Schema, Unit};
use crate::secret::Template;
use serde::{Deserialize, Serialize};

const RAW_CHARSET: Opt = Opt::new("charset", "'UTF-8'", "Encoding of text, which is UTF-8.").or("UTF-8");
const ENDIANNESS: Opt =
    Opt::new("endianness", "'big-endian' or 'little-endian'", "Order of the bytes of binary numbers.").or("big-endian");
const ENCODING: Opt = Opt::new(
    "encoding",
    "'text' or 'binary'",
    "How numbers and BOOLEAN are written; in MQTT tables as text, unless it is set.",
)
.or("binary");
/// All options of `raw`, without the format's prefix.
pub const RAW_OPTIONS: &[&Opt] = &[&ENCODING, &ENDIANNESS, &RAW_CHARSET];

const SCHEMA_INCLUDE: Opt =
    Opt::new("schema-include", Opt::FLAG, "Each message has its schema beside the payload.").or("false");
pub const DEBEZIUM_OPTIONS: &[&Opt] =
    &[&SCHEMA_INCLUDE, &IGNORE_ERRORS, &FAIL_ON_MISSING, &CHARSET, &DATE_ORDER, &EPOCH_UNIT, &TIMESTAMPS];

const MESSAGE: Opt =
    Opt::new("message-class-name", "the full name of a message like 'shop.v1.Order'", "Full name of the message.")
        .required();
const DESCRIPTOR_FILE: Opt = Opt::new(
    "descriptor-file",
    "a file made by protoc --include_imports --descriptor_set_out=FILE",
    "File that protoc --include_imports --descriptor_set_out=FILE has written; efctl reads it.",
)
.required();
/// The planner reads the descriptor file and stores its contents in this option.
const DESCRIPTOR: &str = "protobuf.descriptor";
const READ_DEFAULTS: Opt = Opt::new(
    "read-default-values",
    Opt::FLAG,
    "An unset field has its default value; otherwise it is NULL, except for plain fields of proto3.",
)
.or("false");
const NULL_STRING: Opt =
    Opt::new("write-null-string-literal", Opt::TEXT, "Text for NULL in arrays and maps of strings.").or("");
pub const PROTOBUF_OPTIONS: &[&Opt] = &[&MESSAGE, &DESCRIPTOR_FILE, &READ_DEFAULTS, &NULL_STRING, &IGNORE_ERRORS];

const AVRO_ENCODING: Opt = Opt::new("encoding", "'binary'", "Encoding of datums, which is binary.").or("binary");
const LEGACY_TIMESTAMPS: Opt = Opt::new(
    "timestamp_mapping.legacy",
    Opt::FLAG,
    "A TIMESTAMP is a timestamp-millis or -micros, as in older versions of Flink, instead of a local-timestamp.",
)
.or("true");
pub const AVRO_OPTIONS: &[&Opt] = &[&LEGACY_TIMESTAMPS, &AVRO_ENCODING];

const REGISTRY: Opt =
    Opt::new("url", "the registry's address like 'http://registry:8081'", "Address of the schema registry.").required();
const SUBJECT: Opt = Opt::new(
    "subject",
    "the subject to register the schema under, like 'topic-value'",
    "Name under which a sink registers its schema; every table that is written needs it.",
);
const BASIC_SOURCE: Opt =
    Opt::new("basic-auth.credentials-source", "'USER_INFO'", "Where user and password are.").or("USER_INFO");
const BASIC: Opt = Opt::new("basic-auth.user-info", Opt::SECRET, "A secret of the form user:password.");
const BEARER_SOURCE: Opt =
    Opt::new("bearer-auth.credentials-source", "'STATIC_TOKEN'", "Where the token is.").or("STATIC_TOKEN");
const BEARER: Opt = Opt::new("bearer-auth.token", Opt::SECRET, "A token, as a secret.");
pub const CONFLUENT_OPTIONS: &[&Opt] =
    &[&REGISTRY, &SUBJECT, &BASIC, &BEARER, &BASIC_SOURCE, &BEARER_SOURCE, &LEGACY_TIMESTAMPS, &AVRO_ENCODING];

/// Options of the `raw` format, in which one column is the whole message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Raw {
    pub on_error: OnError,
    /// `'raw.endianness'` of binary numbers, default big.
    pub big_endian: bool,
    /// `'raw.encoding'` of BOOLEAN and numbers: text (`ON`, `21.5`) or binary. `None`: not set, which means binary, as in Flink.
    pub text: Option<bool>,
}

/// Options of `debezium-json`, whose change events look like `{"before":…,"after":…,"op":"u"}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DebeziumJson {
    pub json: Json,
    /// `'debezium-json.schema-include'`: the change is in the `payload` of an object that has its `schema` beside it.
    pub schema_include: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Protobuf {
    pub on_error: OnError,
    /// `'protobuf.message-class-name'`: full name of the message, `package.Message`.
    pub message: String,
    /// The message and its dependencies, as produced by [`protobuf::prune`], so that only the planner's process reads the file.
    pub descriptor: String,
    /// `'protobuf.read-default-values'`: an unset field has its default value instead of NULL.
    pub read_defaults: bool,
    /// `'protobuf.write-null-string-literal'`: text for NULL in arrays and maps of strings.
    pub null_string: String,
}

/// Options of `avro`: bare binary datums, whose schema is derived from the table's columns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Avro {
    pub on_error: OnError,
    /// `'avro.timestamp_mapping.legacy'`, default true: TIMESTAMP is written as `timestamp-*`, not as
    /// `local-timestamp-*`.
    pub legacy_timestamps: bool,
}

/// Options of `avro-confluent`: datums prefixed with their schema's id in a schema registry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AvroConfluent {
    pub avro: Avro,
    /// The registry's URL, without a trailing `/`.
    pub url: String,
    /// The subject under which a sink registers its schema.
    pub subject: Option<String>,
    pub auth: RegistryAuth,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegistryAuth {
    None,
    /// `user:password`.
    Basic(Template),
    Bearer(Template),
}

pub(super) fn raw(options: &mut Options, prefix: &str, schema: &Schema) -> Result<Raw, OptionError> {
    RAW_CHARSET
        .of_format(prefix)
        .get(options, |text| matches!(text.to_ascii_uppercase().as_str(), "UTF-8" | "UTF8").then_some(()))?;
    let (endianness, encoding) = (ENDIANNESS.of_format(prefix), ENCODING.of_format(prefix));
    let has_order = endianness.peek(options).is_some();
    let big_endian = endianness.choice(options, [("big-endian", true), ("little-endian", false)])?;
    let text = encoding.given(options, word([("text", true), ("binary", false)]))?;
    if text == Some(true) && has_order {
        let what = format!(
            "option '{}' is the order of bytes in binary numbers and '{}' is 'text', expected one of them",
            endianness.name, encoding.name
        );
        return Err(endianness.error(options, what));
    }
    let found: Vec<String> = schema.fields.iter().map(|field| format!("`{}` {}", field.name, field.ty)).collect();
    let [field] = &schema.fields[..] else {
        let what = format!("option 'format': 'raw' is one column, found {}", found.join(", "));
        return Err(FORMAT.error(options, what));
    };
    if !raw_holds(&field.ty) {
        let what = format!(
            "option 'format': 'raw' cannot hold column `{}` of type {}, expected STRING, BYTES, BOOLEAN or a number",
            field.name, field.ty
        );
        return Err(FORMAT.error(options, what));
    }
    let text = text.or(has_order.then_some(false));
    Ok(Raw { on_error: OnError::Fail, big_endian, text })
}

const fn raw_holds(ty: &DataType) -> bool {
    matches!(
        ty,
        DataType::String
            | DataType::Bytes
            | DataType::Boolean
            | DataType::Int8
            | DataType::Int16
            | DataType::Int32
            | DataType::Int64
            | DataType::Float32
            | DataType::Float64
    )
}

pub(super) fn debezium(options: &mut Options, prefix: &str) -> Result<DebeziumJson, OptionError> {
    let schema_include = SCHEMA_INCLUDE.of_format(prefix).flag(options)?;
    Ok(DebeziumJson { json: json(options, prefix)?, schema_include })
}

pub(super) fn protobuf(options: &mut Options, prefix: &str, schema: &Schema) -> Result<Protobuf, OptionError> {
    let on_error = on_error(options, prefix)?;
    let class = MESSAGE.of_format(prefix);
    let message = class.text(options)?;
    let file = DESCRIPTOR_FILE.of_format(prefix);
    file.take(options);
    let Some(descriptor) = options.take(DESCRIPTOR) else { return Err(file.missing(options)) };
    let wrong = |what: String| class.error(options, format!("option '{}': {what}", class.name));
    let descriptor = protobuf::prune_text(&descriptor, &message).map_err(wrong)?;
    protobuf::compile(&descriptor, &message, schema).map_err(|what| wrong(format!("message '{message}': {what}")))?;
    let read_defaults = READ_DEFAULTS.of_format(prefix).flag(options)?;
    let null_string = NULL_STRING.of_format(prefix).text(options)?;
    Ok(Protobuf { on_error, message, descriptor, read_defaults, null_string })
}

pub(super) fn avro(options: &mut Options, prefix: &str, schema: &Schema) -> Result<Avro, OptionError> {
    AVRO_ENCODING.of_format(prefix).choice(options, [("binary", ())])?;
    let legacy_timestamps = LEGACY_TIMESTAMPS.of_format(prefix).flag(options)?;
    for field in &schema.fields {
        avro_name(&field.name)
            .and_then(|()| avro_holds(&field.ty))
            .map_err(|what| FORMAT.error(options, format!("option 'format': column `{}`: {what}", field.name)))?;
    }
    Ok(Avro { on_error: OnError::Fail, legacy_timestamps })
}

fn avro_name(name: &str) -> Result<(), String> {
    let first = name.chars().next().is_some_and(|c| c.is_ascii_alphabetic() || c == '_');
    match first && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        true => Ok(()),
        false => Err(format!("'{name}' is not a valid avro field name, expected letters, digits and '_' in its name")),
    }
}

fn avro_holds(ty: &DataType) -> Result<(), String> {
    match ty {
        DataType::Interval | DataType::Null => Err(format!("avro cannot hold {ty}")),
        DataType::Timestamp(Unit::Nano) | DataType::TimestampLtz(Unit::Nano) => {
            Err(format!("avro cannot hold {ty}, expected at most 6 digits"))
        }
        DataType::Decimal { scale, .. } if *scale < 0 => Err(format!("avro cannot hold {ty}, expected a scale from 0")),
        DataType::Row(fields) => {
            if fields.is_empty() {
                return Err("avro cannot hold a ROW without fields".into());
            }
            fields.iter().try_for_each(|field| avro_name(&field.name).and_then(|()| avro_holds(&field.ty)))
        }
        DataType::Array(item) => avro_holds(item),
        DataType::Map(key, _) if **key != DataType::String => {
            Err(format!("avro cannot hold {ty}, expected STRING keys"))
        }
        DataType::Map(_, value) => avro_holds(value),
        _ => Ok(()),
    }
}

pub(super) fn confluent(
    options: &mut Options,
    prefix: &str,
    schema: &Schema,
    sink: bool,
) -> Result<AvroConfluent, OptionError> {
    let own = |option: Opt| option.of_format(prefix);
    let registry = own(REGISTRY);
    let url = registry.text(options)?;
    let rest = url.strip_prefix("http://").or(url.strip_prefix("https://")).unwrap_or("");
    if rest.is_empty() || rest.starts_with('/') || rest.contains(['@', ',', ' ', '?', '#']) {
        // The address may contain a password, so the message does not repeat it.
        let (key, expected) = (&registry.name, registry.accepts);
        let what = format!("option '{key}': not accepted, expected {expected}, without user or password");
        return Err(registry.error(options, what));
    }
    let url = url.trim_end_matches('/').to_owned();
    let subject = own(SUBJECT).take(options).filter(|subject| !subject.is_empty());
    if sink && subject.is_none() {
        return Err(own(SUBJECT).missing(options));
    }
    own(BASIC_SOURCE).choice(options, [("USER_INFO", ())])?;
    own(BEARER_SOURCE).choice(options, [("STATIC_TOKEN", ())])?;
    let (basic, bearer) = (own(BASIC), own(BEARER));
    let auth = match (basic.secret(options)?, bearer.secret(options)?) {
        (None, None) => RegistryAuth::None,
        (Some(user), None) => RegistryAuth::Basic(user),
        (None, Some(token)) => RegistryAuth::Bearer(token),
        (Some(_), Some(_)) => {
            let what = format!("option '{}' is set and '{}' too, expected one", bearer.name, basic.name);
            return Err(bearer.error(options, what));
        }
    };
    Ok(AvroConfluent { avro: avro(options, prefix, schema)?, url, subject, auth })
}

#[cfg(test)]
mod tests;
