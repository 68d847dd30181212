//! The parts of `FileDescriptorSet` that define messages. Decoding and re-encoding a set with these types drops
//! comments, options and services.

use super::{DESCRIPTOR_BYTES_MAX, FILE_BYTES_MAX};
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};
use prost::Message as _;
use std::collections::{BTreeSet, HashMap};

/// A set of compiled `.proto` files, as protoc writes it (`FileDescriptorSet`).
#[derive(Clone, PartialEq, prost::Message)]
pub struct DescriptorFileSet {
    #[prost(message, repeated, tag = "1")]
    pub file: Vec<DescriptorFile>,
}

/// The definitions of one compiled `.proto` file (`FileDescriptorProto`).
#[derive(Clone, PartialEq, prost::Message)]
pub struct DescriptorFile {
    #[prost(string, optional, tag = "1")]
    pub name: Option<String>,
    #[prost(string, optional, tag = "2")]
    pub package: Option<String>,
    #[prost(message, repeated, tag = "4")]
    pub message_type: Vec<MessageDescriptor>,
    #[prost(message, repeated, tag = "5")]
    pub enum_type: Vec<EnumDescriptor>,
    #[prost(string, optional, tag = "12")]
    pub syntax: Option<String>,
}

/// The definition of a protobuf message type (`DescriptorProto`).
#[derive(Clone, PartialEq, prost::Message)]
pub struct MessageDescriptor {
    #[prost(string, optional, tag = "1")]
    pub name: Option<String>,
    #[prost(message, repeated, tag = "2")]
    pub field: Vec<FieldDescriptor>,
    #[prost(message, repeated, tag = "3")]
    pub nested_type: Vec<MessageDescriptor>,
    #[prost(message, repeated, tag = "4")]
    pub enum_type: Vec<EnumDescriptor>,
    #[prost(message, optional, tag = "7")]
    pub options: Option<MessageOptions>,
    #[prost(message, repeated, tag = "8")]
    pub oneof_decl: Vec<OneofDescriptor>,
}

/// The options of a protobuf message type, reduced to whether it is the entry type of a map.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MessageOptions {
    #[prost(bool, optional, tag = "7")]
    pub map_entry: Option<bool>,
}

/// The definition of a oneof in a protobuf message type (`OneofDescriptorProto`).
#[derive(Clone, PartialEq, prost::Message)]
pub struct OneofDescriptor {
    #[prost(string, optional, tag = "1")]
    pub name: Option<String>,
}

/// The definition of a field in a protobuf message type (`FieldDescriptorProto`).
#[derive(Clone, PartialEq, prost::Message)]
pub struct FieldDescriptor {
    #[prost(string, optional, tag = "1")]
    pub name: Option<String>,
    #[prost(int32, optional, tag = "3")]
    pub number: Option<i32>,
    #[prost(enumeration = "DescriptorLabel", optional, tag = "4")]
    pub label: Option<i32>,
    #[prost(int32, optional, tag = "5")]
    pub r#type: Option<i32>,
    #[prost(string, optional, tag = "6")]
    pub type_name: Option<String>,
    #[prost(string, optional, tag = "7")]
    pub default_value: Option<String>,
    #[prost(message, optional, tag = "8")]
    pub options: Option<FieldOptions>,
    #[prost(int32, optional, tag = "9")]
    pub oneof_index: Option<i32>,
    #[prost(bool, optional, tag = "17")]
    pub proto3_optional: Option<bool>,
}

/// The options of a protobuf field, reduced to whether its repeated values are packed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct FieldOptions {
    #[prost(bool, optional, tag = "2")]
    pub packed: Option<bool>,
}

/// Whether a protobuf field is optional, required or repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum DescriptorLabel {
    Optional = 1,
    Required = 2,
    Repeated = 3,
}

/// The definition of a protobuf enum (`EnumDescriptorProto`).
#[derive(Clone, PartialEq, prost::Message)]
pub struct EnumDescriptor {
    #[prost(string, optional, tag = "1")]
    pub name: Option<String>,
    #[prost(message, repeated, tag = "2")]
    pub value: Vec<EnumValue>,
}

