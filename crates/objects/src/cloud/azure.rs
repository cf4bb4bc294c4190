//! Azure Blob Storage, configured by `AZURE_` variables or a managed identity.

use super::checksum::WithChecksums;
use super::environment::{Environment, check_line, is_name, url};
use super::provider::{Client, Provider, Setup, Versions};
use super::renewal::renewing;
use crate::profile::connection_field;
use anyhow::{Context as _, Result, ensure};
use object_store::ClientConfigKey;
use object_store::azure::{AzureConfigKey as Key, MicrosoftAzureBuilder};
use std::sync::Arc;

const UNUSABLE: &str = "cannot configure the client of Azure Blob Storage";
const FAMILY: &str = "AZURE_";
const CONNECTION_STRING: &str = "AZURE_STORAGE_CONNECTION_STRING";
/// The variables of Azure's own tools that the library knows by other names.
const ALIASES: [(&str, Key); 3] = [
    ("AZURE_STORAGE_ACCOUNT", Key::AccountName),
    ("AZURE_STORAGE_KEY", Key::AccessKey),
    ("IDENTITY_ENDPOINT", Key::MsiEndpoint),
];
const CONNECTION_FIELDS: [(&str, Key); 5] = [
    ("AccountName", Key::AccountName),
    ("AccountKey", Key::AccessKey),
    ("SharedAccessSignature", Key::SasKey),
    ("BlobEndpoint", Key::Endpoint),
    ("UseDevelopmentStorage", Key::UseEmulator),
];

pub(super) fn connect(setup: Setup<'_>) -> Result<Provider> {
    let Setup { bucket, mut environment, connector, retry, .. } = setup;
    ensure!(is_name(bucket), "the name of a container has only letters, digits and hyphens");
    environment.isolate(|name| name.starts_with(FAMILY));
    let settings = settings(&environment);
    let has = |wanted| settings.iter().any(|(key, ..)| *key == wanted);
    let has_account = has(Key::AccountName) || has(Key::UseEmulator);
    // Only a signature with the account key, and the default endpoint, need the account's name.
    let needs_account = !has(Key::SasKey) || !has(Key::Endpoint) || has(Key::AccessKey);
    ensure!(has_account || !needs_account, "set AZURE_STORAGE_ACCOUNT to the name of the storage account");
    let mut builder = MicrosoftAzureBuilder::new();
    if !has_account {
        builder = builder.with_account("unnamed");
    }
    for (key, name, value) in settings {
        check(&environment, key, &value).with_context(|| name.to_owned())?;
        builder = builder.with_config(key, if key == Key::Endpoint { value.trim_end_matches('/') } else { &value });
    }
    let builder = builder.with_container_name(bucket).with_retry(retry);
    let setting = |key| builder.get_config_value(&key).unwrap_or_default();
    let endpoint = format!("{} {} az://{bucket}", setting(Key::Endpoint), setting(Key::AccountName));
    let source = builder.clone().with_http_connector(connector.clone());
    let credentials =
        renewing(&connector.observed, move || Ok(source.clone().build()?.credentials().clone())).context(UNUSABLE)?;
    let builder = builder.with_http_connector(WithChecksums { inner: connector, azure: Some(credentials.clone()) });
    let client = Client::Fixed(Arc::new(builder.with_credentials(credentials).build().context(UNUSABLE)?));
    Ok(Provider {
        name: "Azure Blob Storage".to_owned(),
        endpoint,
        client,
        endpoint_variable: "AZURE_STORAGE_ENDPOINT",
        versions: Versions::ETag,
    })
}

/// Each with the name of its variable. A later one replaces an earlier one.
fn settings(environment: &Environment) -> Vec<(Key, &str, String)> {
    let mut settings = Vec::new();
    for (name, key) in ALIASES {
        settings.extend(environment.get(name).map(|value| (key, name, value.to_owned())));
    }
    settings.extend(environment.settings(FAMILY).map(|(key, name, value)| (key, name, value.to_owned())));
    let field = |name| connection_field(environment.get(CONNECTION_STRING)?, name);
    if let (Some(account), Some(suffix)) = (field("AccountName"), field("EndpointSuffix")) {
        settings.push((Key::Endpoint, CONNECTION_STRING, format!("https://{account}.blob.{suffix}")));
    }
    for (name, key) in CONNECTION_FIELDS {
        settings.extend(field(name).map(|value| (key, CONNECTION_STRING, value.to_owned())));
    }
    settings
}

fn check(environment: &Environment, key: Key, value: &str) -> Result<()> {
    match key {
        Key::Endpoint => environment.check_endpoint(value, "AZURE_ALLOW_HTTP")?,
        Key::MsiEndpoint | Key::AuthorityHost | Key::FabricTokenServiceUrl => drop(url(value)?),
        Key::AccountName | Key::AuthorityId => {
            ensure!(is_name(value), "this is not the name of an account or a tenant")
        }
        Key::Client(ClientConfigKey::ProxyCaCertificate) => {}
        _ => check_line(value)?,
    }
    Ok(())
}
