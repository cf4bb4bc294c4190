//! Glob patterns over stream paths.

use serde::{Deserialize, Serialize};

/// A path in which the segment `*` matches any one segment, and `**` any number of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pattern(pub String);

impl Pattern {
    /// The text before the first wildcard. Every match but [`Self::parent`] begins with it, so permissions are checked against it.
    #[must_use]
    pub fn root(&self) -> &str {
        self.0.split('*').next().unwrap_or_default()
    }

    /// The one match that does not begin with the root: `a/b` for `a/b/**`.
    #[must_use]
    pub fn parent(&self) -> Option<&str> {
        let (parent, rest) = self.0.split_once("/**")?;
        (!parent.contains('*') && rest.split('/').all(|segment| matches!(segment, "" | "**"))).then_some(parent)
    }

    /// Whether a path matches.
    #[must_use]
    pub fn matches(&self, path: &str) -> bool {
        self.matches_below_root(path) || self.parent() == Some(path)
    }

    /// The same without [`Self::parent`]. Backtracks only to the latest `**`, which keeps the time quadratic at worst.
    pub(super) fn matches_below_root(&self, path: &str) -> bool {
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
