//! Functions that cut, pad, repeat and search strings. Positions count characters from 1. Strings that a query can grow
//! without any input are limited to 16 MiB.

use crate::expr::value::{ColumnOrConstant, Kernel, build, build_texts, longs, write_some};
use arrow_array::types::Int32Type;
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;

const BYTES_MAX: usize = 16 << 20;

pub(super) fn kernel(function: Builtin, types: &[DataType]) -> Result<Kernel, String> {
    let types = types.to_vec();
    Ok(match function {
        Builtin::Left | Builtin::Right => Box::new(move |args, rows| {
            let texts = args[0].texts();
            let lengths = longs(&args[1], &types[1])?;
            build_texts(rows, |row, out| {
                let Some((text, length)) = texts.get(row).zip(lengths.get(row)) else { return Ok(false) };
                let length = usize::try_from(length).unwrap_or(0);
                let piece = if function == Builtin::Left { first(text, length) } else { last(text, length) };
                out.extend_from_slice(piece.as_bytes());
                Ok(true)
            })
        }),
        Builtin::Lpad | Builtin::Rpad => Box::new(move |args, rows| {
            let texts = args[0].texts();
            let lengths = longs(&args[1], &types[1])?;
            let pads = args[2].texts();
            build_texts(rows, |row, out| {
                let (Some(text), Some(length), Some(pad)) = (texts.get(row), lengths.get(row), pads.get(row)) else {
                    return Ok(false);
                };

                let Ok(length) = usize::try_from(length) else { return Ok(false) };
                if pad.is_empty() {
                    return Ok(false);
                }

                // A UTF-8 character takes at most four bytes, so this bounds the padded string's size.
                if length > BYTES_MAX / 4 {
                    return Err(too_long(format!("a string padded to {length} characters")));
                }

                let text = first(text, length);
                if function == Builtin::Rpad {
                    out.extend_from_slice(text.as_bytes());
                }

                for c in pad.chars().cycle().take(length - text.chars().count()) {
                    out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
                }

                if function == Builtin::Lpad {
                    out.extend_from_slice(text.as_bytes());
                }
                Ok(true)
            })
        }),
        Builtin::Replace => Box::new(move |args, rows| {
            let texts = args[0].texts();
            let olds = args[1].texts();
            let news = args[2].texts();
            build_texts(rows, |row, out| {
                let (Some(text), Some(old), Some(new)) = (texts.get(row), olds.get(row), news.get(row)) else {
                    return Ok(false);
                };
                if old.is_empty() && (text.chars().count() + 1).saturating_mul(new.len()) > BYTES_MAX {
                    return Err(too_long(format!(
                        "a string with {} bytes inserted between every two characters",
                        new.len()
                    )));
                }
                out.extend_from_slice(text.replace(old, new).as_bytes());
                Ok(true)
            })
        }),
        Builtin::Repeat => Box::new(move |args, rows| {
            let texts = args[0].texts();
            let times = longs(&args[1], &types[1])?;
            build_texts(rows, |row, out| {
                let Some((text, times)) = texts.get(row).zip(times.get(row)) else { return Ok(false) };
                let times = usize::try_from(times).unwrap_or(0);
                match text.len().checked_mul(times) {
                    Some(0) => {}
                    Some(bytes) if bytes <= BYTES_MAX => out.extend_from_slice(text.repeat(times).as_bytes()),
                    _ => return Err(too_long(format!("a string of {} bytes repeated {times} times", text.len()))),
                }
                Ok(true)
            })
        }),
        Builtin::Chr => Box::new(move |args, rows| {
            let codes = longs(&args[0], &types[0])?;
            build_texts(rows, |row, out| {
                let Some(code) = codes.get(row) else { return Ok(false) };
                if code >= 0 {
                    out.extend_from_slice(char::from(code as u8).encode_utf8(&mut [0; 4]).as_bytes());
                }
                Ok(true)
            })
        }),
        Builtin::Overlay => Box::new(move |args, rows| {
            let texts = args[0].texts();
            let pieces = args[1].texts();
            let starts = longs(&args[2], &types[2])?;
            let lengths = args.get(3).map(|v| longs(v, &types[3])).transpose()?;

            build_texts(rows, |row, out| {
                let (Some(text), Some(piece), Some(start)) = (texts.get(row), pieces.get(row), starts.get(row)) else {
                    return Ok(false);
                };
                let length = match &lengths {
                    None => piece.chars().count() as i64,
                    Some(lengths) => match lengths.get(row) {
                        Some(length) => length,
                        None => return Ok(false),
                    },
                };
                overlay(text, piece, start, length, out);
                Ok(true)
            })
        }),
        Builtin::Locate => Box::new(move |args, rows| {
            let parts = args[0].texts();
            let texts = args[1].texts();
            let from = args.get(2).map(|v| longs(v, &types[2])).transpose()?;
            build::<Int32Type>(rows, &DataType::Int32, |row| {
                let Some((part, text)) = parts.get(row).zip(texts.get(row)) else { return Ok(None) };
                let from = from.as_ref().map_or(Some(1), |from| from.get(row));
                Ok(from.map(|from| locate(part, text, from)))
            })
        }),
        Builtin::Instr => Box::new(move |args, rows| {
            let texts = args[0].texts();
            let parts = args[1].texts();
            let from = longs(&args[2], &types[2])?;
            let which = args.get(3).map(|v| longs(v, &types[3])).transpose()?;

            build::<Int32Type>(rows, &DataType::Int32, |row| {
                let which = which.as_ref().map_or(Some(1), |which| which.get(row));
                let (Some(text), Some(part), Some(from), Some(which)) =
                    (texts.get(row), parts.get(row), from.get(row), which)
                else {
                    return Ok(None);
                };
                match usize::try_from(which) {
                    Ok(which @ 1..) => Ok(Some(instr(text, part, from, which))),
                    _ => {
                        Err(format!("INSTR looks for occurrence {which}, but the occurrence number must be 1 or more"))
                    }
                }
            })
        }),
        Builtin::Elt => Box::new(move |args, rows| {
            let index = longs(&args[0], &types[0])?;
            let texts: Vec<_> = args.iter().skip(1).map(ColumnOrConstant::texts).collect();
            build_texts(rows, |row, out| {
                let at = index.get(row).and_then(|i| usize::try_from(i).ok()?.checked_sub(1));
                Ok(write_some(at.and_then(|at| texts.get(at)?.get(row)), out))
            })
        }),
        other => return Err(format!("{} is not a substring function", other.name())),
    })
}

