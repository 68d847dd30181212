//! Parses the options of an `http` lookup table.

use super::options as http;
use ef_proto::connector::lookup::{HttpLookupOptions, UrlPiece, url_pieces};
use ef_proto::connector::{OptionError, OptionSpec, TableOptions, units};
use ef_proto::schema::Schema;

const URL: OptionSpec = http::URL.accepting("an address like 'https://host/path/{column}'");
pub(super) const RESPONSE_BYTES: OptionSpec =
    OptionSpec::new("lookup.response.max-bytes", OptionSpec::SIZE, "Maximum size of a response to a lookup.")
        .or("1 mb");

pub fn parse_lookup_options(options: &mut TableOptions, physical: &Schema) -> Result<HttpLookupOptions, OptionError> {
    let url = http::url(options, &URL)?;
    let fail = |options: &TableOptions, what: String| Err(URL.error(options, format!("option 'url': {what}")));
    let pieces = match url_pieces(url.as_str()) {
        Ok(pieces) => pieces,
        Err(what) => return fail(options, what),
    };

    // Allow `{column}` only after the host name, so that row data cannot choose the server.
    let path_starts = |text: &str| text.split_once("://").is_some_and(|(_, rest)| rest.contains(['/', '?']));
    match pieces.as_slice() {
        [UrlPiece::Text(first), _, ..] if !path_starts(first) => {
            return fail(options, format!("found '{url}', expected '{{column}}' only after the host name"));
        }
        _ => {}
    }

    for piece in &pieces {
        let UrlPiece::Column(name) = piece else { continue };
        match physical.index_of(name).map(|at| &physical.fields[at]) {
            None => {
                let names: Vec<&str> = physical.fields.iter().map(|field| field.name.as_str()).collect();
                return fail(options, format!("found '{{{name}}}', expected one of {}", names.join(", ")));
            }
            Some(field) if !field.ty.has_text() => {
                return fail(options, format!("column `{name}` is {}, which has no text form", field.ty));
            }
            Some(_) => {}
        }
    }

    let headers = http::headers(options)?;
    let response_bytes_max = RESPONSE_BYTES.limit(options, units::parse_memory_bytes)?;
    Ok(HttpLookupOptions {
        ca: http::ca(options, &url)?,
        url,
        headers,
        connect_timeout_ms: http::CONNECT.timeout_ms(options)?,
        request_timeout_ms: http::LOOKUP_REQUEST.timeout_ms(options)?,
        response_bytes_max,
    })
}
