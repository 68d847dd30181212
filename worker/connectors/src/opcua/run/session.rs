//! Opens and closes the one session of a source.
//!
//! Small servers allow only a few sessions, and keep an abandoned one until its timeout. So a new connection first
//! tries to reactivate the previous session. This also keeps the subscription at servers that cannot transfer it.

use super::binary::{is_bad, name_status};
use super::channel::{ChannelSecurity, OpcUaChannel};
use super::discovery::{DiscoveredEndpoint, discover_endpoint};
use super::endpoint::{choose_password_login, confirm_endpoint, identify_protection};
use super::identity::{SessionCredentials, parse_leaf};
use super::response::{MESSAGE_BYTES_MAX, ServiceResponse, connection_error};
use super::stored::SessionTicket;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::opcua::options::{EndpointAddress, OpcUaServerOptions};
use opcua_crypto::{SecurityPolicy, X509, create_signature_data, legacy_encrypt_secret, verify_signature_data};
use opcua_types::{
    ActivateSessionRequest, ActivateSessionResponse, AnonymousIdentityToken, ApplicationDescription, ApplicationType,
    CloseSessionRequest, CreateSessionRequest, CreateSessionResponse, EndpointDescription, ExtensionObject, NodeId,
    SignatureData, StatusCode, UserNameIdentityToken, UserTokenType,
};

const PRODUCT_URI: &str = "urn:edgeflow";
const NONCE_BYTES: usize = 32;
const COUNTED_TOKEN_MAX: u32 = 1 << 20;

/// The arguments for opening a session.
pub struct SessionRequest<'a> {
    pub options: &'a OpcUaServerOptions,
    pub credentials: &'a SessionCredentials,
    /// Shown in the server's diagnostics.
    pub name: &'a str,
    pub timeout_ms: u64,
    pub previous: Option<&'a SessionTicket>,
}

/// An activated session.
pub struct OpenedSession {
    pub channel: OpcUaChannel,
    pub ticket: SessionTicket,
    pub is_reactivated: bool,
}

struct SessionHandshake<'a> {
    request: SessionRequest<'a>,
    endpoint: EndpointDescription,
    address: EndpointAddress,
    security: Option<ChannelSecurity>,
    channel: OpcUaChannel,
}

pub fn read_server_certificate(endpoint: &EndpointDescription) -> Result<X509> {
    parse_leaf(endpoint.server_certificate.as_ref())
        .ok_or_else(|| connection_error("the server has no certificate with an RSA key of 2048 to 4096 bits"))
}

/// An error with the code `Denied` means that the server has refused the user or the password.
pub async fn open_session(request: SessionRequest<'_>) -> Result<OpenedSession> {
    let DiscoveredEndpoint { description: endpoint, address } =
        discover_endpoint(request.options, Some(request.credentials)).await?;
    let security = verify_endpoint(&endpoint, request.credentials)?;
    let opened = OpcUaChannel::open(&address, security.clone()).await;
    let channel = opened.map_err(|error| suggest_approval(error, request.credentials))?;
    let mut handshake = SessionHandshake { request, endpoint, address, security, channel };

    if let Some(ticket) = handshake.reactivate_session().await? {
        return Ok(OpenedSession { channel: handshake.channel, ticket, is_reactivated: true });
    }

    let created = handshake.create_session().await?;
    match handshake.activate_new_session(created).await {
        Ok(ticket) => Ok(OpenedSession { channel: handshake.channel, ticket, is_reactivated: false }),
        Err(error) => {
            close_session(handshake.channel, true).await;
            Err(error)
        }
    }
}

/// Returns whether the server has responded. Otherwise it ends the session after its timeout.
pub async fn close_session(mut channel: OpcUaChannel, delete_subscriptions: bool) -> bool {
    let request = CloseSessionRequest { request_header: channel.create_header(), delete_subscriptions };
    let has_responded = channel.exchange(request.into()).await.is_ok();
    channel.close().await;
    has_responded
}

