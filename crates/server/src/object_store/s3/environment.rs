//! Configures the S3 client from `AWS_` variables. The library panics on a value that is not valid in a URL or a header,
//! so each is checked here.

use super::credentials::CredentialsFile;
use super::transport::Connector;
use anyhow::{Context as _, Result, bail, ensure};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::{ClientConfigKey, ClientOptions};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

/// A variable for one setting replaces all general ones of its group, so that no secret goes to the wrong provider.
const GROUPS: [&[&str]; 2] = [
    &["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"],
    &[
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
        "AWS_TOKEN",
        "AWS_PROFILE",
        "AWS_WEB_IDENTITY_TOKEN_FILE",
    ],
];
const CREDENTIALS_FILE: &str = "AWS_SHARED_CREDENTIALS_FILE";

pub(super) struct Environment(BTreeMap<String, String>);

impl Environment {
    /// The variables that are not empty. Those with `prefix` replace those without.
    pub fn new(prefix: &str, all: impl Iterator<Item = (String, String)>) -> Self {
        let trimmed = all.map(|(name, value)| (name, value.trim().to_owned()));
        let mut values = BTreeMap::from_iter(trimmed.filter(|(_, value)| !value.is_empty()));
        let own =
            values.iter().filter_map(|(name, value)| Some((name.strip_prefix(prefix)?.to_owned(), value.clone())));
        let own = BTreeMap::from_iter(own);
        for group in GROUPS {
            let has_own_file = group.contains(&"AWS_PROFILE") && own.contains_key(CREDENTIALS_FILE);
            if has_own_file || group.iter().any(|name| own.contains_key(*name)) {
                values.retain(|name, _| !group.contains(&name.as_str()));
            }
        }
        values.extend(own);
        Self(values)
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(super::transport::is_true)
    }

    /// The endpoint's host, for messages.
    pub fn provider(&self) -> String {
        let endpoint = GROUPS[0].iter().rev().find_map(|name| url(self.get(name)?).ok());
        endpoint.and_then(|url| url.host_str().map(str::to_owned)).unwrap_or_else(|| "Amazon S3".to_owned())
    }

    pub fn check_bucket(&self, name: &str) -> Result<()> {
        // Ceph puts a tenant and a colon before the name, which works only in a path.
        let is_in_host = self.is_true("AWS_VIRTUAL_HOSTED_STYLE_REQUEST") || self.is_true("AWS_S3_EXPRESS");
        ensure!(name.splitn(if is_in_host { 1 } else { 2 }, ':').all(is_name), "{name:?} is not the name of a bucket");
        Ok(())
    }

    /// Some providers reject a second checksum, and Amazon's directory buckets do not support `Content-MD5`.
    pub fn wants_md5(&self) -> bool {
        !self.is_true("AWS_S3_EXPRESS") && self.get("AWS_CHECKSUM_ALGORITHM").is_none()
    }

