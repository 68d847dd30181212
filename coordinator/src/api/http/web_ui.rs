//! The static files of the web UI. They are built from `ui/src` and committed, so that cargo does not need Node.js.
//! They contain no data and so need no login.

use crate::access::RequiredPermission;
use crate::api::http_route::HttpRoute;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response as Page};
use axum::routing::get;
use flate2::Compression;
use flate2::write::GzEncoder;
use std::io::Write;
use std::sync::OnceLock;

/// The Content Security Policy: the UI runs only its own scripts, connects only to this host, and cannot be framed.
/// Inline styles are allowed because the editor creates style elements.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

struct File {
    kind: &'static str,
    bytes: &'static [u8],
    /// The ETag and the gzipped bytes, computed on the first request.
    sent: OnceLock<(String, Vec<u8>)>,
}

macro_rules! files {
    ($($id:ident $name:literal $kind:literal;)+) => {
        $(static $id: File = File { kind: $kind, bytes: include_bytes!(concat!("../../../ui/dist/", $name)), sent: OnceLock::new() };)+
    };
}

files! {
    INDEX "index.html" "text/html; charset=utf-8";
    SCRIPT "app.js" "text/javascript; charset=utf-8";
    STYLE "app.css" "text/css; charset=utf-8";
    EDITOR "editor.js" "text/javascript; charset=utf-8";
    LICENSES "licenses.txt" "text/plain; charset=utf-8";
    OPENAPI "openapi.json" "application/json";
}

pub fn routes() -> Vec<HttpRoute> {
    let files = [
        ("/", &INDEX),
        ("/ui/app.js", &SCRIPT),
        ("/ui/app.css", &STYLE),
        ("/ui/editor.js", &EDITOR),
        ("/ui/licenses.txt", &LICENSES),
    ];
    files
        .map(|(path, file)| {
            (path, RequiredPermission::Nothing, get(move |asked: HeaderMap| async move { file.page(&asked) }))
        })
        .into()
}

pub async fn openapi(asked: HeaderMap) -> Page {
    OPENAPI.page(&asked)
}

impl File {
    fn page(&'static self, asked: &HeaderMap) -> Page {
        let (tag, compressed) = self.sent.get_or_init(|| {
            let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
            let compressed =
                gzip.write_all(self.bytes).and_then(|()| gzip.finish()).expect("writing to a Vec cannot fail");
            (format!("W/\"{:08x}-{:x}\"", crc32fast::hash(self.bytes), self.bytes.len()), compressed)
        });

        let has = |name: HeaderName, word: &str| {
            asked.get(name).and_then(|value| value.to_str().ok()).is_some_and(|value| value.contains(word))
        };

        // `no-cache` makes the browser revalidate its copy each time, so a new version shows immediately.
        let headers = [
            (header::CONTENT_TYPE, self.kind),
            (header::ETAG, tag),
            (header::CACHE_CONTROL, "no-cache"),
            (header::VARY, "accept-encoding"),
            (header::CONTENT_SECURITY_POLICY, POLICY),
        ];

        if has(header::IF_NONE_MATCH, tag) {
            (StatusCode::NOT_MODIFIED, headers).into_response()
        } else if has(header::ACCEPT_ENCODING, "gzip") {
            (headers, [(header::CONTENT_ENCODING, "gzip")], compressed.as_slice()).into_response()
        } else {
            (headers, self.bytes).into_response()
        }
    }
}