/// The name and number of one value of a protobuf enum.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EnumValue {
    #[prost(string, optional, tag = "1")]
    pub name: Option<String>,
    #[prost(int32, optional, tag = "2")]
    pub number: Option<i32>,
}

/// The type of a field in a protobuf descriptor (`FieldDescriptorProto.Type`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum DescriptorFieldType {
    Double = 1,
    Float = 2,
    Int64 = 3,
    Uint64 = 4,
    Int32 = 5,
    Fixed64 = 6,
    Fixed32 = 7,
    Bool = 8,
    String = 9,
    Group = 10,
    Message = 11,
    Bytes = 12,
    Uint32 = 13,
    Enum = 14,
    Sfixed32 = 15,
    Sfixed64 = 16,
    Sint32 = 17,
    Sint64 = 18,
}

impl FieldDescriptor {
    pub fn ty(&self) -> Result<DescriptorFieldType, String> {
        let number = self.r#type.unwrap_or(0);
        DescriptorFieldType::try_from(number).map_err(|_| format!("the field is of an unknown type {number}"))
    }

    pub fn packed(&self) -> Option<bool> {
        self.options.as_ref()?.packed
    }
}

/// The syntax version of a `.proto` file, which determines field presence and whether numbers are packed by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtobufSyntax {
    Proto2,
    Proto3,
    Editions,
}

impl ProtobufSyntax {
    /// Whether a plain field set to its default is distinguishable from an unset field.
    pub fn tracks_presence(self) -> bool {
        self != ProtobufSyntax::Proto3
    }

    pub fn packs(self) -> bool {
        self != ProtobufSyntax::Proto2
    }
}

/// An index of the messages and enums in a protobuf descriptor set, by their full names.
pub struct DescriptorIndex {
    messages: HashMap<String, (MessageDescriptor, ProtobufSyntax)>,
    enums: HashMap<String, EnumDescriptor>,
}

impl DescriptorIndex {
    pub fn parse(bytes: &[u8]) -> Result<DescriptorIndex, String> {
        Ok(DescriptorIndex::new(&file_set(bytes)?))
    }

    fn new(set: &DescriptorFileSet) -> DescriptorIndex {
        let mut pool = DescriptorIndex { messages: HashMap::new(), enums: HashMap::new() };
        for file in &set.file {
            let syntax = match file.syntax() {
                "proto3" => ProtobufSyntax::Proto3,
                "editions" => ProtobufSyntax::Editions,
                _ => ProtobufSyntax::Proto2,
            };
            let package = file.package();
            file.message_type.iter().for_each(|message| pool.add(message, package, syntax));
            file.enum_type.iter().for_each(|enumeration| pool.add_enum(enumeration, package));
        }
        pool
    }

    fn add(&mut self, message: &MessageDescriptor, scope: &str, syntax: ProtobufSyntax) {
        let name = join(scope, message.name());
        message.nested_type.iter().for_each(|nested| self.add(nested, &name, syntax));
        message.enum_type.iter().for_each(|enumeration| self.add_enum(enumeration, &name));
        self.messages.insert(name, (message.clone(), syntax));
    }

    fn add_enum(&mut self, enumeration: &EnumDescriptor, scope: &str) {
        self.enums.insert(join(scope, enumeration.name()), enumeration.clone());
    }

    pub fn message(&self, name: &str) -> Result<(&MessageDescriptor, ProtobufSyntax), String> {
        match self.messages.get(name) {
            Some((message, syntax)) => Ok((message, *syntax)),
            None => {
                let entry = |message: &MessageDescriptor| message.options.as_ref().is_some_and(|o| o.map_entry());
                let mut names: Vec<&str> =
                    self.messages.iter().filter(|(_, (m, _))| !entry(m)).map(|(name, _)| name.as_str()).collect();
                names.sort_unstable();
                let more = if names.len() > 8 { ", …" } else { "" };
                names.truncate(8);
                Err(format!("the descriptor has no message '{name}', expected {}{more}", names.join(", ")))
            }
        }
    }

