//! Glob patterns over stream paths.

use serde::{Deserialize, Serialize};

/// A path in which the segment `*` matches any one segment, and `**` any number of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pattern(pub String);

impl Pattern {
    /// The text before the first wildcard. Every match begins with it, so permissions are checked against it.
    #[must_use]
    pub fn root(&self) -> &str {
        self.0.split('*').next().unwrap_or_default()
    }

    /// Whether a path matches. Backtracks only to the latest `**`, which keeps the time quadratic at worst.
    #[must_use]
    pub fn matches(&self, path: &str) -> bool {
        if !path.starts_with(self.root()) {
            return false;
        }
        let (mut pattern, mut path, mut retry) = (self.0.split('/'), path.split('/'), None);
        loop {
            let wanted = pattern.next();
            if wanted == Some("**") {
                retry = Some((pattern.clone(), path.clone()));
                continue;
            }
            match (wanted, path.next(), &mut retry) {
                (_, None, _) => return wanted.is_none(),
                (Some(wanted), Some(found), _) if wanted == "*" || wanted == found => {}
                (_, _, None) => return false,
                (_, _, Some(retry)) => {
                    retry.1.next();
                    (pattern, path) = retry.clone();
                }
            }
        }
    }
}