fn too_long(what: String) -> String {
    format!("{what} is longer than the {} MiB that a string may have", BYTES_MAX >> 20)
}

/// The byte offset of the character with index `chars`.
fn byte_of(text: &str, chars: usize) -> usize {
    text.char_indices().nth(chars).map_or(text.len(), |(at, _)| at)
}

fn first(text: &str, chars: usize) -> &str {
    &text[..byte_of(text, chars)]
}

fn last(text: &str, chars: usize) -> &str {
    let skipped = text.chars().count().saturating_sub(chars);
    &text[byte_of(text, skipped)..]
}

/// OVERLAY by Flink's rules: a start outside the string changes nothing, and a non-positive length drops the rest.
fn overlay(text: &str, piece: &str, start: i64, length: i64, out: &mut Vec<u8>) {
    let chars = text.chars().count() as i64;
    if start < 1 || start > chars {
        return out.extend_from_slice(text.as_bytes());
    }
    let (head, tail) = text.split_at(byte_of(text, start as usize - 1));
    out.extend_from_slice(head.as_bytes());
    out.extend_from_slice(piece.as_bytes());
    if length > 0 && length <= chars - start {
        out.extend_from_slice(&tail.as_bytes()[byte_of(tail, length as usize)..]);
    }
}

/// INSTR: the position of the n-th occurrence of `part`, starting at `from`. A negative `from` counts from the end and
/// searches backwards. Occurrences may overlap.
fn instr(text: &str, part: &str, from: i64, which: usize) -> i32 {
    if from == 0 {
        return 0;
    }
    if part.is_empty() {
        return if from < 0 { text.chars().count() as i32 + 1 } else { 1 };
    }

    let reversed = |text: &str| -> String { text.chars().rev().collect() };
    let turned;
    let (text, part) = if from < 0 {
        turned = (reversed(text), reversed(part));
        (turned.0.as_str(), turned.1.as_str())
    } else {
        (text, part)
    };

    let skipped = usize::try_from(from.unsigned_abs()).unwrap_or(usize::MAX).saturating_sub(1);
    let starts = text.char_indices().enumerate().skip(skipped);
    let found = starts.filter(|(_, (at, _))| text[*at..].starts_with(part)).nth(which - 1);
    let Some((chars, _)) = found else { return 0 };
    let place = if from < 0 { text.chars().count() - chars - part.chars().count() } else { chars };
    place as i32 + 1
}

/// LOCATE. A start below 1 means the beginning, and an empty `part` is found at position 1.
fn locate(part: &str, text: &str, from: i64) -> i32 {
    if part.is_empty() {
        return 1;
    }
    let skipped = usize::try_from(from.saturating_sub(1)).unwrap_or(0);
    if skipped > text.chars().count() {
        return 0;
    }
    let rest = &text[byte_of(text, skipped)..];
    rest.find(part).map_or(0, |at| (skipped + rest[..at].chars().count() + 1) as i32)
}
