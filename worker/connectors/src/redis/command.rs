//! Encodes commands in the Redis protocol (RESP), where a command is an array of byte strings. They are parsed back
//! only to report an error, and to find the keys that get a TTL.

use std::borrow::Cow;
use std::ops::Range;

/// Appends the RESP array header of a Redis command with `words` elements: its name and arguments.
pub fn begin(out: &mut Vec<u8>, words: usize) {
    number(out, b'*', words);
}

pub fn word(out: &mut Vec<u8>, bytes: &[u8]) {
    number(out, b'$', bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn number(out: &mut Vec<u8>, sign: u8, value: usize) {
    out.push(sign);
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// The words of each command, among commands that this module has encoded.
pub fn parse(mut commands: &[u8]) -> impl Iterator<Item = Vec<Cow<'_, str>>> {
    std::iter::from_fn(move || (0..take_number(&mut commands, b'*')?).map(|_| take_word(&mut commands)).collect())
}

/// A command that this module has encoded.
pub struct EncodedCommand<'a> {
    pub name: &'a [u8],
    pub key: &'a [u8],
    /// Where the command is in its buffer.
    pub range: Range<usize>,
}

/// Splits a buffer of commands, all of which have a key.
pub fn split(commands: &[u8]) -> impl Iterator<Item = EncodedCommand<'_>> {
    let mut rest = commands;
    std::iter::from_fn(move || {
        let start = commands.len() - rest.len();
        let words = take_number(&mut rest, b'*')?;
        let name = take_bytes(&mut rest)?;
        let key = take_bytes(&mut rest)?;
        for _ in 2..words {
            take_bytes(&mut rest)?;
        }
        Some(EncodedCommand { name, key, range: start..commands.len() - rest.len() })
    })
}

fn take_word<'a>(commands: &mut &'a [u8]) -> Option<Cow<'a, str>> {
    take_bytes(commands).map(String::from_utf8_lossy)
}

fn take_bytes<'a>(commands: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_number(commands, b'$')?;
    let (bytes, rest) = commands.split_at_checked(length)?;
    *commands = rest.strip_prefix(b"\r\n")?;
    Some(bytes)
}

fn take_number(commands: &mut &[u8], sign: u8) -> Option<usize> {
    let rest = commands.strip_prefix(&[sign])?;
    let end = memchr::memchr(b'\r', rest)?;
    let number = std::str::from_utf8(&rest[..end]).ok()?.parse().ok()?;
    *commands = rest[end..].strip_prefix(b"\r\n")?;
    Some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_an_array_of_byte_strings_and_is_found_again() {
        let mut out = Vec::new();
        for words in [&["SET", "k", "a\r\nb"][..], &["DEL", ""], &["HSET", "h", "f", "v"]] {
            begin(&mut out, words.len());
            words.iter().for_each(|text| word(&mut out, text.as_bytes()));
        }
        let text = String::from_utf8(out.clone()).expect("text");
        assert!(
            text.starts_with("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4\r\na\r\nb\r\n*2\r\n$3\r\nDEL\r\n$0\r\n\r\n"),
            "{text:?}"
        );
        assert_eq!(
            parse(&out).collect::<Vec<_>>(),
            [&["SET", "k", "a\r\nb"][..], &["DEL", ""], &["HSET", "h", "f", "v"]]
        );
    }
}
