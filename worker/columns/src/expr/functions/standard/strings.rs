//! String functions. A NULL argument gives NULL; positions count characters; case conversion follows Unicode, without a locale.

use crate::expr::value::{ColumnOrConstant, Kernel, build, build_texts};
use arrow_array::cast::AsArray;
use arrow_array::types::Int32Type;
use arrow_array::{Array, BooleanArray, StringArray};
use arrow_buffer::OffsetBuffer;
use ef_proto::features::CLUSTER;
use ef_proto::schema::DataType;
use memchr::memmem::Finder;
use std::sync::Arc;

/// The per-row implementation of a SQL string function: it takes one to three strings, and appends the result to a buffer.
pub(crate) type StringFn = fn(&[&str], &mut Vec<u8>);

pub(super) fn kernel(write: StringFn) -> Kernel {
    Box::new(move |args, rows| {
        let columns: Vec<_> = args.iter().map(ColumnOrConstant::texts).collect();
        build_texts(rows, |row, out| {
            let mut texts = [""; 3];
            for (place, column) in texts.iter_mut().zip(&columns) {
                let Some(text) = column.get(row) else { return Ok(false) };
                *place = text;
            }
            write(&texts[..columns.len()], out);
            Ok(true)
        })
    })
}

/// UPPER and LOWER. An all-ASCII column is converted in one pass, because its strings keep their lengths.
pub(super) fn cased(ascii: fn(&mut [u8]), write: StringFn) -> Kernel {
    let by_rows = kernel(write);
    Box::new(move |args, rows| {
        let texts = args[0].array().as_string::<i32>();
        let offsets = texts.value_offsets();
        let bytes = &texts.value_data()[offsets[0] as usize..offsets[texts.len()] as usize];
        if !bytes.is_ascii() {
            return by_rows(args, rows);
        }
        let mut bytes = bytes.to_vec();
        ascii(&mut bytes);
        let offsets = OffsetBuffer::new(offsets.iter().map(|offset| offset - offsets[0]).collect());
        Ok(Arc::new(StringArray::try_new(offsets, bytes.into(), texts.nulls().cloned()).map_err(|e| e.to_string())?))
    })
}

fn push(c: char, out: &mut Vec<u8>) {
    if c.is_ascii() { out.push(c as u8) } else { out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()) }
}

pub(super) fn upper(args: &[&str], out: &mut Vec<u8>) {
    if args[0].is_ascii() {
        out.extend(args[0].bytes().map(|byte| byte.to_ascii_uppercase()))
    } else {
        out.extend_from_slice(args[0].to_uppercase().as_bytes())
    }
}

pub(super) fn lower(args: &[&str], out: &mut Vec<u8>) {
    if args[0].is_ascii() {
        out.extend(args[0].bytes().map(|byte| byte.to_ascii_lowercase()))
    } else {
        out.extend_from_slice(args[0].to_lowercase().as_bytes())
    }
}

/// Trims a string. The second argument is the set of characters to remove; without it, only spaces are removed.
pub(super) fn trim<const START: bool, const END: bool>(args: &[&str], out: &mut Vec<u8>) {
    let set = args.get(1).copied().unwrap_or(" ");
    let is_removed = |c: char| set.chars().any(|member| member == c);
    let text = if START { args[0].trim_start_matches(is_removed) } else { args[0] };
    let text = if END { text.trim_end_matches(is_removed) } else { text };
    out.extend_from_slice(text.as_bytes());
}

/// Capitalizes each word, where a word is a run of letters and digits.
pub(super) fn capitalize(args: &[&str], out: &mut Vec<u8>) {
    let mut is_in_word = false;
    for c in args[0].chars() {
        if is_in_word {
            c.to_lowercase().for_each(|c| push(c, out))
        } else {
            c.to_uppercase().for_each(|c| push(c, out))
        }
        is_in_word = c.is_alphanumeric();
    }
}

/// REPLACE. An empty search string matches nowhere.
pub(super) fn replace(args: &[&str], out: &mut Vec<u8>) {
    let text = args[0].as_bytes();
    let old = args[1].as_bytes();
    let new = args[2].as_bytes();
    let find_old = |rest: &[u8]| match old {
        [] => None,
        [byte] if CLUSTER => memchr::memchr(*byte, rest),
        _ => memchr::memmem::find(rest, old),
    };

    let mut rest = text;
    while let Some(at) = find_old(rest) {
        out.extend_from_slice(&rest[..at]);
        out.extend_from_slice(new);
        rest = &rest[at + old.len()..];
    }
    out.extend_from_slice(rest);
}

pub(super) fn reverse(args: &[&str], out: &mut Vec<u8>) {
    args[0].chars().rev().for_each(|c| push(c, out));
}

/// TRANSLATE: replaces each character that occurs in the second argument with the character at the same position in the
/// third, or removes it if the third is too short. A character's first occurrence counts.
pub(super) fn translate(args: &[&str], out: &mut Vec<u8>) {
    let from = args[1];
    let to = args[2];
    let is_ascii = from.is_ascii() && to.is_ascii();
    for c in args[0].chars() {
        let translated = match from.find(c) {
            None => Some(c),
            Some(at) if is_ascii => to.as_bytes().get(at).map(|byte| char::from(*byte)),
            Some(at) => to.chars().nth(from[..at].chars().count()),
        };
        translated.into_iter().for_each(|c| push(c, out));
    }
}

/// ASCII: the code point of the first character, 0 for an empty text.
pub(super) fn first_code() -> Kernel {
    Box::new(|args, rows| {
        let texts = args[0].texts();
        let code = |text: &str| text.chars().next().map_or(0, |c| c as i32);
        build::<Int32Type>(rows, &DataType::Int32, |row| Ok(texts.get(row).map(code)))
    })
}

/// The 1-based position of the second string in the first; 0 if it does not occur.
pub(super) fn position() -> Kernel {
    Box::new(|args, rows| {
        let texts = args[0].texts();
        let parts = args[1].texts();
        let fixed = if args[1].is_constant() { parts.get(0).map(Finder::new) } else { None };
        build::<Int32Type>(rows, &DataType::Int32, |row| {
            let Some((text, part)) = texts.get(row).zip(parts.get(row)) else { return Ok(None) };
            let found = match &fixed {
                Some(finder) => finder.find(text.as_bytes()),
                None => memchr::memmem::find(text.as_bytes(), part.as_bytes()),
            };
            Ok(Some(found.map_or(0, |at| text[..at].chars().count() as i32 + 1)))
        })
    })
}

pub(super) fn test(passes: fn(&str, &str) -> bool) -> Kernel {
    Box::new(move |args, rows| {
        let texts = args[0].texts();
        let parts = args[1].texts();
        let passed: BooleanArray = (0..rows).map(|row| Some(passes(texts.get(row)?, parts.get(row)?))).collect();
        Ok(Arc::new(passed))
    })
}
