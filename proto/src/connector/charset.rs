//! `'csv.charset'`, `'json.charset'`: the character encoding of text that is read.

use serde::{Deserialize, Serialize};

/// The character encoding of input text. A byte order mark in the text overrides it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TextCharset {
    /// UTF-8, unless the bytes clearly indicate another encoding.
    #[default]
    Auto,
    Utf8,
    /// UTF-16 whose byte order is detected from the positions of zero bytes; little-endian if there are none.
    Utf16,
    Utf16Le,
    Utf16Be,
    /// Also used for Latin-1, as in browsers: the characters that Windows-1252 adds are control codes in Latin-1.
    Windows1252,
}

impl TextCharset {
    pub fn parse(name: &str) -> Option<TextCharset> {
        let name = name.trim().to_ascii_lowercase().replace('_', "-");
        Some(match name.as_str() {
            "auto" => TextCharset::Auto,
            "utf-8" | "utf8" | "us-ascii" | "ascii" => TextCharset::Utf8,
            "utf-16" | "utf16" | "unicode" => TextCharset::Utf16,
            "utf-16le" | "utf-16-le" | "utf16le" => TextCharset::Utf16Le,
            "utf-16be" | "utf-16-be" | "utf16be" => TextCharset::Utf16Be,
            "windows-1252" | "cp1252" | "latin-1" | "latin1" | "iso-8859-1" | "iso8859-1" => TextCharset::Windows1252,
            _ => return None,
        })
    }
}
