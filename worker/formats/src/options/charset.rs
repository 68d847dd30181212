//! Describes and parses the options of a text encoding.

use ef_proto::connector::OptionSpec;
use ef_proto::connector::TextCharset;
use ef_proto::connector::{OptionError, TableOptions};

pub(super) const CHARSET: OptionSpec = OptionSpec::new(
    "charset",
    "'auto', 'utf-8', 'utf-16', 'utf-16le', 'utf-16be', 'windows-1252' or 'latin-1' \
     (others: convert the file, as in iconv -f windows-1250 -t utf-8)",
    "Encoding of the input text; with auto it is detected.",
)
.or("auto");

/// Parses the charset option. `format` is the format's name, which prefixes its options.
pub(super) fn charset(options: &mut TableOptions, format: &str) -> Result<TextCharset, OptionError> {
    CHARSET.of_format(format).get(options, TextCharset::parse)
}