/// Only the pin counts. A PLC's certificate rarely has the address by which it is reached, or dates by a correct clock.
fn verify_endpoint(
    endpoint: &EndpointDescription,
    credentials: &SessionCredentials,
) -> Result<Option<ChannelSecurity>> {
    let Some(client) = &credentials.client else { return Ok(None) };
    let server = read_server_certificate(endpoint)?;
    if !credentials.pinned.iter().any(|pinned| pinned.as_byte_string() == server.as_byte_string()) {
        return Err(connection_error(format!(
            "the server's certificate, with the thumbprint {}, is not in 'server.cert.pem'",
            server.thumbprint().as_hex_string()
        )));
    }

    let policy = SecurityPolicy::from_uri(endpoint.security_policy_uri.as_ref());
    Ok(Some(ChannelSecurity { policy, mode: endpoint.security_mode, client: client.clone(), server }))
}

/// Servers do not reveal why they refuse a handshake, and this is the usual cause.
fn suggest_approval(error: Error, credentials: &SessionCredentials) -> Error {
    let Some(client) = &credentials.client else { return error };
    error.with_message(format!(
        "{}; check that the server trusts the client certificate {}",
        error.message, client.origin
    ))
}

/// Some servers number their sessions. After their restart, such a token would take over another client's session.
fn is_unique_token(token: &NodeId) -> bool {
    token.as_u32().is_none_or(|number| number > COUNTED_TOKEN_MAX)
}

/// Whether a later connection will try to reactivate this session.
pub fn can_reactivate(ticket: &SessionTicket) -> bool {
    ticket.token.parse::<NodeId>().is_ok_and(|token| is_unique_token(&token))
}

