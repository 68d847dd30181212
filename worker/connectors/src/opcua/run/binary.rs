//! Reads values in the binary encoding of OPC UA (part 6, section 5.2), without copying them.
//!
//! The library decodes a message as a whole, so one string that is not UTF-8 would cost all its values. Here, the end
//! of a value is found without interpreting it. Every method returns None for malformed bytes.

use crate::format::{Cell, write_cell_list};
use opcua_types::{StatusCode, SubStatusCode};
use std::borrow::Cow;

/// Times are counted in ticks of 100 ns since 1601.
const TICKS_PER_MS: i64 = 10_000;
const UNIX_EPOCH_MS: i64 = 11_644_473_600_000;
/// The start of the year 9999. Later times mean "never".
const END_OF_TIME_MS: i64 = 253_370_764_800_000;
const NESTING_MAX: u8 = 16;

/// The parts of a Variant's first byte.
const TYPE_BITS: u8 = 0x3f;
const HAS_DIMENSIONS: u8 = 0x40;
const IS_ARRAY: u8 = 0x80;

/// The built-in types, by id.
const TYPE_NAMES: [&str; 26] = [
    "Null",
    "Boolean",
    "SByte",
    "Byte",
    "Int16",
    "UInt16",
    "Int32",
    "UInt32",
    "Int64",
    "UInt64",
    "Float",
    "Double",
    "String",
    "DateTime",
    "Guid",
    "ByteString",
    "XmlElement",
    "NodeId",
    "ExpandedNodeId",
    "StatusCode",
    "QualifiedName",
    "LocalizedText",
    "Structure",
    "DataValue",
    "Variant",
    "DiagnosticInfo",
];

/// A DataValue whose Variant is still encoded.
#[derive(Clone, Copy)]
pub struct EncodedValue<'a> {
    pub bytes: &'a [u8],
    /// The bytes before the server's time, which may change while the value does not.
    pub sample: &'a [u8],
    pub status: StatusCode,
    pub source_time: Option<Ticks>,
    pub server_time: Option<Ticks>,
    variant: &'a [u8],
}

/// A valid time.
#[derive(Clone, Copy)]
pub struct Ticks(i64);

impl Ticks {
    pub fn to_unix_ms(self) -> i64 {
        self.0 / TICKS_PER_MS - UNIX_EPOCH_MS
    }

    pub fn to_cell(self) -> Cell<'static> {
        let nanos = (self.0 - UNIX_EPOCH_MS * TICKS_PER_MS).checked_mul(100);
        nanos.map_or(Cell::Millis(self.to_unix_ms()), Cell::Nanos)
    }
}

impl<'a> EncodedValue<'a> {
    fn type_id(&self) -> u8 {
        self.variant[0] & TYPE_BITS
    }

    pub fn is_array(&self) -> bool {
        self.variant[0] & IS_ARRAY != 0
    }

    /// The type of the value, or of an array's elements.
    pub fn type_name(&self) -> Option<&'static str> {
        TYPE_NAMES.get(usize::from(self.type_id())).copied().filter(|_| self.type_id() != 0)
    }

    /// The status of the row, which is also bad for a type that no column can hold.
    pub fn derive_status(&self) -> StatusCode {
        let is_supported = !matches!(self.type_id(), 17 | 18 | 22..=25);
        if is_supported || is_bad(self.status) { self.status } else { StatusCode::BadDataEncodingUnsupported }
    }

    /// The value, or NULL if its status is bad. An array becomes JSON in `json`.
    pub fn to_cell<'b>(self, json: &'b mut Vec<u8>) -> Cell<'b>
    where
        'a: 'b,
    {
        let mut reader = BinaryReader::new(&self.variant[1..]);
        if is_bad(self.derive_status()) {
            return Cell::Null;
        }
        if !self.is_array() {
            return reader.read_scalar(self.type_id()).unwrap_or(Cell::Null);
        }

        let length = reader.read_length().unwrap_or(0);
        json.clear();
        write_cell_list((0..length).map_while(|_| reader.read_scalar(self.type_id())), json);
        Cell::Json(json)
    }
}

/// Unlike the library's test, this includes the reserved severity, as the standard demands.
pub fn is_bad(status: StatusCode) -> bool {
    status.bits() >> 31 == 1
}

