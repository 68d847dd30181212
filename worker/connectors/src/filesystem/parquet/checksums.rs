//! Checksums for the Parquet files that EdgeFlow writes.
//!
//! Each page gets Parquet's own CRC-32, which other readers can verify too. That covers neither the page's header nor the
//! footer, where a flipped bit can rename a column or change a row count. So a block of [`FileChecksums`] precedes the
//! footer. Nothing refers to it, so other readers skip it, and a tool that rewrites the file drops it.
//!
//! The block has, as little-endian u32: the CRC-32 of each column chunk, the footer's CRC-32 and length, the CRC-32 and the
//! length of all that, and [`MAGIC`].

use parquet::errors::{ParquetError, Result};

const MAGIC: [u8; 4] = *b"EFck";
/// The size of the block's last three fields.
pub const TRAILER_BYTES: usize = 12;

/// In Thrift's compact protocol, a field begins with the distance from the previous field's id, and its type.
const NEXT_I32_FIELD: u8 = 0x15;
const FIELD_DISTANCE: u8 = 0x10;
/// A page header begins with the page's type and two sizes. The checksum is its fourth field.
const FIELDS_BEFORE_CHECKSUM: usize = 3;
/// The start of a dictionary page's header: the type is 2, in zigzag encoding.
const DICTIONARY_PAGE: [u8; 2] = [NEXT_I32_FIELD, 4];

pub fn is_dictionary_page(header: &[u8]) -> bool {
    header.starts_with(&DICTIONARY_PAGE)
}

/// Appends a page to `out`, with a checksum inserted into its header. The `parquet` crate verifies them, but writes none.
pub fn append_page_with_checksum(header: &[u8], data: &[u8], out: &mut Vec<u8>) -> Result<()> {
    let unexpected = || ParquetError::General("a page header has an unexpected layout".into());
    let mut rest = header;
    for _ in 0..FIELDS_BEFORE_CHECKSUM {
        let varint = rest.strip_prefix(&[NEXT_I32_FIELD]).ok_or_else(unexpected)?;
        let last = varint.iter().position(|byte| *byte < 0x80).ok_or_else(unexpected)?;
        rest = &varint[last + 1..];
    }
    let (next_field, tail) =
        rest.split_first().filter(|(field, _)| **field >= 2 * FIELD_DISTANCE).ok_or_else(unexpected)?;

    let crc = crc32fast::hash(data).cast_signed();
    out.extend_from_slice(&header[..header.len() - rest.len()]);
    out.push(NEXT_I32_FIELD);
    prost::encoding::encode_varint(((crc << 1) ^ (crc >> 31)).cast_unsigned().into(), out);
    out.push(next_field - FIELD_DISTANCE);
    out.extend_from_slice(tail);
    out.extend_from_slice(data);
    Ok(())
}

/// The checksums of a file's column chunks, in the order of its row groups and columns.
#[derive(Default)]
pub struct FileChecksums {
    pub chunks: Vec<u32>,
}

/// The footer is not the one that was written.
pub struct DamagedFooter;

impl FileChecksums {
    pub fn encode(&self, footer: &[u8]) -> Vec<u8> {
        let of_footer = [crc32fast::hash(footer), footer.len() as u32];
        let list: Vec<u8> = self.chunks.iter().chain(&of_footer).flat_map(|number| number.to_le_bytes()).collect();
        [&list[..], &crc32fast::hash(&list).to_le_bytes(), &(list.len() as u32).to_le_bytes(), &MAGIC].concat()
    }

    /// The size of the block that ends with these bytes. None: the file has none.
    pub fn measure_block(before_footer: &[u8]) -> Option<u64> {
        let length = before_footer.strip_suffix(&MAGIC)?.last_chunk()?;
        Some(u64::from(u32::from_le_bytes(*length)) + TRAILER_BYTES as u64)
    }

    /// Verifies the footer. There are no checksums if the block itself is damaged, or if a tool has edited the footer
    /// in place.
    pub fn decode(block: &[u8], footer: &[u8]) -> std::result::Result<FileChecksums, DamagedFooter> {
        let numbers: Vec<u32> = block.as_chunks().0.iter().map(|bytes| u32::from_le_bytes(*bytes)).collect();
        let [chunks @ .., footer_crc, footer_bytes, list_crc, _, _] = &numbers[..] else { return Ok(Self::default()) };
        if *list_crc != crc32fast::hash(&block[..block.len() - TRAILER_BYTES]) || *footer_bytes as usize != footer.len()
        {
            return Ok(Self::default());
        }

        if *footer_crc == crc32fast::hash(footer) {
            Ok(FileChecksums { chunks: chunks.to_vec() })
        } else {
            Err(DamagedFooter)
        }
    }

    pub fn is_chunk_damaged(&self, index: usize, chunk: &[u8]) -> bool {
        self.chunks.get(index).is_some_and(|crc| *crc != crc32fast::hash(chunk))
    }
}
