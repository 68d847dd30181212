//! Asks a server for its endpoints (OPC UA part 4, section 5.5, and part 6, section 7.4).
//!
//! Most servers answer on an unsecured channel at their own URL. Some do so only at `/discovery`, and some only on a
//! secure channel, which needs their pinned certificate.

use super::channel::{ChannelSecurity, OpcUaChannel, RESPONSE_TIMEOUT, connect_socket};
use super::endpoint::{POLICIES, choose_endpoint, select_mode};
use super::identity::SessionCredentials;
use super::response::connection_error;
use crate::error::{Error, Result};
use crate::opcua::options::{EndpointAddress, OpcUaServerOptions};
use opcua_types::{EndpointDescription, GetEndpointsRequest, GetEndpointsResponse};
use tokio::net::TcpStream;
use tokio::time::Instant;

const DISCOVERY_PATH: &str = "/discovery";

/// The best endpoint with the configured security.
pub struct DiscoveredEndpoint {
    pub description: EndpointDescription,
    /// Where sessions are opened. The advertised host is ignored, because it is often unreachable.
    pub address: EndpointAddress,
}

/// `credentials`: None if the server's certificate is not known yet.
pub async fn discover_endpoint(
    options: &OpcUaServerOptions,
    credentials: Option<&SessionCredentials>,
) -> Result<DiscoveredEndpoint> {
    let mut endpoints = list_endpoints(options, credentials).await?;
    let is_for_discovery =
        |endpoint: &EndpointDescription| strip_discovery_path(endpoint.endpoint_url.as_ref()).is_some();
    if !endpoints.iter().all(is_for_discovery) {
        endpoints.retain(|endpoint| !is_for_discovery(endpoint));
    }

    let description = choose_endpoint(&endpoints, options.security)?;
    let mut address = options.address.clone();
    if let Some(url) = strip_discovery_path(&options.address.url).filter(|_| !is_for_discovery(&description)) {
        address.url = url.into();
    }
    Ok(DiscoveredEndpoint { description, address })
}

fn strip_discovery_path(url: &str) -> Option<&str> {
    // A host may be called `discovery`.
    url.trim_end_matches('/').strip_suffix(DISCOVERY_PATH).filter(|rest| !rest.ends_with('/'))
}

async fn list_endpoints(
    options: &OpcUaServerOptions,
    credentials: Option<&SessionCredentials>,
) -> Result<Vec<EndpointDescription>> {
    let url = options.address.url.as_str();
    let session_url = strip_discovery_path(url).unwrap_or(url);
    let discovery_url = format!("{}{DISCOVERY_PATH}", url.trim_end_matches('/'));

    let mut attempts = vec![(url, None)];
    if session_url == url {
        attempts.push((discovery_url.as_str(), None));
    }
    attempts
        .extend(list_secure_channels(options, credentials).into_iter().map(|security| (session_url, Some(security))));

    let mut errors: Vec<(bool, Error)> = Vec::new();
    for (url, security) in attempts {
        let is_secure = security.is_some();
        let started = Instant::now();
        let socket = match connect_socket(&options.address).await {
            Ok(socket) => socket,
            Err(error) if errors.is_empty() => return Err(error),
            // The server's earlier response is more likely the cause.
            Err(_) => break,
        };

        match request_endpoints(socket, url, security).await {
            Ok(endpoints) if !endpoints.is_empty() => return Ok(endpoints),
            Ok(_) => errors.push((is_secure, connection_error("the server lists no endpoint"))),
            // The link is dead, and each further attempt would wait as long.
            Err(error) if errors.is_empty() && started.elapsed() >= RESPONSE_TIMEOUT => return Err(error),
            Err(error) => errors.push((is_secure, error)),
        }
    }

    let (_, first) = errors.remove(0);
    let secure = errors.iter().find(|(is_secure, error)| *is_secure && error.message != first.message);
    let more = match (secure, credentials.and_then(|credentials| credentials.client.as_ref())) {
        (Some((_, error)), Some(client)) => format!(
            "; on a secure channel, {}; check 'server.cert.pem', and that the server trusts the client certificate {}",
            error.message, client.origin
        ),
        _ if options.lacks_certificate() => {
            "; if the server accepts only secure channels, copy its certificate into 'server.cert.pem'".into()
        }
        _ => String::new(),
    };
    Err(first.with_message(format!("{}{more}", first.message)))
}

/// Each supported policy with each pinned certificate.
fn list_secure_channels(
    options: &OpcUaServerOptions,
    credentials: Option<&SessionCredentials>,
) -> Vec<ChannelSecurity> {
    let Some(SessionCredentials { client: Some(client), pinned, .. }) = credentials else { return Vec::new() };
    let mode = select_mode(options.security);

    let mut channels = Vec::new();
    for policy in POLICIES {
        for server in pinned {
            channels.push(ChannelSecurity { policy, mode, client: client.clone(), server: server.clone() });
        }
    }
    channels
}

async fn request_endpoints(
    socket: TcpStream,
    url: &str,
    security: Option<ChannelSecurity>,
) -> Result<Vec<EndpointDescription>> {
    let mut channel = OpcUaChannel::open_on_socket(socket, url, security).await?;
    let request =
        GetEndpointsRequest { request_header: channel.create_header(), endpoint_url: url.into(), ..Default::default() };
    let response: GetEndpointsResponse = channel.call(request.into()).await?;

    channel.close().await;
    Ok(response.endpoints.unwrap_or_default())
}
