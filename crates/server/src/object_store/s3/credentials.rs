//! The standard credentials file. It is read for each request, so that keys can be rotated without a restart.

use anyhow::{Context as _, Result};
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};

#[derive(Debug)]
pub(super) struct CredentialsFile {
    path: PathBuf,
    profile: String,
    /// Used while the file is being replaced.
    last: Mutex<Arc<AwsCredential>>,
}

fn parse(text: &str, profile: &str) -> Option<AwsCredential> {
    let is_heading = |line: &str| Some(line.strip_prefix('[')?.split_once(']')?.0.trim() == profile);
    let value = |wanted: &str| {
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let section = lines.skip_while(|line| is_heading(line) != Some(true)).skip(1);
        let mut pairs = section.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
        let (_, value) = pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case(wanted))?;
        value.split_whitespace().next().filter(|value| !value.contains(char::is_control)).map(str::to_owned)
    };
    let token = value("aws_session_token");
    Some(AwsCredential { key_id: value("aws_access_key_id")?, secret_key: value("aws_secret_access_key")?, token })
}

fn read(path: &Path, profile: &str) -> Result<Arc<AwsCredential>> {
    let text = std::fs::read_to_string(path)
        .with_context(|| format!("cannot read the credentials file {}", path.display()))?;
    let lacks = || format!("{} lacks aws_access_key_id or aws_secret_access_key under [{profile}]", path.display());
    parse(&text, profile).map(Arc::new).with_context(lacks)
}

impl CredentialsFile {
    pub fn open(path: PathBuf, profile: &str) -> Result<Self> {
        Ok(Self { last: read(&path, profile)?.into(), path, profile: profile.to_owned() })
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
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Ok(current) = read(&self.path, &self.profile) {
            *last = current;
        }
        Box::pin(std::future::ready(Ok(Arc::clone(&last))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_are_kept_apart() {
        let text = "\u{feff}[a]\r\n# aws_access_key_id = x\r\naws_access_key_id=1 ; old\r\naws_secret_access_key = 2==\r\n\
                    [ b ]\naws_access_key_id = 3\naws_session_token = 4\n";
        let AwsCredential { key_id, secret_key, token } = parse(text, "a").unwrap();
        assert_eq!((&*key_id, &*secret_key, token), ("1", "2==", None));
        assert!(parse(text, "b").is_none() && parse(text, "default").is_none());
    }
}
