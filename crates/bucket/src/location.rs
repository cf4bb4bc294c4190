//! Splits a stream's URL into its bucket and the prefix of its objects.

use crate::error::{Error, Result};
use crate::format::escape;
use highwater_objects::Location;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamLocation {
    /// Such as `s3://NAME`. All directories are in `file://`.
    pub bucket: String,
    /// Decoded, with no slash at either end. Empty for a whole bucket.
    pub prefix: String,
}

impl StreamLocation {
    pub fn parse(url: &str) -> Result<Self> {
        let location = Location::decoded(url).map_err(|error| Error::Setup(error.to_string()))?;
        Ok(Self {
            bucket: location.bucket_url(),
            prefix: Vec::from_iter(location.path.split('/').map(escape)).join("/"),
        })
    }
}

/// Joins two names, of which either may be empty.
pub(crate) fn join(folder: &str, name: &str) -> String {
    if folder.is_empty() || name.is_empty() { format!("{folder}{name}") } else { format!("{folder}/{name}") }
}

#[cfg(test)]
mod tests {
    #[test]
    fn client_sends_every_scheme_here() {
        for scheme in highwater_objects::Scheme::ALL {
            assert!(highwater_client::backend::is_bucket(scheme.prefix()), "{scheme:?}");
        }
    }
}