    /// Numbers and names of an enum's values, in declared order.
    pub fn enumeration(&self, name: &str) -> Result<Vec<(i32, String)>, String> {
        let found = self.enums.get(name).ok_or_else(|| format!("the descriptor has no enum '{name}'"))?;
        Ok(found.value.iter().map(|value| (value.number(), value.name().to_owned())).collect())
    }

    /// Key and value of a field that is a map.
    pub fn map_entry(&self, field: &FieldDescriptor) -> Option<(&FieldDescriptor, &FieldDescriptor)> {
        let (entry, _) = self.messages.get(field.type_name().trim_start_matches('.'))?;
        entry.options.as_ref().filter(|options| options.map_entry())?;
        let numbered = |number| entry.field.iter().find(|field| field.number() == number);
        Some((numbered(1)?, numbered(2)?))
    }
}

fn join(scope: &str, name: &str) -> String {
    if scope.is_empty() { name.to_owned() } else { format!("{scope}.{name}") }
}

fn file_set(bytes: &[u8]) -> Result<DescriptorFileSet, String> {
    if bytes.len() > FILE_BYTES_MAX {
        return Err(format!("the descriptor has {} bytes, expected at most {FILE_BYTES_MAX}", bytes.len()));
    }
    let set = DescriptorFileSet::decode(bytes).map_err(|e| {
        format!("not a descriptor set, expected what protoc --include_imports --descriptor_set_out=FILE writes: {e}")
    })?;
    if set.file.is_empty() {
        return Err("the descriptor set is empty".into());
    }
    Ok(set)
}

/// Reduces a descriptor set written by protoc to `message` and its dependencies. Returns it in base64.
pub fn prune(bytes: &[u8], message: &str) -> Result<String, String> {
    let mut set = file_set(bytes)?;
    let pool = DescriptorIndex::new(&set);
    let mut needed = BTreeSet::new();
    let mut open = vec![message.to_owned()];

    while let Some(name) = open.pop() {
        if needed.contains(&name) {
            continue;
        }
        for field in &pool.message(&name)?.0.field {
            let of = field.type_name().trim_start_matches('.');
            match field.ty()? {
                DescriptorFieldType::Message | DescriptorFieldType::Group => open.push(of.to_owned()),
                DescriptorFieldType::Enum => drop(needed.insert(of.to_owned())),
                _ => {}
            }
        }
        needed.insert(name);
    }

    set.file.retain_mut(|file| {
        let package = file.package().to_owned();
        file.message_type.retain_mut(|message| keep(message, &package, &needed));
        file.enum_type.retain(|enumeration| needed.contains(&join(&package, enumeration.name())));
        !file.message_type.is_empty() || !file.enum_type.is_empty()
    });

    let pruned = set.encode_to_vec();
    if pruned.len() > DESCRIPTOR_BYTES_MAX {
        let length = pruned.len();
        return Err(format!(
            "the descriptor of '{message}' and its dependencies has {length} bytes, expected at most \
         {DESCRIPTOR_BYTES_MAX}"
        ));
    }
    Ok(BASE64_STANDARD.encode(&pruned))
}

/// Removes unneeded definitions from a protobuf message type, and returns whether to keep the type. One that only
/// encloses needed types is kept without its fields.
fn keep(message: &mut MessageDescriptor, scope: &str, needed: &BTreeSet<String>) -> bool {
    let name = join(scope, message.name());
    message.nested_type.retain_mut(|nested| keep(nested, &name, needed));
    message.enum_type.retain(|enumeration| needed.contains(&join(&name, enumeration.name())));
    if !needed.contains(&name) {
        message.field.clear();
        message.oneof_decl.clear();
        return !message.nested_type.is_empty() || !message.enum_type.is_empty();
    }
    true
}

/// Reduces a base64-encoded descriptor set to `message` and its dependencies. Returns it in base64.
pub fn prune_text(text: &str, message: &str) -> Result<String, String> {
    prune(&from_text(text)?, message)
}

/// Decodes base64, with or without padding.
pub(super) fn from_text(text: &str) -> Result<Vec<u8>, String> {
    BASE64_STANDARD_NO_PAD.decode(text.trim_end_matches('=')).map_err(|_| "the descriptor is not valid base64".into())
}
