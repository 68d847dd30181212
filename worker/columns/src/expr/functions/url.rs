//! PARSE_URL extracts a part of a URL, as java.net.URL parses it; an invalid URL or a missing part gives NULL.
//! URL_ENCODE and URL_DECODE use HTML form encoding, as java.net.URLEncoder does.

use crate::expr::value::{ColumnOrConstant, Kernel, build_texts, map_texts, write_some};
use ef_proto::function::Builtin;

pub(super) fn kernel(function: Builtin) -> Result<Kernel, String> {
    match function {
        Builtin::ParseUrl => Ok(parts()),
        Builtin::UrlEncode => Ok(map_texts(|text, out| {
            encode(text, out);
            Ok(true)
        })),
        Builtin::UrlDecode => Ok(map_texts(|text, out| Ok(write_some(decode(text), out)))),
        other => Err(format!("{} is not a URL function", other.name())),
    }
}

fn parts() -> Kernel {
    Box::new(|args, rows| {
        let urls = args[0].texts();
        let parts = args[1].texts();
        let keys = args.get(2).map(ColumnOrConstant::texts);
        build_texts(rows, |row, out| {
            let Some((url, part)) = urls.get(row).zip(parts.get(row)) else { return Ok(false) };
            let found = match &keys {
                None => part_of(url, part),
                Some(_) if part != "QUERY" => None,
                Some(keys) => keys.get(row).and_then(|key| {
                    let query = part_of(url, "QUERY")?;
                    let value = query.split('&').find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='))?;
                    Some(value.to_string())
                }),
            };
            Ok(write_some(found, out))
        })
    })
}

fn encode(text: &str, out: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    for byte in text.bytes() {
        match byte {
            b' ' => out.push(b'+'),
            b'.' | b'-' | b'*' | b'_' => out.push(byte),
            byte if byte.is_ascii_alphanumeric() => out.push(byte),
            byte => out.extend_from_slice(&[b'%', DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]),
        }
    }
}

/// Decodes a URL-encoded string. Returns `None` if a `%` is not followed by two hexadecimal digits.
fn decode(text: &str) -> Option<String> {
    let mut bytes = text.bytes();
    let mut decoded = Vec::with_capacity(text.len());
    while let Some(byte) = bytes.next() {
        decoded.push(match byte {
            b'+' => b' ',
            b'%' => {
                let mut digit = || char::from(bytes.next()?).to_digit(16);
                (digit()? * 16 + digit()?) as u8
            }
            byte => byte,
        });
    }
    Some(String::from_utf8_lossy(&decoded).into_owned())
}

fn part_of(url: &str, part: &str) -> Option<String> {
    let (protocol, rest) = url.trim().split_once(':')?;
    let named = protocol.starts_with(|c: char| c.is_ascii_alphabetic())
        && protocol.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.'));
    if !named {
        return None;
    }

    let (rest, reference) = match rest.split_once('#') {
        Some((rest, reference)) => (rest, Some(reference)),
        None => (rest, None),
    };
    let (rest, query) = match rest.split_once('?') {
        Some((rest, query)) => (rest, Some(query)),
        None => (rest, None),
    };
    let (authority, path) = match rest.strip_prefix("//") {
        Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
        None => ("", rest),
    };
    let (user, server) = match authority.rsplit_once('@') {
        Some((user, server)) => (Some(user), server),
        None => (None, authority),
    };

    Some(match part {
        "PROTOCOL" => protocol.to_ascii_lowercase(),
        "AUTHORITY" => Some(authority).filter(|text| !text.is_empty())?.into(),
        "USERINFO" => user?.into(),
        "HOST" => match server.rsplit_once(':') {
            // Strip the port, but not a colon inside the brackets of an IPv6 address.
            Some((host, port)) if port.bytes().all(|b| b.is_ascii_digit()) => host.into(),
            _ => server.into(),
        },
        "PATH" => path.into(),
        "QUERY" => query?.into(),
        "REF" => reference?.into(),
        "FILE" => match query {
            Some(query) => format!("{path}?{query}"),
            None => path.into(),
        },
        _ => return None,
    })
}
