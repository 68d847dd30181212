//! What a polling source remembers of earlier responses, so that it does not read an unchanged one again. Each response is logged
//! with its [`PolledPage`]; a checkpoint stores their sum, the [`PollState`].

use super::record::LoggedMessage;
use ef_proto::keys::{combine, hash_bytes};
use reqwest::header::{DATE, ETAG, HeaderMap, LAST_MODIFIED, LINK};
use serde::{Deserialize, Serialize};

/// Describes one response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolledPage {
    /// The hash of the table's URL, which may contain a secret.
    pub url: u64,
    /// Counted from 0.
    pub number: usize,
    pub has_next: bool,
    /// Equal for responses that the server has marked as equal. None: it has not marked this one.
    pub version: Option<u64>,
    /// The values for `If-None-Match` and `If-Modified-Since`.
    pub etag: Option<String>,
    pub modified: Option<String>,
}

impl PolledPage {
    pub fn set_validators(&mut self, headers: &HeaderMap, body: &[u8]) {
        let read_header = |name| headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
        let modified = read_header(LAST_MODIFIED);
        self.etag = read_header(ETAG);

        // A date has whole seconds, so the resource may change again under the same date.
        let by_date = modified.as_ref().map(|date| combine(hash_bytes(date.as_bytes()), hash_bytes(body)));
        self.version = self.etag.as_ref().map(|etag| hash_bytes(etag.as_bytes())).or(by_date);
        self.modified = modified.filter(|modified| read_header(DATE).is_some_and(|now| now != *modified));
    }
}

/// The responses that were stored so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PollState {
    pub last: PolledPage,
    versions: Vec<Option<u64>>,
}

impl PollState {
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    pub fn is_unchanged(&self, page: &PolledPage) -> bool {
        page.url == self.last.url && page.version.is_some() && self.versions.get(page.number) == Some(&page.version)
    }

    /// The number of pages that were stored before the last poll was interrupted.
    pub fn count_stored_pages(&self) -> usize {
        if self.last.has_next { self.last.number + 1 } else { 0 }
    }

    pub fn record_page(&mut self, page: PolledPage) {
        if page.url != self.last.url {
            self.versions.clear();
        }
        if !page.has_next || self.versions.len() <= page.number {
            self.versions.resize(page.number + 1, None);
        }
        self.versions[page.number] = page.version;
        self.last = page;
    }

    pub fn record_message(&mut self, message: &LoggedMessage<'_>) {
        if let (b"", description) = message.split_path()
            && let Ok(page) = serde_json::from_slice(description)
        {
            self.record_page(page);
        }
    }
}

/// The target of the link with the relation `next` (RFC 8288).
pub fn find_next_link(headers: &HeaderMap) -> Option<&str> {
    let links = headers.get_all(LINK).iter().filter_map(|value| value.to_str().ok()).flat_map(|value| value.split('<'));
    links.filter_map(|link| link.split_once('>')).find_map(|(target, parameters)| {
        let mut parameters = parameters.split([';', ',']).filter_map(|parameter| parameter.split_once('='));
        let (_, relations) = parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("rel"))?;
        relations.split([' ', '"']).any(|relation| relation.eq_ignore_ascii_case("next")).then_some(target)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_link_is_found_among_others() {
        for (header, next) in [
            (r#"<a?x=1,2>; rel="prev", <b;c>; title="x"; rel="last next""#, Some("b;c")),
            ("</2>;REL=Next", Some("/2")),
            (r#"<a>; title="next"; rel="next-archive""#, None),
        ] {
            assert_eq!(find_next_link(&HeaderMap::from_iter([(LINK, header.parse().unwrap())])), next);
        }
    }
}
