//! The coordinators that a worker or site can connect to: those on its command line, and those that the cluster has
//! advertised. The advertised ones are stored in `coordinators.json`, so that a restart works while the given ones are down.

use crate::{COORDINATORS_KEY, ClientTransport, ReceivedBytes, write_private};
use ef_proto::wire::generated::access::WhoAmIRequest;
use ef_proto::wire::generated::access::access_client::AccessClient;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::timeout;
use tonic::metadata::MetadataMap;
use tonic::transport::{Endpoint, Uri};

const FILE: &str = "coordinators.json";

/// Maximum number of advertised addresses that are kept.
const LEARNED_MAX: usize = 16;

/// How long another coordinator has to answer while the connected one is silent.
const PROBE: Duration = Duration::from_secs(1);

/// The URLs of a cluster's coordinators. Clones share what they learn.
#[derive(Clone, Debug, Default)]
pub struct CoordinatorList {
    known: Arc<Mutex<KnownUrls>>,
    path: Option<Arc<PathBuf>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct KnownUrls {
    given: Vec<String>,
    learned: Vec<String>,
}

/// A list that is not stored.
impl From<Vec<String>> for CoordinatorList {
    fn from(given: Vec<String>) -> CoordinatorList {
        CoordinatorList { known: Arc::new(Mutex::new(KnownUrls { given, learned: Vec::new() })), path: None }
    }
}

impl CoordinatorList {
    /// Adds the URLs that are stored in `directory` to the `given` ones. Those that were learned through other URLs are
    /// ignored, because they may belong to another cluster. So is a damaged file: the cluster advertises them again.
    pub fn open(directory: &Path, given: Vec<String>) -> CoordinatorList {
        let path = directory.join(FILE);
        let stored = std::fs::read(&path).ok().and_then(|text| serde_json::from_slice::<KnownUrls>(&text).ok());
        let learned = stored.filter(|stored| stored.given == given).map(|stored| stored.learned).unwrap_or_default();
        CoordinatorList { known: Arc::new(Mutex::new(KnownUrls { given, learned })), path: Some(Arc::new(path)) }
    }

    fn lock(&self) -> MutexGuard<'_, KnownUrls> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// All URLs, the given ones first.
    pub fn urls(&self) -> Vec<String> {
        let known = self.lock();
        known.given.iter().chain(&known.learned).cloned().collect()
    }

    /// Takes the addresses that a coordinator's response advertises.
    pub fn learn(&self, response: &MetadataMap) {
        let Some(addresses) = response.get(COORDINATORS_KEY).and_then(|value| value.to_str().ok()) else { return };
        let mut known = self.lock();
        let scheme = known.given.first().and_then(|url| url.split_once("://")).map_or("https", |(scheme, _)| scheme);
        let urls = addresses.split(',').filter(|address| !address.is_empty()).map(|at| format!("{scheme}://{at}"));
        let is_new = |url: &String| url.parse::<Uri>().is_ok() && !known.given.contains(url);
        let learned: Vec<String> = urls.filter(is_new).take(LEARNED_MAX).collect();
        if learned == known.learned {
            return;
        }

        known.learned = learned;
        let text = serde_json::to_string_pretty(&*known).expect("plain data always serializes");
        let Some(path) = &self.path else { return };

        // A failure to create the directory shows as a failure to write.
        let _ = path.parent().map(ef_store::create_directory);
        if let Err(error) = write_private(path, &text) {
            tracing::warn!(%error, "the addresses of the other coordinators will be unknown after a restart");
        }
    }

    /// Waits until the connection to `url` has been silent for `silence` and another coordinator answers, and returns that
    /// coordinator's URL. A power loss or a network partition closes no connection. On a link that is merely saturated,
    /// the other coordinators are slow too, so the connection is kept.
    pub async fn alternative(
        &self,
        url: &str,
        way: &ClientTransport,
        heard: &ReceivedBytes,
        silence: Duration,
    ) -> String {
        loop {
            heard.silent_for(silence).await;
            let before = heard.total();
            for other in self.urls().into_iter().filter(|other| other != url) {
                if timeout(PROBE, answers(&other, way)).await == Ok(true) && heard.total() == before {
                    return other;
                }
            }
        }
    }
}

/// Whether a coordinator responds at `url`, even with an error.
async fn answers(url: &str, way: &ClientTransport) -> bool {
    let Ok(endpoint) = Endpoint::from_shared(url.to_string()) else { return false };
    let Ok(channel) = way.connect(&endpoint).await else { return false };
    // A status with a source error was created locally.
    let answer = AccessClient::new(channel).who_am_i(WhoAmIRequest {}).await;
    answer.err().is_none_or(|status| std::error::Error::source(&status).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advertising(addresses: &str) -> MetadataMap {
        let mut response = MetadataMap::new();
        response.insert(COORDINATORS_KEY, addresses.parse().expect("ASCII"));
        response
    }

    #[test]
    fn advertised_addresses_survive_a_restart_with_the_same_flags() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let open = |url: &str| CoordinatorList::open(directory.path(), vec![url.into()]);
        let list = open("https://a:1");
        list.learn(&advertising("a:1,b:2,not an address,c:3"));
        list.learn(&MetadataMap::new());
        assert_eq!(open("https://a:1").urls(), ["https://a:1", "https://b:2", "https://c:3"]);
        assert_eq!(open("https://other:1").urls(), ["https://other:1"]);
        list.learn(&advertising(""));
        assert_eq!(open("https://a:1").urls(), ["https://a:1"]);
    }
}