impl SessionHandshake<'_> {
    async fn reactivate_session(&mut self) -> Result<Option<SessionTicket>> {
        let Some(previous) = self.request.previous.filter(|ticket| ticket.scope == self.compute_scope()) else {
            return Ok(None);
        };
        let Some(token) = previous.token.parse().ok().filter(is_unique_token) else { return Ok(None) };
        self.channel.session_token = token;

        match self.activate_session(&previous.nonce).await {
            Ok(response) if !is_bad(response.status) => return self.issue_ticket(&response).map(Some),
            Ok(_) => self.channel.session_token = NodeId::null(),
            // Some servers close the connection instead of refusing an unknown session.
            Err(_) => self.channel = OpcUaChannel::open(&self.address, self.security.clone()).await?,
        }
        Ok(None)
    }

    async fn create_session(&mut self) -> Result<CreateSessionResponse> {
        let client = self.request.credentials.client.as_ref();
        let nonce = opcua_crypto::random::byte_string(NONCE_BYTES);
        let request = CreateSessionRequest {
            request_header: self.channel.create_header(),
            client_description: ApplicationDescription {
                application_uri: client.map_or(PRODUCT_URI, |client| &client.application_uri).into(),
                product_uri: PRODUCT_URI.into(),
                application_name: "EdgeFlow".into(),
                application_type: ApplicationType::Client,
                ..Default::default()
            },
            endpoint_url: self.address.url.as_str().into(),
            session_name: self.request.name.into(),
            client_nonce: nonce.clone(),
            client_certificate: client.map(|client| client.certificate.as_byte_string()).unwrap_or_default(),
            requested_session_timeout: self.request.timeout_ms as f64,
            max_response_message_size: MESSAGE_BYTES_MAX as u32,
            ..Default::default()
        };
        let response: CreateSessionResponse = self.channel.call(request.into()).await?;

        if let Some(ChannelSecurity { policy, client, server, .. }) = &self.security {
            verify_signature_data(&response.server_signature, *policy, server, &client.certificate, nonce.as_ref())
                .unavailable(|| "the server's signature is wrong".into())?;
        }
        self.channel.session_token = response.authentication_token.clone();
        Ok(response)
    }

    async fn activate_new_session(&mut self, created: CreateSessionResponse) -> Result<SessionTicket> {
        if self.security.is_some() {
            let signed = created.server_endpoints.as_deref().unwrap_or_default();
            confirm_endpoint(&self.endpoint, signed, self.request.options.security)?;
        }

        let response = self.activate_session(created.server_nonce.as_ref()).await?;
        let is_refused = matches!(
            response.status,
            StatusCode::BadUserAccessDenied
                | StatusCode::BadIdentityTokenRejected
                | StatusCode::BadIdentityTokenInvalid
        );
        if is_refused && self.request.credentials.login.is_some() {
            let status = name_status(response.status);
            let message = format!("the login has failed with {status}; check 'username' and 'password'");
            return Err(Error::new(ErrorCode::Denied, message));
        }
        self.issue_ticket(&response)
    }

    async fn activate_session(&mut self, nonce: &[u8]) -> Result<ServiceResponse> {
        // The nonce keeps the signature and the encrypted password from being replayed.
        if self.security.is_some() && nonce.len() < NONCE_BYTES {
            return Err(connection_error(format!("the server's nonce is shorter than {NONCE_BYTES} bytes")));
        }

        let client_signature = match &self.security {
            Some(ChannelSecurity { policy, client, server, .. }) => {
                create_signature_data(&client.key, *policy, &server.as_byte_string(), &nonce.into())
                    .unavailable(|| "cannot sign the login".into())?
            }
            None => SignatureData::null(),
        };

        let request = ActivateSessionRequest {
            request_header: self.channel.create_header(),
            client_signature,
            user_identity_token: self.create_user_token(nonce)?,
            ..Default::default()
        };
        self.channel.exchange(request.into()).await
    }

    fn create_user_token(&self, nonce: &[u8]) -> Result<ExtensionObject> {
        let Some((user, password)) = &self.request.credentials.login else {
            let policy = self.endpoint.find_policy(UserTokenType::Anonymous);
            let policy = policy.ok_or_else(|| connection_error("the server requires 'username' and 'password'"))?;
            return Ok(ExtensionObject::new(AnonymousIdentityToken { policy_id: policy.policy_id.clone() }));
        };

        let policy = choose_password_login(&self.endpoint)
            .ok_or_else(|| connection_error("the server accepts no supported login with a password"))?;

        let channel_policy = self.security.as_ref().map_or(SecurityPolicy::None, |security| security.policy);
        let is_plain = ["", SecurityPolicy::None.to_uri()].contains(&policy.security_policy_uri.as_ref());
        let needs_certificate = self.security.is_some() || !is_plain;
        let certificate = needs_certificate.then(|| read_server_certificate(&self.endpoint)).transpose()?;

        let password = password.expose().as_bytes();
        let secret =
            legacy_encrypt_secret(channel_policy, self.endpoint.security_mode, policy, nonce, &certificate, password)
                .unavailable(|| "cannot encrypt the password".into())?;
        Ok(ExtensionObject::new(UserNameIdentityToken {
            policy_id: secret.policy,
            user_name: user.expose().into(),
            password: secret.secret,
            encryption_algorithm: secret.encryption_algorithm,
        }))
    }

    fn issue_ticket(&self, response: &ServiceResponse) -> Result<SessionTicket> {
        let response: ActivateSessionResponse = response.decode("the login")?;
        Ok(SessionTicket {
            scope: self.compute_scope(),
            token: self.channel.session_token.to_string(),
            nonce: response.server_nonce.as_ref().into(),
        })
    }

    /// Reactivation lists no endpoints, so it needs the protection that was confirmed for the session.
    fn compute_scope(&self) -> u64 {
        let user = self.request.credentials.login.as_ref().map_or("", |(user, _)| user.expose());
        let protection = identify_protection(&self.endpoint);
        ef_proto::keys::hash_bytes(format!("{} {protection} {user}", self.request.options.address.url).as_bytes())
    }
}
