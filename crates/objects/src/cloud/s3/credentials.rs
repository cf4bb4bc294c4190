//! The standard credentials file. It is read for each request, so that keys can be rotated without a restart.

use crate::cloud::provider::Options;
use crate::profile::{Keys, parse};
use anyhow::{Context as _, Result};
use highwater_base::Lock as _;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex};

#[derive(Debug)]
pub(super) struct CredentialsFile {
    path: PathBuf,
    profile: String,
    options: Options,
    /// Used while the file is being replaced.
    last: Mutex<Arc<AwsCredential>>,
}

fn read(path: &Path, profile: &str, options: Options) -> Result<Arc<AwsCredential>> {
    let text = (options.read_file)(path)
        .and_then(highwater_base::text::decode)
        .with_context(|| format!("cannot read the credentials file {}", path.display()))?;
    let lacks = || format!("{} lacks aws_access_key_id or aws_secret_access_key under [{profile}]", path.display());
    let Keys { key_id, secret_key, token } = parse(&text, profile).with_context(lacks)?;
    Ok(Arc::new(AwsCredential { key_id, secret_key, token }))
}

impl CredentialsFile {
    pub fn open(path: PathBuf, profile: &str, options: Options) -> Result<Self> {
        Ok(Self { last: read(&path, profile, options)?.into(), options, path, profile: profile.to_owned() })
    }
}

impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    fn get_credential<'a: 'b, 'b>(
        &'a self,
    ) -> Pin<Box<dyn Future<Output = object_store::Result<Arc<AwsCredential>>> + Send + 'b>>
    where
        Self: 'b,
    {
        let mut last = self.last.locked();
        if let Ok(current) = read(&self.path, &self.profile, self.options) {
            *last = current;
        }
        Box::pin(std::future::ready(Ok(Arc::clone(&last))))
    }
}
