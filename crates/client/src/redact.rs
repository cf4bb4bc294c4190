//! Finds the parts of a URL that can hold a secret, however it is misspelled.

const HIDDEN: &str = "[hidden]";

/// The user and the password, with their at sign.
#[must_use]
pub fn credentials(url: &str) -> Option<&str> {
    let with_scheme = url.split_once(":/").filter(|(scheme, _)| !scheme.contains(['/', '@', ':']));
    let (scheme, rest) =
        with_scheme.map_or(("", url), |(scheme, rest)| (scheme, rest.strip_prefix('/').unwrap_or(rest)));
    let authority = rest.split('/').next()?;
    let (before, after) = rest.split_at(rest.rfind('@')? + 1);
    if let Some(at) = authority.rfind('@') {
        let has_password = authority[..at].contains(':');
        // A later at sign is the path's, unless the password has both that and a slash.
        let user = if before.contains("/v1/") { &authority[..=at] } else { before };
        return (has_password || !scheme.is_empty()).then_some(user);
    }
    // A password with a slash looks like a port and a path.
    let (_, port) = authority.rsplit(']').next()?.split_once(':')?;
    let is_web = ["http", "https", "ws", "wss"].iter().any(|known| scheme.eq_ignore_ascii_case(known));
    let has_port = is_web && (port.is_empty() || port.parse::<u16>().is_ok());
    let may_be_path = has_port || scheme.is_empty();
    let is_before_api = after.contains("/v1/") && !before.contains("/v1/") && !before.ends_with("/@");
    (!may_be_path || is_before_api).then_some(before)
}

/// The query or the fragment, with its first character.
#[must_use]
pub fn query(url: &str) -> Option<&str> {
    url.find(['?', '#']).map(|at| &url[at..]).filter(|query| query.len() > 1)
}

/// The URL as an error may repeat it.
#[must_use]
pub fn redacted(url: &str) -> String {
    let url = credentials(url).map_or_else(|| url.to_owned(), |secret| url.replacen(secret, &format!("{HIDDEN}@"), 1));
    query(&url).map_or_else(|| url.clone(), |query| url.replacen(query, &format!("{}{HIDDEN}", &query[..1]), 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_and_other_urls_are_kept() {
        for scheme in ["http://", "HTTPS://", "s3://", "s3:/", ""] {
            for password in ["SECRET", "a/SECRET", "1/SECRET", "SECRET?#a", "a@b/SECRET", "SECRET/a"] {
                let shown = redacted(&format!("{scheme}key:{password}@host/v1/stream/a?token=SECRET"));
                assert_eq!(shown, format!("{scheme}[hidden]@host/v1/stream/a?[hidden]"), "{password}");
            }
        }
        for url in
            ["http://h:1/v1/stream/a@b", "http://[::1]/a@b", "s3://b/a:b@c", "file:///a:b@c", "a@b.example", "a:b/c@d"]
        {
            assert_eq!(redacted(url), url);
        }
    }
}
