//! Applies a job's options to the settings that a client has read from the environment. An option replaces every variable for
//! the same setting, also those to which the client library would give precedence.

use crate::options::{self, StoreOptions};
use ef_proto::error::Error;
use object_store::StaticCredentialProvider;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use std::sync::Arc;

pub fn configure_s3(mut builder: AmazonS3Builder, options: &StoreOptions) -> Result<AmazonS3Builder, Error> {
    if let Some(endpoint) = &options.endpoint {
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    if let Some(region) = &options.region {
        builder = builder.with_region(region);
    }
    if let Some((key_id, secret_key)) = read_key_pair(options)? {
        let credential = AwsCredential { key_id, secret_key, token: None };
        builder =
            builder.with_credentials(Arc::new(StaticCredentialProvider::new(credential))).with_skip_signature(false);
    }
    Ok(builder)
}

/// The endpoint that the client will use, if it is not Amazon's.
pub fn find_s3_endpoint(builder: &AmazonS3Builder) -> Option<String> {
    [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint].iter().find_map(|key| builder.get_config_value(key))
}

pub fn configure_google(
    mut builder: GoogleCloudStorageBuilder,
    options: &StoreOptions,
) -> Result<GoogleCloudStorageBuilder, Error> {
    let endpoint = options.endpoint.clone().or_else(|| builder.get_config_value(&GoogleConfigKey::BaseUrl));
    if let Some(account) = &options.secret_key {
        // A builder cannot forget a credential.
        builder = GoogleCloudStorageBuilder::new().with_service_account_key(account.read()?);
    }
    if let Some(endpoint) = &endpoint {
        builder = builder.with_base_url(endpoint);
    }
    Ok(builder)
}

pub fn configure_azure(
    mut builder: MicrosoftAzureBuilder,
    options: &StoreOptions,
) -> Result<MicrosoftAzureBuilder, Error> {
    if let Some(endpoint) = &options.endpoint {
        builder = builder.with_endpoint(endpoint.clone()).with_use_emulator(false);
    }
    if let Some(account) = &options.account {
        builder = builder.with_account(account);
    }
    if let Some(key) = &options.secret_key {
        builder = builder.with_access_key(key.read()?).with_config(AzureConfigKey::CredentialType, "access_key");
        builder = builder.with_skip_signature(false);
    }
    Ok(builder)
}

/// Reads S3's access key and secret key, if they are configured. Setting only one is an error.
fn read_key_pair(options: &StoreOptions) -> Result<Option<(String, String)>, Error> {
    match (&options.access_key, &options.secret_key) {
        (Some(access), Some(secret)) => Ok(Some((access.read()?, secret.read()?))),
        (None, None) => Ok(None),
        (given, _) => {
            let missing = if given.is_some() { options::SECRET_KEY } else { options::ACCESS_KEY };
            Err(Error::invalid(format!(
                "SET '{missing}' is missing; S3 needs both the access key and the secret key, or neither to \
                 use credentials from the environment"
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::{CredentialSource, ResolvedSecret};
    use object_store::azure::AzureCredential;

    const OWN: &str = "http://127.0.0.1:1";
    const OTHER: &str = "http://127.0.0.1:2";

    fn with_key(key: &str) -> StoreOptions {
        let key = Some(CredentialSource::Resolved(ResolvedSecret(key.into())));
        StoreOptions { endpoint: Some(OWN.into()), access_key: key.clone(), secret_key: key, ..StoreOptions::default() }
    }

    #[test]
    fn endpoint_of_s3_is_the_option_or_else_either_variable() {
        for variable in ["aws_endpoint", "aws_endpoint_url", "aws_endpoint_url_s3"] {
            let environment = AmazonS3Builder::new().with_config(variable.parse().expect("a known variable"), OTHER);
            for (options, expected) in [(with_key("k"), OWN), (StoreOptions::default(), OTHER)] {
                let builder = configure_s3(environment.clone(), &options).expect("valid");
                assert_eq!(find_s3_endpoint(&builder).as_deref(), Some(expected), "{variable}");
            }
        }
    }

    #[test]
    fn service_account_of_the_job_replaces_the_credentials_of_the_environment() {
        let keys =
            [GoogleConfigKey::ServiceAccount, GoogleConfigKey::BearerToken, GoogleConfigKey::ApplicationCredentials];
        let environment =
            keys.iter().fold(GoogleCloudStorageBuilder::new(), |builder, key| builder.with_config(*key, "x"));

        let builder = configure_google(environment, &with_key("account")).expect("valid");
        assert_eq!(keys.map(|key| builder.get_config_value(&key)), [None, None, None]);
        assert_eq!(builder.get_config_value(&GoogleConfigKey::ServiceAccountKey).as_deref(), Some("account"));
        assert_eq!(builder.get_config_value(&GoogleConfigKey::BaseUrl).as_deref(), Some(OWN));
    }

    #[tokio::test]
    async fn key_and_endpoint_of_azure_replace_a_token_and_the_emulator() {
        crate::tls::install_crypto_provider();
        let environment = MicrosoftAzureBuilder::new().with_bearer_token_authorization("token").with_use_emulator(true);
        let builder = configure_azure(environment, &with_key("a2V5")).expect("valid");
        assert_eq!(builder.get_config_value(&AzureConfigKey::UseEmulator).as_deref(), Some("false"));

        let store = builder.with_account("a").with_container_name("c").build().expect("complete");
        let credential = store.credentials().get_credential().await.expect("it is static");
        assert!(matches!(*credential, AzureCredential::AccessKey(_)));
    }
}