/// The name of a status without its flags. It starts with `Good`, `Uncertain` or `Bad`.
pub fn name_status(status: StatusCode) -> Cow<'static, str> {
    let code = status.bits() & 0xffff_0000;
    match status.sub_code() {
        SubStatusCode::Invalid => {
            let severity = ["Good", "Uncertain", "Bad", "Bad"][(code >> 30) as usize];
            format!("{severity}({code:#010x})").into()
        }
        known => known.name().into(),
    }
}

/// A DataValue that has only a status.
pub fn encode_status(status: StatusCode) -> Vec<u8> {
    [&[0x02][..], &status.bits().to_le_bytes()].concat()
}

/// A cursor in encoded bytes.
pub struct BinaryReader<'a> {
    pub rest: &'a [u8],
    depth: u8,
}

impl<'a> BinaryReader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        BinaryReader { rest: bytes, depth: 0 }
    }

    pub fn read_fixed<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.rest.split_off(..N)?.try_into().ok()
    }

    pub fn read_u8(&mut self) -> Option<u8> {
        self.read_fixed().map(u8::from_le_bytes)
    }

    pub fn read_u32(&mut self) -> Option<u32> {
        self.read_fixed().map(u32::from_le_bytes)
    }

    pub fn read_i64(&mut self) -> Option<i64> {
        self.read_fixed().map(i64::from_le_bytes)
    }

    pub fn read_status(&mut self) -> Option<StatusCode> {
        self.read_u32().map(StatusCode::from)
    }

    /// The inner None: the time is not set.
    pub fn read_time(&mut self) -> Option<Option<Ticks>> {
        let time = Ticks(self.read_i64()?);
        Some((time.0 > 0 && time.to_unix_ms() < END_OF_TIME_MS).then_some(time))
    }

    /// The length of an array or string. Null counts as empty.
    pub fn read_length(&mut self) -> Option<usize> {
        match self.read_u32()? {
            u32::MAX => Some(0),
            length => Some(length as usize).filter(|length| *length <= self.rest.len()),
        }
    }

    pub fn read_string(&mut self) -> Option<&'a [u8]> {
        let length = self.read_length()?;
        self.rest.split_off(..length)
    }

    pub fn read_array<T>(&mut self, mut read: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.read_length()?).map(|_| read(self)).collect()
    }

    /// Reads a NodeId or an ExpandedNodeId. Returns its number if the standard defines it, and otherwise 0.
    pub fn read_node_id(&mut self) -> Option<u32> {
        let mask = self.read_u8()?;
        let (namespace, number) = match mask & TYPE_BITS {
            0 => ([0, 0], self.read_u8()?.into()),
            1 => ([self.read_u8()?, 0], u16::from_le_bytes(self.read_fixed()?).into()),
            2 => (self.read_fixed()?, self.read_u32()?),
            3 | 5 => (self.read_fixed()?, self.read_string().map(|_| 0)?),
            4 => (self.read_fixed()?, self.read_fixed::<16>().map(|_| 0)?),
            _ => return None,
        };

        let _namespace_uri = self.read_if(mask & 0x80, Self::read_string)?;
        let _server_index = self.read_if(mask & 0x40, Self::read_u32)?;
        Some(if namespace == [0, 0] { number } else { 0 })
    }

    /// Returns the id of the object's encoding, and its body.
    pub fn read_extension_object(&mut self) -> Option<(u32, &'a [u8])> {
        let encoding = self.read_node_id()?;
        let body_kind = self.read_u8()?;
        Some((encoding, self.read_if(body_kind, Self::read_string)?.unwrap_or_default()))
    }

    pub fn skip_diagnostics(&mut self) -> Option<()> {
        loop {
            let mask = self.read_u8()?;
            let _string_indexes = self.rest.split_off(..4 * (mask & 0x0f).count_ones() as usize)?;
            let _details = self.read_if(mask & 0x10, Self::read_string)?;
            let _inner_status = self.read_if(mask & 0x20, Self::read_status)?;
            if mask & 0x40 == 0 {
                return Some(());
            }
        }
    }

    pub fn read_data_value(&mut self) -> Option<EncodedValue<'a>> {
        let start = self.rest;
        let mask = self.read_u8()?;
        let variant = self.read_if(mask & 0x01, Self::read_variant)?.unwrap_or(&[0]);
        let status = self.read_if(mask & 0x02, Self::read_status)?.unwrap_or(StatusCode::Good);
        let source_time = self.read_if(mask & 0x04, Self::read_time)?.flatten();
        let _source_picoseconds = self.read_if(mask & 0x10, Self::read_fixed::<2>)?;
        let sample = self.slice_since(start);
        let server_time = self.read_if(mask & 0x08, Self::read_time)?.flatten();
        let _server_picoseconds = self.read_if(mask & 0x20, Self::read_fixed::<2>)?;

        Some(EncodedValue { bytes: self.slice_since(start), sample, status, source_time, server_time, variant })
    }

    /// Reads a field that is present if `flag` is not 0.
    fn read_if<T>(&mut self, flag: u8, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<Option<T>> {
        if flag == 0 { Some(None) } else { read(self).map(Some) }
    }

    fn read_variant(&mut self) -> Option<&'a [u8]> {
        let start = self.rest;
        let mask = self.read_u8()?;
        let length = self.read_if(mask & IS_ARRAY, Self::read_length)?.unwrap_or(1);
        // Elements of the type Null have no bytes, so the size of the message would not limit their number.
        if self.depth == NESTING_MAX || mask & TYPE_BITS == 0 && length > 1 {
            return None;
        }

        self.depth += 1;
        for _ in 0..length {
            self.read_scalar(mask & TYPE_BITS)?;
        }
        self.depth -= 1;

        self.read_if(mask & HAS_DIMENSIONS, |reader| reader.read_array(Self::read_u32))?;
        Some(self.slice_since(start))
    }

    fn slice_since(&self, start: &'a [u8]) -> &'a [u8] {
        &start[..start.len() - self.rest.len()]
    }

    /// `type_id` is a position in `TYPE_NAMES`.
    fn read_scalar(&mut self, type_id: u8) -> Option<Cell<'a>> {
        Some(match type_id {
            0 => Cell::Null,
            1 => Cell::Boolean(self.read_u8()? != 0),
            2 => Cell::Integer(i8::from_le_bytes(self.read_fixed()?).into()),
            3 => Cell::Integer(self.read_u8()?.into()),
            4 => Cell::Integer(i16::from_le_bytes(self.read_fixed()?).into()),
            5 => Cell::Integer(u16::from_le_bytes(self.read_fixed()?).into()),
            6 => Cell::Integer(i32::from_le_bytes(self.read_fixed()?).into()),
            7 | 19 => Cell::Integer(self.read_u32()?.into()),
            8 => Cell::Integer(self.read_i64()?),
            9 => Cell::Unsigned(u64::from_le_bytes(self.read_fixed()?)),
            10 => Cell::Float(f32::from_le_bytes(self.read_fixed()?)),
            11 => Cell::Double(f64::from_le_bytes(self.read_fixed()?)),
            12 | 15 | 16 if self.rest.starts_with(&[0xff; 4]) => self.read_u32().map(|_| Cell::Null)?,
            12 | 16 => Cell::Text(self.read_string()?),
            13 => self.read_time()?.map_or(Cell::Null, |time| Cell::Millis(time.to_unix_ms())),
            14 => Cell::Bytes(self.rest.split_off(..16)?),
            // The standard reserves six ids, which are encoded like a ByteString.
            15 | 26..=31 => Cell::Bytes(self.read_string()?),
            17 | 18 => self.read_node_id().map(|_| Cell::Null)?,
            20 => Cell::Text(self.read_fixed::<2>().and_then(|_namespace| self.read_string())?),
            21 => {
                let mask = self.read_u8()?;
                let _locale = self.read_if(mask & 0x01, Self::read_string)?;
                self.read_if(mask & 0x02, Self::read_string)?.map_or(Cell::Null, Cell::Text)
            }
            22 => self.read_extension_object().map(|_| Cell::Null)?,
            23 => self.read_data_value().map(|_| Cell::Null)?,
            24 => self.read_variant().map(|_| Cell::Null)?,
            25 => self.skip_diagnostics().map(|()| Cell::Null)?,
            _ => return None,
        })
    }
}
