//! Amazon S3 and compatible services, configured by `AWS_` variables.

mod clients;
mod credentials;

use super::environment::{Environment, check_line, is_name, url};
use super::provider::{Client, Options, Provider, Setup, Versions};
use super::renewal::renewing;
use anyhow::{Context as _, Result, bail, ensure};
use clients::{Clients, SharedConnections, virtual_host};
use credentials::CredentialsFile;
use hyper::header::{HeaderMap, HeaderValue};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::client::HttpConnector as _;
use object_store::{ClientConfigKey, ClientOptions};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

const FAMILY: &str = "AWS_";
/// A later one replaces an earlier one.
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"];
const CREDENTIALS: [&str; 6] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_TOKEN",
    "AWS_PROFILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
];
const CREDENTIALS_FILE: &str = "AWS_SHARED_CREDENTIALS_FILE";
const VIRTUAL_HOSTED: &str = "AWS_VIRTUAL_HOSTED_STYLE_REQUEST";
const UNUSABLE: &str = "cannot configure the S3 client";
const TIGRIS_DOMAINS: [&str; 2] = [".tigris.dev", ".storage.dev"];
const TIGRIS_KEY_PREFIX: &str = "tid_";

pub(super) fn connect(setup: Setup<'_>) -> Result<Provider> {
    let Setup { bucket, mut environment, mut connector, retry, options } = setup;
    isolate(&mut environment);
    check_bucket(&environment, bucket)?;
    if let Some(path) = environment.get("AWS_CA_BUNDLE") {
        let bundle = (options.read_file)(path.as_ref()).map_err(anyhow::Error::from);
        if let Err(error) = bundle.and_then(|bundle| connector.trust(&bundle)) {
            (options.warn)(&format!("AWS_CA_BUNDLE is ignored: {path}: {error:#}"));
        }
    }
    // Objects are deleted one at a time anyway, and some providers have no bulk delete.
    let mut builder = AmazonS3Builder::new().with_config(Key::DisableBulkDelete, "true");
    let mut http = ClientOptions::new().with_default_headers(headers(&environment));
    for (key, name, value) in environment.settings(FAMILY) {
        check(&environment, key, value).with_context(|| name.to_owned())?;
        match key {
            Key::Client(key) => http = http.with_config(key, value),
            key => builder = builder.with_config(key, value),
        }
    }
    let builder = with_credentials(&environment, builder, options)?
        .with_client_options(http.clone())
        .with_http_connector(connector.clone())
        .with_bucket_name(bucket)
        .with_retry(retry);
    let (observed, source) = (connector.observed.clone(), builder.clone());
    let credentials =
        renewing(&observed, move || Ok(source.clone().build()?.credentials().clone())).context(UNUSABLE)?;
    let connections = SharedConnections(connector.connect(&http).context(UNUSABLE)?);
    let builder = builder.with_credentials(credentials).with_http_connector(connections);
    // The client of a directory bucket keeps a session, and such a bucket does not support `Content-MD5`.
    let client = if environment.is_true("AWS_S3_EXPRESS") {
        Client::Fixed(Arc::new(builder.build().context(UNUSABLE)?))
    } else {
        let endpoint = if environment.is_true(VIRTUAL_HOSTED) { endpoint(&environment) } else { None };
        Client::PerRequest(Box::new(Clients {
            builder,
            options: http,
            observed,
            // Some providers reject a second checksum.
            adds_md5: environment.get("AWS_CHECKSUM_ALGORITHM").is_none(),
            virtual_host: endpoint.and_then(|endpoint| virtual_host(endpoint, bucket)),
            uses_virtual_host: OnceLock::new(),
        }))
    };
    let name = host(&environment).unwrap_or_else(|| "Amazon S3".to_owned());
    let endpoint = format!("{} s3://{bucket}", endpoint(&environment).unwrap_or_default());
    Ok(Provider { name, endpoint, client, endpoint_variable: "AWS_ENDPOINT_URL", versions: Versions::ETag })
}

