//! Where the bearer token comes from.

use crate::message::{Failure, Unanswered};
use crate::mistake::Mistake;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::SystemTime;
use std::{fmt, fs, io};

/// Starts every API key. An error must not print one that was given in place of a path.
const KEY_PREFIX: &str = "hw_";

/// A hash that identifies a token without revealing it. 0 means no token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct TokenId(pub u64);

/// The source of the bearer token: a file, a fixed string, or none.
///
/// A file is reread when its modification time or length changes, so a token can be rotated without a restart.
#[derive(Default)]
pub struct TokenSource {
    file: Option<PathBuf>,
    fixed: Option<String>,
    cached: Mutex<Option<CachedToken>>,
}

/// Leaves out the token, so that logging the source does not reveal it.
impl fmt::Debug for TokenSource {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("TokenSource").field("file", &self.file).finish_non_exhaustive()
    }
}

struct CachedToken {
    modified: Option<SystemTime>,
    length: u64,
    token: Option<String>,
}

impl TokenSource {
    /// No token: requests carry no `Authorization`.
    #[must_use]
    pub fn none() -> Self {
        Self::default()
    }

    /// Always this token.
    #[must_use]
    pub fn fixed(token: impl Into<String>) -> Self {
        Self { fixed: Some(token.into()), ..Self::default() }
    }

    /// Reads the token from a file.
    #[must_use]
    pub fn file(path: impl Into<PathBuf>) -> Self {
        Self { file: Some(path.into()), ..Self::default() }
    }

    /// `HIGHWATER_TOKEN_FILE`, else `HIGHWATER_TOKEN`, else none.
    #[must_use]
    pub fn from_environment() -> Self {
        let set = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        match (set("HIGHWATER_TOKEN_FILE"), set("HIGHWATER_TOKEN")) {
            (Some(file), _) => Self::file(file),
            (None, Some(token)) => Self::fixed(token.to_string_lossy().trim_start_matches('\u{feff}').trim()),
            (None, None) => Self::none(),
        }
    }

    /// The current token, without a trailing newline.
    /// # Errors
    /// The file cannot be read.
    pub fn current(&self) -> io::Result<Option<String>> {
        let Some(path) = &self.file else { return Ok(self.fixed.clone()) };
        let metadata = fs::metadata(path)?;
        let (modified, length) = (metadata.modified().ok(), metadata.len());
        let mut cached = self.cached.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        if let Some(cached) = &*cached
            && (cached.modified, cached.length) == (modified, length)
        {
            return Ok(cached.token.clone());
        }
        let text = highwater_base::text::decode(crate::settings_file::read(path)?)?;
        let token = Some(text.trim().to_owned()).filter(|token| !token.is_empty());
        *cached = Some(CachedToken { modified, length, token: token.clone() });
        Ok(token)
    }

    /// The current token, if a request can carry it.
    pub(crate) fn checked(&self) -> Result<Option<String>, Failure> {
        let token = self.current().map_err(|error| {
            let file = self.file.clone().unwrap_or_default();
            let said = if file.to_string_lossy().trim().starts_with(KEY_PREFIX) {
                "the token file's path is an API key. Put the key into a file, or into HIGHWATER_TOKEN".to_owned()
            } else {
                format!("cannot read the token file {}: {error}; {}", file.display(), Mistake::TokenFile)
            };
            Failure { said, ..Mistake::TokenFile.into() }
        })?;
        if token.as_ref().is_some_and(|token| token.contains(char::is_control)) {
            return Err(Mistake::Token.into());
        }
        Ok(token)
    }

    /// Checks the token without a request.
    /// # Errors
    /// Its file cannot be read, or a header cannot hold it.
    pub fn check(&self) -> Result<(), Unanswered> {
        self.checked()?;
        Ok(())
    }

    /// Drops the cached token, so that the next request reads the file even if it looks unchanged.
    pub fn reread(&self) {
        *self.cached.lock().unwrap_or_else(|poisoned| poisoned.into_inner()) = None;
    }
}

/// The id of a token.
#[must_use]
pub fn token_id(token: Option<&str>) -> TokenId {
    token.map_or(TokenId(0), |token| {
        let mut first = [0; 8];
        first.copy_from_slice(&blake3::hash(token.as_bytes()).as_bytes()[..8]);
        TokenId(u64::from_le_bytes(first) | 1)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_token_file_is_reread() {
        let path = std::env::temp_dir().join(format!("highwater-token-{}", std::process::id()));
        fs::write(&path, "\u{feff}first\r\n").expect("a writable directory");
        let source = TokenSource::file(&path);
        assert_eq!(source.current().expect("a file").as_deref(), Some("first"));
        fs::write(&path, "second, and longer\n").expect("a writable directory");
        assert_eq!(source.current().expect("a file").as_deref(), Some("second, and longer"));
        fs::write(&path, "second, but other!\n").expect("a writable directory");
        source.reread();
        assert_eq!(source.current().expect("a file").as_deref(), Some("second, but other!"));
        fs::remove_file(&path).expect("the file is there");
        assert!(source.current().is_err());
    }

    #[test]
    fn debug_output_does_not_reveal_the_token() {
        assert!(!format!("{:?}", TokenSource::fixed("hunter2")).contains("hunter2"));
    }

    #[test]
    fn token_id_does_not_reveal_the_token() {
        assert_eq!(token_id(None), TokenId(0));
        assert_eq!(token_id(Some("a")), token_id(Some("a")));
        assert_ne!(token_id(Some("a")), token_id(Some("b")));
        assert_ne!(token_id(Some("")), TokenId(0));
    }
}
