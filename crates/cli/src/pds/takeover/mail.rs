//! Finds what the reference's mail library does with an SMTP URL that this server will not.

use axum::http::Uri;
use highwater_xrpc::mail::Mailer;

/// The options that are obeyed, or that only tune the reference's client.
const HARMLESS: [&str; 8] =
    ["ignoreTLS", "requireTLS", "secure", "pool", "maxConnections", "maxMessages", "debug", "logger"];

/// Why email may fail after the takeover. The texts quote no part of the login.
pub(super) fn warnings(url: &str, from: &str) -> Vec<String> {
    let (Ok(uri), Ok(mailer)) = (url.trim().parse::<Uri>(), Mailer::new(url, from)) else { return Vec::new() };
    let (host, query) = (uri.host().unwrap_or_default(), uri.query().unwrap_or_default());
    if !matches!(uri.path(), "" | "/") || url.contains('#') || query.contains('@') {
        return vec!["it has a path or a fragment; percent-encode its user and password".to_owned()];
    }
    let mut warnings = Vec::new();
    let options = Vec::from_iter(query.split('&').filter_map(|pair| pair.split_once('=')));
    let is_required = options.iter().any(|(name, value)| *name == "requireTLS" && ["true", "1"].contains(value));
    if mailer.needs_starttls() && !is_required {
        warnings.push(format!("nothing is sent unless {host} offers STARTTLS; if it has none, add ?ignoreTLS=true"));
    }
    if host != "localhost" && !host.contains(['.', ':']) || host.ends_with(".docker.internal") {
        warnings.push(format!("the name {host} may resolve only inside the reference's container network"));
    }
    for (name, _) in options.iter().filter(|(name, _)| !HARMLESS.contains(name)) {
        let advice = if name.starts_with("tls.") { "; SSL_CERT_FILE names a certificate to trust" } else { "" };
        warnings.push(format!("the option {name} is ignored{advice}"));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_that_may_stop_working_is_named() {
        for (url, expected) in [
            ("smtps://user:secret@mail.test:465/", &[][..]),
            ("smtp://localhost:25", &[]),
            ("smtp://10.0.0.2:25?ignoreTLS=true&pool=true", &[]),
            ("smtp://mail.test?requireTLS=true", &[]),
            ("smtp://postfix:25", &["ignoreTLS=true", "container network"]),
            ("smtps://mail.test?tls.rejectUnauthorized=false", &["SSL_CERT_FILE"]),
            ("smtps://user:1/secret@mail.test", &["percent-encode"]),
        ] {
            let found = warnings(url, "pds@mail.test");
            assert_eq!(found.len(), expected.len(), "{url}: {found:?}");
            assert!(found.iter().zip(expected).all(|(text, part)| text.contains(part) && !text.contains("secret")));
        }
    }
}
