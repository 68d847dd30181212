//! Avro's binary encoding. Each length is checked against the available bytes.

use crate::avro_schema::schema::{AvroNamedType, AvroType, ParsedAvroSchema};
use crate::field_error::{FieldParseResult, problem};
use crate::varint::{self, unzigzag, zigzag};

/// A datum may have at most this many more array or map items than it has bytes. Some items (NULLs, empty records) take
/// no bytes, so a corrupt count could otherwise be unbounded.
const EMPTY_ITEMS_MAX: usize = 1 << 16;

/// Maximum nesting depth of a value of a recursive Avro type.
const DEPTH_MAX: usize = 64;

/// A bounds-checked cursor over one datum in Avro's binary encoding.
pub struct AvroWireReader<'a> {
    input: &'a [u8],
    pub(super) at: usize,
    pub(super) items_left: usize,
    /// Number of nested Avro records that may still be skipped. It is limited because empty records take no bytes, so
    /// corrupt data could have any number.
    skips_left: usize,
}

/// Maximum number of nested Avro records that are skipped (because no column reads them) in one message.
const SKIPS_MAX: usize = 1 << 20;

impl<'a> AvroWireReader<'a> {
    pub fn new(input: &'a [u8]) -> AvroWireReader<'a> {
        AvroWireReader { input, at: 0, items_left: input.len() + EMPTY_ITEMS_MAX, skips_left: SKIPS_MAX }
    }

    pub fn left(&self) -> usize {
        self.input.len() - self.at
    }

    #[inline(always)]
    pub fn long(&mut self) -> FieldParseResult<i64> {
        match self.input.get(self.at) {
            Some(&byte) if byte < 0x80 => {
                self.at += 1;
                Ok(i64::from(byte >> 1) ^ -i64::from(byte & 1))
            }
            _ => self.wide(),
        }
    }

    #[inline]
    fn wide(&mut self) -> FieldParseResult<i64> {
        let (value, length) = varint::read(&self.input[self.at..]).ok_or_else(|| {
            problem(if self.left() >= 10 {
                "a number has more than 64 bits"
            } else {
                "the message is cut off in the middle of a number"
            })
        })?;
        self.at += length;
        Ok(unzigzag(value))
    }

    #[inline(always)]
    pub fn int(&mut self) -> FieldParseResult<i32> {
        let value = self.long()?;
        i32::try_from(value).map_err(|_| problem(format!("{value} is not an int: it does not fit Avro's 32 bits")))
    }

    #[inline(always)]
    pub fn take(&mut self, length: usize) -> FieldParseResult<&'a [u8]> {
        if length > self.left() {
            return Err(problem(format!(
                "the message is cut off: {length} bytes are announced and {} are left",
                self.left()
            )));
        }
        let start = self.at;
        self.at += length;
        Ok(&self.input[start..self.at])
    }

    pub fn array<const N: usize>(&mut self) -> FieldParseResult<[u8; N]> {
        Ok(self.take(N)?.try_into().expect("as many bytes as asked for"))
    }

    /// Reads bytes or a string.
    #[inline(always)]
    pub fn bytes(&mut self) -> FieldParseResult<&'a [u8]> {
        let length = self.long()?;
        let Ok(length) = usize::try_from(length) else {
            return Err(problem(format!("a length of {length} bytes is invalid")));
        };
        self.take(length)
    }

    pub fn boolean(&mut self) -> FieldParseResult<bool> {
        match self.take(1)? {
            [0] => Ok(false),
            [1] => Ok(true),
            other => Err(problem(format!("expected true or false, found a byte {}", other[0]))),
        }
    }

    /// The number of items in the next block of an array or map; 0 after the last block.
    pub fn block(&mut self) -> FieldParseResult<usize> {
        let count = self.long()?;
        if count < 0 {
            // A negative item count is followed by the Avro block's size in bytes, which is not needed.
            self.long()?;
        }

        match usize::try_from(count.unsigned_abs()) {
            Ok(count) if count <= self.items_left => {
                self.items_left -= count;
                Ok(count)
            }
            _ => Err(problem(format!(
                "{count} items are announced for an array or map, more than the message has bytes for"
            ))),
        }
    }

    pub fn branch(&mut self, branches: usize) -> FieldParseResult<usize> {
        let index = self.long()?;
        let found = usize::try_from(index).ok().filter(|index| *index < branches);
        found.ok_or_else(|| problem(format!("union branch {index} does not exist: the union has {branches} branches")))
    }

    /// Reads the branch of a nullable type, and returns whether a value follows. See [`AvroType::split_nullable`].
    pub fn read_presence(&mut self, value_branch: Option<usize>) -> FieldParseResult<bool> {
        match value_branch {
            Some(branch) => Ok(self.branch(2)? == branch),
            None => Ok(true),
        }
    }

    pub fn check_end(&self) -> FieldParseResult<()> {
        match self.left() {
            0 => Ok(()),
            left => Err(problem(format!(
                "{left} bytes are left after the record; the message was written with another schema"
            ))),
        }
    }

    pub fn skip(&mut self, schema: &ParsedAvroSchema, ty: &AvroType, depth: usize) -> FieldParseResult<()> {
        if depth > DEPTH_MAX {
            return Err(problem(format!("the value is nested deeper than {DEPTH_MAX} levels")));
        }

        match ty {
            AvroType::Null => Ok(()),
            AvroType::Boolean => self.boolean().map(drop),
            AvroType::Int(_) => self.int().map(drop),
            AvroType::Long(_) => self.long().map(drop),
            AvroType::Float => self.take(4).map(drop),
            AvroType::Double => self.take(8).map(drop),
            AvroType::Bytes(_) | AvroType::String | AvroType::TimestampString => self.bytes().map(drop),
            AvroType::Array(item) => self.skip_blocks(|this| this.skip(schema, item, depth + 1)),
            AvroType::Map(value) => self.skip_blocks(|this| {
                this.bytes()?;
                this.skip(schema, value, depth + 1)
            }),
            AvroType::Union(branches) => {
                let branch = self.branch(branches.len())?;
                self.skip(schema, &branches[branch], depth + 1)
            }
            AvroType::Named(at) => match &schema.named[*at] {
                AvroNamedType::Record(fields) => {
                    let left = self.skips_left.checked_sub(1);
                    self.skips_left = left.ok_or_else(|| {
                        problem(format!("the Avro message has more than {SKIPS_MAX} nested records to skip"))
                    })?;
                    fields.iter().try_for_each(|(_, ty)| self.skip(schema, ty, depth + 1))
                }
                AvroNamedType::Enum(symbols) => self.branch(symbols.len()).map(drop),
                AvroNamedType::Fixed(size, _) => self.take(*size).map(drop),
            },
        }
    }

    fn skip_blocks(&mut self, mut item: impl FnMut(&mut Self) -> FieldParseResult<()>) -> FieldParseResult<()> {
        while let count @ 1.. = self.block()? {
            (0..count).try_for_each(|_| item(self))?;
        }
        Ok(())
    }
}

pub fn write_long(out: &mut Vec<u8>, value: i64) {
    varint::write(out, zigzag(value));
}

pub fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_long(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}
