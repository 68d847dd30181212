//! Chooses among the security policies that a server offers, and detects a downgrade (OPC UA part 4, CreateSession).
//!
//! Discovery is not protected, so anyone on the link can remove the stronger policies from its response.

use super::response::connection_error;
use crate::error::Result;
use crate::opcua::options::MessageSecurity;
use opcua_crypto::SecurityPolicy;
use opcua_types::{EndpointDescription, MessageSecurityMode, UserTokenPolicy, UserTokenType};
use std::collections::BTreeSet;

/// The accepted policies, best first. The older ones rely on SHA-1.
pub const POLICIES: [SecurityPolicy; 3] =
    [SecurityPolicy::Aes256Sha256RsaPss, SecurityPolicy::Basic256Sha256, SecurityPolicy::Aes128Sha256RsaOaep];
/// Some servers offer only these for passwords. The library refuses the last one on a channel that is only signed.
const WEAK_PASSWORD_POLICIES: [SecurityPolicy; 3] =
    [SecurityPolicy::Basic256, SecurityPolicy::Basic128Rsa15, SecurityPolicy::None];

pub fn select_mode(security: MessageSecurity) -> MessageSecurityMode {
    match security {
        MessageSecurity::SignAndEncrypt => MessageSecurityMode::SignAndEncrypt,
        MessageSecurity::Sign => MessageSecurityMode::Sign,
        MessageSecurity::None => MessageSecurityMode::None,
    }
}

pub fn choose_endpoint(endpoints: &[EndpointDescription], security: MessageSecurity) -> Result<EndpointDescription> {
    let mode = select_mode(security);
    let policies = if security == MessageSecurity::None { &[SecurityPolicy::None][..] } else { &POLICIES[..] };
    for policy in policies {
        let mut with_mode = endpoints.iter().filter(|endpoint| endpoint.security_mode == mode);
        if let Some(endpoint) = with_mode.find(|endpoint| endpoint.security_policy_uri.as_ref() == policy.to_uri()) {
            return Ok(endpoint.clone());
        }
    }

    let offered: BTreeSet<String> = endpoints.iter().map(describe_security).collect();
    let offered = Vec::from_iter(offered).join(", ");
    Err(connection_error(format!("no supported endpoint matches the option 'security'; the server offers {offered}")))
}

fn describe_security(endpoint: &EndpointDescription) -> String {
    let policy = endpoint.security_policy_uri.as_ref().rsplit('#').next().unwrap_or_default().escape_debug();
    match endpoint.security_mode {
        MessageSecurityMode::SignAndEncrypt => format!("'sign-and-encrypt' ({policy})"),
        MessageSecurityMode::Sign => format!("'sign' ({policy})"),
        MessageSecurityMode::None | MessageSecurityMode::Invalid => "'none'".into(),
    }
}

/// The login that protects a password best. None: the endpoint accepts no password with a supported policy.
pub fn choose_password_login(endpoint: &EndpointDescription) -> Option<&UserTokenPolicy> {
    POLICIES.iter().chain(&WEAK_PASSWORD_POLICIES).find_map(|policy| {
        endpoint.user_identity_tokens.iter().flatten().find(|login| {
            login.token_type == UserTokenType::UserName && resolve_login_policy(login, endpoint) == policy.to_uri()
        })
    })
}

fn resolve_login_policy<'a>(login: &'a UserTokenPolicy, endpoint: &'a EndpointDescription) -> &'a str {
    let uri = &login.security_policy_uri;
    if uri.is_empty() { endpoint.security_policy_uri.as_ref() } else { uri.as_ref() }
}

/// How messages and passwords are protected at this endpoint. A hash of it is stored.
pub fn identify_protection(endpoint: &EndpointDescription) -> String {
    let password_policy = choose_password_login(endpoint).map_or("", |login| resolve_login_policy(login, endpoint));
    format!("{} {} {password_policy}", endpoint.security_mode as i32, endpoint.security_policy_uri)
}

/// Checks the discovered endpoint against those that the server has listed on the secure channel.
pub fn confirm_endpoint(
    discovered: &EndpointDescription,
    signed: &[EndpointDescription],
    security: MessageSecurity,
) -> Result<()> {
    // The list is signed, so only the server itself can have omitted it.
    if signed.is_empty() {
        return Ok(());
    }

    let is_best = choose_endpoint(signed, security)?.security_policy_uri == discovered.security_policy_uri;
    let protection = identify_protection(discovered);
    if is_best && signed.iter().any(|endpoint| identify_protection(endpoint) == protection) {
        return Ok(());
    }
    Err(connection_error("the server's signed security policies differ from the discovered ones, which may be forged"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use opcua_crypto::SecurityPolicy::{Aes256Sha256RsaPss, Basic128Rsa15, Basic256Sha256};

    fn create_endpoint(policy: SecurityPolicy, password_policies: &[&str]) -> EndpointDescription {
        let logins = password_policies.iter().map(|uri| UserTokenPolicy {
            token_type: UserTokenType::UserName,
            security_policy_uri: (*uri).into(),
            ..Default::default()
        });
        EndpointDescription {
            security_mode: MessageSecurityMode::Sign,
            security_policy_uri: policy.to_uri().into(),
            user_identity_tokens: Some(logins.collect()),
            ..Default::default()
        }
    }

    #[test]
    fn downgrade_of_messages_or_passwords_is_refused() {
        let signed = [Basic256Sha256, Aes256Sha256RsaPss].map(|policy| create_endpoint(policy, &[""]));
        let weak_password = create_endpoint(Aes256Sha256RsaPss, &[Basic128Rsa15.to_uri()]);

        assert!(confirm_endpoint(&signed[1], &signed, MessageSecurity::Sign).is_ok());
        assert!(confirm_endpoint(&signed[0], &signed, MessageSecurity::Sign).is_err());
        assert!(confirm_endpoint(&weak_password, &signed, MessageSecurity::Sign).is_err());
    }

    #[test]
    fn password_prefers_the_policy_of_the_channel_to_unknown_and_weak_ones() {
        let endpoint = create_endpoint(Basic256Sha256, &["urn:unknown", Basic128Rsa15.to_uri(), ""]);
        assert!(choose_password_login(&endpoint).unwrap().security_policy_uri.is_empty());
    }
}
