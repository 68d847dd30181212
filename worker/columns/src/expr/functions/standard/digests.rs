//! MD5 and SHA-2 of strings and bytes, and their hexadecimal form.

use crate::expr::value::{ColumnOrConstant, Kernel, build_texts};
use arrow_array::builder::BinaryBuilder;
use arrow_array::cast::AsArray;
use arrow_array::{Array, BinaryArray};
use md5::Md5;
use sha2::Digest;
use std::sync::Arc;

/// A function that appends the hash (such as MD5) or the hexadecimal encoding of a byte string to a buffer.
pub(crate) type DigestFn = fn(&[u8], &mut Vec<u8>);

pub(super) fn hash<D: Digest>(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&D::digest(bytes));
}

pub(super) fn kernel(hash: DigestFn) -> Kernel {
    Box::new(move |args, rows| {
        let mut builder = BinaryBuilder::new();
        let mut digest = Vec::new();
        for bytes in &binary(&args[0], rows) {
            digest.clear();
            builder.append_option(bytes.map(|bytes| hash(bytes, &mut digest)).and(Some(&digest)));
        }
        Ok(Arc::new(builder.finish()))
    })
}

pub(super) fn md5() -> Kernel {
    texts(|bytes, out| write_digits(&Md5::digest(bytes), out))
}

pub(super) fn hexadecimal() -> Kernel {
    texts(write_digits)
}

pub(super) fn write_digits(bytes: &[u8], out: &mut Vec<u8>) {
    let digit = |half: u8| b"0123456789abcdef"[usize::from(half)];
    out.extend(bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]));
}

fn texts(write: DigestFn) -> Kernel {
    Box::new(move |args, rows| {
        let values = binary(&args[0], rows);
        build_texts(rows, |row, out| Ok(values.is_valid(row).then(|| write(values.value(row), out)).is_some()))
    })
}

/// Views a column of strings, bytes or untyped NULLs as bytes, without copying.
fn binary(value: &ColumnOrConstant, rows: usize) -> BinaryArray {
    let array = value.array();
    match (array.as_string_opt::<i32>(), array.as_binary_opt::<i32>()) {
        (Some(texts), _) => texts.clone().into(),
        (_, Some(bytes)) => bytes.clone(),
        _ => BinaryArray::new_null(rows),
    }
}