pub(super) fn isolate(environment: &mut Environment) {
    environment.isolate(|name| ENDPOINTS.contains(&name));
    if environment.has_own(|name| name == CREDENTIALS_FILE || CREDENTIALS.contains(&name)) {
        environment.remove_general(|name| CREDENTIALS.contains(&name));
    }
}

fn endpoint(environment: &Environment) -> Option<&str> {
    ENDPOINTS.iter().rev().find_map(|name| environment.get(name))
}

fn host(environment: &Environment) -> Option<String> {
    url(endpoint(environment)?).ok()?.host_str().map(str::to_owned)
}

/// Without its header, Tigris may serve a read from a region that has not seen the latest write.
pub(super) fn headers(environment: &Environment) -> HeaderMap {
    let has_domain = host(environment).is_some_and(|host| TIGRIS_DOMAINS.iter().any(|domain| host.ends_with(domain)));
    let has_key = environment.get("AWS_ACCESS_KEY_ID").is_some_and(|key| key.starts_with(TIGRIS_KEY_PREFIX));
    let mut headers = HeaderMap::new();
    if has_domain || has_key {
        headers.insert("x-tigris-consistent", HeaderValue::from_static("true"));
    }
    headers
}

fn check_bucket(environment: &Environment, name: &str) -> Result<()> {
    // Ceph puts a tenant and a colon before the name, which works only in a path.
    let is_in_host = environment.is_true(VIRTUAL_HOSTED) || environment.is_true("AWS_S3_EXPRESS");
    ensure!(name.splitn(if is_in_host { 1 } else { 2 }, ':').all(is_name), "{name:?} is not the name of a bucket");
    Ok(())
}

fn check(environment: &Environment, key: Key, value: &str) -> Result<()> {
    match key {
        Key::Endpoint | Key::S3Endpoint => environment.check_endpoint(value, "AWS_ALLOW_HTTP")?,
        Key::MetadataEndpoint | Key::StsEndpoint | Key::ContainerCredentialsFullUri => drop(url(value)?),
        Key::Region | Key::DefaultRegion => ensure!(is_name(value), "this is not the name of a region"),
        Key::Client(ClientConfigKey::ProxyCaCertificate) => {}
        _ => check_line(value)?,
    }
    Ok(())
}

/// In the order of the AWS tools: variables, web identity, the credentials file, the container, the instance.
fn with_credentials(environment: &Environment, builder: AmazonS3Builder, options: Options) -> Result<AmazonS3Builder> {
    let has = |name| environment.get(name).is_some();
    match (has("AWS_ACCESS_KEY_ID"), has("AWS_SECRET_ACCESS_KEY")) {
        (true, true) => return Ok(builder),
        (false, false) => {}
        _ => bail!("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither"),
    }
    if environment.is_true("AWS_SKIP_SIGNATURE") || (has("AWS_WEB_IDENTITY_TOKEN_FILE") && has("AWS_ROLE_ARN")) {
        return Ok(builder);
    }
    let in_home = || Some(PathBuf::from(environment.get("HOME")?).join(".aws/credentials"));
    if let Some(path) = environment.get(CREDENTIALS_FILE).map(PathBuf::from).or_else(in_home) {
        match CredentialsFile::open(path, environment.get("AWS_PROFILE").unwrap_or("default"), options) {
            Ok(file) => return Ok(builder.with_credentials(Arc::new(file))),
            Err(error) if has(CREDENTIALS_FILE) || has("AWS_PROFILE") => {
                (options.warn)(&format!("{error:#}; looking for other credentials"))
            }
            Err(_) => {}
        }
    }
    let has_container = has("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
        || (has("AWS_CONTAINER_CREDENTIALS_FULL_URI") && has("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"));
    ensure!(
        has_container || !environment.is_true("AWS_EC2_METADATA_DISABLED"),
        "there are no credentials, and AWS_EC2_METADATA_DISABLED is set. Set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY, or {CREDENTIALS_FILE}"
    );
    Ok(builder)
}
