//! Google Cloud Storage, configured by `GOOGLE_` variables and the application default credentials.

use super::checksum::WithChecksums;
use super::environment::{check_line, is_name};
use super::provider::{Client, Provider, Setup, Versions};
use super::renewal::renewing;
use anyhow::{Context as _, Result, ensure};
use hyper::header::{CACHE_CONTROL, HeaderMap, HeaderValue};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as Key};
use object_store::{ClientConfigKey, ClientOptions};
use std::sync::Arc;

const UNUSABLE: &str = "cannot configure the client of Google Cloud Storage";
const FAMILY: &str = "GOOGLE_";

pub(super) fn connect(setup: Setup<'_>) -> Result<Provider> {
    let Setup { bucket, mut environment, connector, retry, .. } = setup;
    ensure!(is_name(bucket), "the name of a bucket has only letters, digits, dots, hyphens and underscores");
    environment.isolate(|name| name.starts_with(FAMILY));
    // Google would otherwise serve a publicly readable object from a cache for an hour, and hide a takeover.
    let headers = HeaderMap::from_iter([(CACHE_CONTROL, HeaderValue::from_static("no-store"))]);
    // The builder's own options would allow connections without TLS.
    let mut builder =
        GoogleCloudStorageBuilder::new().with_client_options(ClientOptions::new().with_default_headers(headers));
    // Objects are deleted one at a time anyway, and an emulator or a proxy may lack the JSON API of bulk deletes.
    builder = builder.with_disable_bulk_delete(true);
    for (key, name, value) in environment.settings(FAMILY) {
        let checked = match key {
            Key::BaseUrl => environment.check_endpoint(value, "GOOGLE_ALLOW_HTTP"),
            Key::ServiceAccountKey | Key::Client(ClientConfigKey::ProxyCaCertificate) => Ok(()),
            _ => check_line(value),
        };
        checked.with_context(|| name.to_owned())?;
        builder = builder.with_config(key, if key == Key::BaseUrl { value.trim_end_matches('/') } else { value });
    }
    let builder = builder.with_bucket_name(bucket).with_retry(retry);
    let endpoint = format!("{} gs://{bucket}", builder.get_config_value(&Key::BaseUrl).unwrap_or_default());
    let source = builder.clone().with_http_connector(connector.clone());
    let credentials =
        renewing(&connector.observed, move || Ok(source.clone().build()?.credentials().clone())).context(UNUSABLE)?;
    let builder = builder.with_http_connector(WithChecksums { inner: connector, azure: None });
    let client = Client::Fixed(Arc::new(builder.with_credentials(credentials).build().context(UNUSABLE)?));
    Ok(Provider {
        name: "Google Cloud Storage".to_owned(),
        endpoint,
        client,
        endpoint_variable: "GOOGLE_BASE_URL",
        versions: Versions::Generation,
    })
}
