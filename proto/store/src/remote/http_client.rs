//! The HTTP client of a remote store. Apart from the verifier of servers, which it shares with the connectors, it behaves like
//! the client of `object_store`.

use crate::tls::{self, ServerCheck};
use ef_proto::connector::parse_duration_ms;
use object_store::client::HttpClient;
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

/// Uses only the options that differ between a store and the services that give it credentials.
pub fn build_http_client(options: &ClientOptions) -> Result<HttpClient, Box<dyn Error + Send + Sync>> {
    let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp).is_some_and(|value| value == "true");
    let connect_ms =
        options.get_config_value(&ClientConfigKey::ConnectTimeout).and_then(|text| parse_duration_ms(&text));

    let builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls::build_client_config(Vec::new(), ServerCheck::Name)?)
        .https_only(!allows_http)
        .connect_timeout(connect_ms.map_or(super::CONNECT_TIMEOUT, Duration::from_millis))
        .user_agent(concat!("edgeflow/", env!("CARGO_PKG_VERSION")))
        .dns_resolver(Arc::new(ShufflingResolver))
        // Parallel transfers are faster on connections of their own.
        .http1_only();

    // An object's size is the length of its response.
    Ok(HttpClient::new(builder.no_gzip().no_brotli().no_zstd().no_deflate().build()?))
}

/// Spreads connections over all addresses of a store.
struct ShufflingResolver;

impl Resolve for ShufflingResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let found = tokio::task::spawn_blocking(move || (name.as_str(), 0).to_socket_addrs()).await??;
            let mut found: Vec<SocketAddr> = found.collect();
            let order = RandomState::new();
            found.sort_by_cached_key(|address| order.hash_one(address));

            let addresses: Addrs = Box::new(found.into_iter());
            Ok(addresses)
        })
    }
}
