//! Turns the S3 client's errors into messages.

use object_store::Error;
use quick_xml::{Reader, escape::unescape, events::Event};

/// Describes an error that no retry can fix, and names the setting to check. The library has no types for S3's codes.
pub(super) fn permanent_cause(error: &Error) -> Option<String> {
    let text = error.to_string();
    let causes = [
        ("NoSuchBucket", "the bucket does not exist"),
        ("InvalidAccessKeyId", "wrong credentials: AWS_ACCESS_KEY_ID is unknown"),
        ("SignatureDoesNotMatch", "wrong credentials: AWS_SECRET_ACCESS_KEY does not match"),
        ("AccessDenied", "the credentials lack a permission for this bucket"),
        ("InvalidObjectState", "a lifecycle rule has archived the object; restore it at the provider"),
    ];
    match causes.into_iter().find(|(code, _)| text.contains(code)) {
        Some((code, cause)) => Some(format!("{cause} ({code})")),
        None => {
            matches!(error, Error::PermissionDenied { .. } | Error::Unauthenticated { .. }).then(|| describe(error))
        }
    }
}

/// The library's message, which quotes the response, with an XML body reduced to what the user can act on.
pub(super) fn describe(error: &Error) -> String {
    let text = error.to_string();
    let (head, body) = text.split_at(text.find('<').unwrap_or_default());
    summarize(body).map_or_else(|| text.clone(), |summary| format!("{head}{summary}"))
}

fn summarize(xml: &str) -> Option<String> {
    let mut reader = Reader::from_str(xml);
    let mut parts = Vec::new();
    loop {
        match reader.read_event().ok()? {
            Event::Start(tag) if matches!(tag.name().as_ref(), b"Code" | b"Message" | b"Endpoint" | b"Region") => {
                let span = reader.read_to_end(tag.name()).ok()?;
                parts.push(unescape(xml.get(span.start as usize..span.end as usize)?).ok()?);
            }
            Event::Eof => return (!parts.is_empty()).then(|| parts.join(": ")),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xml_errors_are_summarized_and_other_bodies_are_kept() {
        let described = |body: &str| describe(&Error::Generic { store: "S3", source: format!("500: {body}").into() });
        let xml = "<?xml version='1.0'?>\n<Error><Code>Busy</Code><Message>a &amp; b</Message><Id>7</Id></Error>";
        assert_eq!(described(xml), "Generic S3 error: 500: Busy: a & b");
        let redirect = "<Error><Message>Use this endpoint</Message><Endpoint>eu.example.com</Endpoint></Error>";
        assert!(described(redirect).ends_with("Use this endpoint: eu.example.com"));
        for body in ["", "1 < 2", "<h1>Bad Gateway</h1>", "<Error><Code>Bu"] {
            assert_eq!(described(body), format!("Generic S3 error: 500: {body}"));
        }
    }
}
