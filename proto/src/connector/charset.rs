//! `'csv.charset'`, `'json.charset'`: the character encoding of text that is read.

use super::Opt;
use super::options::{OptionError, Options};
use serde::{Deserialize, Serialize};

/// A byte order mark in the text overrides the option.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Charset {
    /// UTF-8, unless the bytes clearly indicate another encoding.
    #[default]
    Auto,
    Utf8,
    /// The byte order is detected from the zero bytes; little-endian if there are none.
    Utf16,
    Utf16Le,
    Utf16Be,
    /// Also used for Latin-1, as in browsers: the characters that Windows-1252 adds are control codes in Latin-1.
    Windows1252,
}

pub(super) const CHARSET: Opt = Opt::new(
    "charset",
    "'auto', 'utf-8', 'utf-16', 'utf-16le', 'utf-16be', 'windows-1252' or 'latin-1' \
     (others: convert the file, as in iconv -f windows-1250 -t utf-8)",
    "Encoding of the input text; with auto it is detected.",
)
.or("auto");

impl Charset {
    pub fn parse(name: &str) -> Option<Charset> {
        let name = name.trim().to_ascii_lowercase().replace('_', "-");
        Some(match name.as_str() {
            "auto" => Charset::Auto,
            "utf-8" | "utf8" | "us-ascii" | "ascii" => Charset::Utf8,
            "utf-16" | "utf16" | "unicode" => Charset::Utf16,
            "utf-16le" | "utf-16-le" | "utf16le" => Charset::Utf16Le,
            "utf-16be" | "utf-16-be" | "utf16be" => Charset::Utf16Be,
            "windows-1252" | "cp1252" | "latin-1" | "latin1" | "iso-8859-1" | "iso8859-1" => Charset::Windows1252,
            _ => return None,
        })
    }
}

/// Parses the charset option. `format` is the format's name, which prefixes its options.
pub(super) fn charset(options: &mut Options, format: &str) -> Result<Charset, OptionError> {
    CHARSET.of_format(format).get(options, Charset::parse)
}