    /// The library's settings, each with the name and the value of its variable.
    fn settings(&self) -> impl Iterator<Item = (Key, &String, &String)> {
        let variables = self.0.iter().filter(|(name, _)| name.starts_with("AWS_"));
        variables.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, name, value)))
    }

    /// The part of [`Self::builder`] that configures HTTP.
    pub fn client_options(&self) -> ClientOptions {
        let mut options = ClientOptions::new();
        for (key, _, value) in self.settings() {
            if let Key::Client(key) = key {
                options = options.with_config(key, value);
            }
        }
        options
    }

    /// Also returns the builder's connector. `warn` gets what is wrong with a file that the client can do without.
    pub fn builder(&self, warn: &mut dyn FnMut(String)) -> Result<(AmazonS3Builder, Connector)> {
        // Objects are deleted one at a time anyway, and some providers have no bulk delete.
        let mut builder = AmazonS3Builder::new().with_config(Key::DisableBulkDelete, "true");
        for (key, name, value) in self.settings() {
            self.check(key, value).with_context(|| name.clone())?;
            builder = builder.with_config(key, value);
        }
        let connector = Connector::new(self.get("AWS_CA_BUNDLE")).or_else(|error| {
            warn(format!("AWS_CA_BUNDLE is ignored: {error:#}"));
            Connector::new(None)
        })?;
        Ok((self.with_credentials(builder.with_http_connector(connector.clone()), warn)?, connector))
    }

    /// No error repeats the value, which may be a secret.
    fn check(&self, key: Key, value: &str) -> Result<()> {
        match key {
            Key::Endpoint | Key::S3Endpoint => {
                let is_allowed = url(value)?.scheme() == "https" || self.is_true("AWS_ALLOW_HTTP");
                ensure!(is_allowed, "a URL with http:// needs AWS_ALLOW_HTTP=true");
            }
            Key::MetadataEndpoint | Key::StsEndpoint | Key::ContainerCredentialsFullUri => drop(url(value)?),
            Key::Region | Key::DefaultRegion => ensure!(is_name(value), "this is not the name of a region"),
            Key::Client(ClientConfigKey::ProxyCaCertificate) => {}
            _ => ensure!(!value.contains(char::is_control), "it has a line break"),
        }
        Ok(())
    }

    /// In the order of the AWS tools: variables, web identity, the credentials file, the container, the instance.
    fn with_credentials(&self, builder: AmazonS3Builder, warn: &mut dyn FnMut(String)) -> Result<AmazonS3Builder> {
        let has = |name| self.get(name).is_some();
        match (has("AWS_ACCESS_KEY_ID"), has("AWS_SECRET_ACCESS_KEY")) {
            (true, true) => return Ok(builder),
            (false, false) => {}
            _ => bail!("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither"),
        }
        if self.is_true("AWS_SKIP_SIGNATURE") || (has("AWS_WEB_IDENTITY_TOKEN_FILE") && has("AWS_ROLE_ARN")) {
            return Ok(builder);
        }
        let in_home = || Some(PathBuf::from(self.get("HOME")?).join(".aws/credentials"));
        if let Some(path) = self.get(CREDENTIALS_FILE).map(PathBuf::from).or_else(in_home) {
            match CredentialsFile::open(path, self.get("AWS_PROFILE").unwrap_or("default")) {
                Ok(file) => return Ok(builder.with_credentials(Arc::new(file))),
                Err(error) if has(CREDENTIALS_FILE) || has("AWS_PROFILE") => {
                    warn(format!("{error:#}; looking for other credentials"))
                }
                Err(_) => {}
            }
        }
        let has_container = has("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
            || (has("AWS_CONTAINER_CREDENTIALS_FULL_URI") && has("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"));
        ensure!(
            has_container || !self.is_true("AWS_EC2_METADATA_DISABLED"),
            "there are no credentials, and AWS_EC2_METADATA_DISABLED is set. Set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY, or {CREDENTIALS_FILE}"
        );
        Ok(builder)
    }
}

/// Whether the name of a bucket or a region can be part of a URL.
fn is_name(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    text.bytes().all(is_plain) && url(&format!("https://s3.{text}.example")).is_ok()
}

fn url(text: &str) -> Result<reqwest::Url> {
    let has_scheme = text.parse::<hyper::Uri>().is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    text.parse().ok().filter(|_| has_scheme).context("this must be a URL such as https://s3.example.com")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(text: &str) -> Environment {
        let pairs = BTreeMap::from_iter(text.split(',').filter_map(|pair| pair.split_once('='))).into_iter();
        Environment::new("OWN_", pairs.map(|(name, value)| (name.to_owned(), value.to_owned())))
    }

    #[test]
    fn each_mistake_names_its_variable() {
        for mistake in [
            "AWS_ENDPOINT_URL=s3.example:9000",
            "AWS_ENDPOINT_URL=https://s3.example:99999",
            "AWS_ENDPOINT_URL=https://s3.example/a b",
            "AWS_ENDPOINT_URL_S3=http://s3.example",
            "AWS_REGION=eu west",
            "AWS_ACCESS_KEY_ID=a\nb",
            "AWS_SESSION_TOKEN=a\nb",
            "AWS_SECRET_ACCESS_KEY=",
            "AWS_EC2_METADATA_DISABLED=true,AWS_ACCESS_KEY_ID=,AWS_SECRET_ACCESS_KEY=",
        ] {
            let error = environment(&format!("AWS_ACCESS_KEY_ID=a,AWS_SECRET_ACCESS_KEY=b,{mistake}"))
                .builder(&mut drop)
                .unwrap_err();
            assert!(format!("{error:#}").contains(mistake.split('=').next().unwrap()), "{mistake}: {error:#}");
        }
    }

    #[test]
    fn unusable_files_are_only_warnings() {
        let mut warnings = Vec::new();
        let files = environment("AWS_CA_BUNDLE=/dev/null,AWS_SHARED_CREDENTIALS_FILE=/dev/null");
        assert!(files.builder(&mut |warning| warnings.push(warning)).is_ok());
        assert_eq!(warnings.len(), 2);
    }

    #[test]
    fn another_provider_inherits_no_credentials_or_endpoint() {
        let general = "AWS_ACCESS_KEY_ID=a,AWS_SESSION_TOKEN=t,AWS_ENDPOINT_URL_S3=e,AWS_REGION=r";
        let own = environment(&format!("{general},OWN_AWS_PROFILE=p\n,OWN_AWS_ENDPOINT_URL=f"));
        let values = own.0.iter().filter(|(name, _)| name.starts_with("AWS_")).map(|(_, value)| value);
        assert_eq!(Vec::from_iter(values), ["f", "p", "r"]);
    }
}
