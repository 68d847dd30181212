//! Protobuf's wire format: varints, fixed numbers and byte ranges, each checked against the available bytes.

use crate::field_error::{FieldParseError, FieldParseResult, problem};
use crate::protobuf_schema::ProtobufType;
use crate::varint;
pub(crate) use crate::varint::{unzigzag, write as write_varint, zigzag};

pub const VARINT: u8 = 0;
pub const FIXED64: u8 = 1;
pub const SPAN: u8 = 2;
const GROUP: u8 = 3;
const GROUP_END: u8 = 4;
pub const FIXED32: u8 = 5;

/// The wire type of one value of this kind.
#[inline(always)]
pub const fn type_of(kind: &ProtobufType) -> u8 {
    match kind {
        ProtobufType::Double | ProtobufType::Fixed64 | ProtobufType::Sfixed64 => FIXED64,
        ProtobufType::Float | ProtobufType::Fixed32 | ProtobufType::Sfixed32 => FIXED32,
        kind if kind.is_numeric() => VARINT,
        _ => SPAN,
    }
}

/// Maximum nesting depth of the protobuf groups that the decoder skips.
const GROUPS_MAX: usize = 100;

/// A bounds-checked cursor over a byte range of a protobuf message. Positions refer to the whole message.
pub struct ProtobufWireReader<'a> {
    pub input: &'a [u8],
    at: usize,
    end: usize,
}

impl<'a> ProtobufWireReader<'a> {
    pub fn new(input: &'a [u8]) -> ProtobufWireReader<'a> {
        ProtobufWireReader { input, at: 0, end: input.len() }
    }

    pub fn within(input: &'a [u8], start: usize, end: usize) -> ProtobufWireReader<'a> {
        ProtobufWireReader { input, at: start, end }
    }

    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        self.at >= self.end
    }

    #[inline(always)]
    fn varint(&mut self) -> FieldParseResult<u64> {
        match self.input[..self.end].get(self.at) {
            Some(&byte) if byte < 0x80 => {
                self.at += 1;
                Ok(u64::from(byte))
            }
            _ => self.long_varint(),
        }
    }

    #[inline]
    fn long_varint(&mut self) -> FieldParseResult<u64> {
        let left = &self.input[self.at..self.end];
        let (value, length) = varint::read(left).ok_or_else(|| {
            problem(match left.get(9) {
                None => "the message is cut off in the middle of a varint",
                Some(0..0x80) => "a varint has more than 64 bits",
                Some(_) => "a varint has more than 10 bytes",
            })
        })?;
        self.at += length;
        Ok(value)
    }

    /// Number and wire type of the next field.
    #[inline(always)]
    pub fn tag(&mut self) -> FieldParseResult<(u32, u8)> {
        let tag = self.varint()?;
        let number = tag >> 3;
        if number == 0 || tag > u64::from(u32::MAX) {
            return Err(problem(format!("{number} is not a valid field number")));
        }
        Ok((number as u32, (tag & 7) as u8))
    }

    #[inline(always)]
    pub fn number(&mut self, wire_type: u8) -> FieldParseResult<u64> {
        match wire_type {
            VARINT => self.varint(),
            FIXED64 => {
                let bytes = cut::<8>(&self.input[..self.end], self.at)?;
                self.at += 8;
                Ok(u64::from_le_bytes(bytes))
            }
            _ => {
                let bytes = cut::<4>(&self.input[..self.end], self.at)?;
                self.at += 4;
                Ok(u64::from(u32::from_le_bytes(bytes)))
            }
        }
    }

    /// Reads a length-delimited value, and returns its start and end.
    #[inline(always)]
    pub fn span(&mut self) -> FieldParseResult<(usize, usize)> {
        let length = self.varint()?;
        let left = self.end - self.at;
        match usize::try_from(length) {
            Ok(length) if length <= left => {
                let start = self.at;
                self.at += length;
                Ok((start, self.at))
            }
            _ => Err(problem(format!("the message is cut off: {length} bytes are announced and {left} are left"))),
        }
    }

    /// Checks that this byte range of the protobuf message consists of complete fields.
    pub fn whole(mut self) -> FieldParseResult<()> {
        while !self.is_empty() {
            let (number, wire_type) = self.tag()?;
            self.skip(number, wire_type)?;
        }
        Ok(())
    }

    /// Skips a protobuf field that no table column reads.
    pub fn skip(&mut self, number: u32, wire_type: u8) -> FieldParseResult<()> {
        let skipped = match wire_type {
            VARINT | FIXED32 | FIXED64 => self.number(wire_type).map(drop),
            SPAN => self.span().map(drop),
            GROUP => self.skip_group(number),
            GROUP_END => Err(problem("found the end of a group that has not begun")),
            other => Err(problem(format!("unknown wire type {other}"))),
        };
        skipped.map_err(|problem| problem.within(&format!("#{number}")))
    }

    /// Skips a protobuf group, including nested groups, up to the end tag with its field `number`.
    #[cold]
    fn skip_group(&mut self, number: u32) -> FieldParseResult<()> {
        let mut open = vec![number];
        while let Some(innermost) = open.last() {
            match self.tag()? {
                (number, GROUP_END) if number == *innermost => drop(open.pop()),
                (number, GROUP_END) => {
                    return Err(problem(format!("found the end of group {number} within another group")));
                }
                (_, GROUP) if open.len() == GROUPS_MAX => {
                    return Err(problem(format!("groups nested deeper than {GROUPS_MAX} levels")));
                }
                (number, GROUP) => open.push(number),
                (number, wire_type) => self.skip(number, wire_type)?,
            }
        }
        Ok(())
    }
}

#[inline(always)]
fn cut<const N: usize>(input: &[u8], at: usize) -> FieldParseResult<[u8; N]> {
    let bytes = input.get(at..at + N).and_then(|bytes| bytes.try_into().ok());
    bytes.ok_or_else(|| {
        problem(format!("the message is cut off: a number needs {N} bytes, and {} are left", input.len() - at))
    })
}

#[cold]
pub fn other_type(found: u8, expected: u8) -> Box<FieldParseError> {
    let name = |wire_type| match wire_type {
        VARINT => "a varint",
        FIXED64 => "a fixed64",
        SPAN => "a length-delimited value",
        GROUP | GROUP_END => "a group",
        FIXED32 => "a fixed32",
        _ => "an unknown wire type",
    };
    problem(format!("expected {}, found {}; the message was written with another schema", name(expected), name(found)))
}
