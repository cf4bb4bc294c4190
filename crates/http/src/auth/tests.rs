//! Tests bearer token parsing and the cache headers of authenticated responses.

use super::*;

#[test]
fn authenticated_responses_are_private() {
    let mut headers = HeaderMap::new();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("public, max-age=60"));
    headers.insert(header::VARY, HeaderValue::from_static("stream-incarnation"));
    make_private(&mut headers);
    assert_eq!(headers[header::CACHE_CONTROL], "private, max-age=60");
    assert_eq!(headers[header::VARY], "stream-incarnation, authorization");
    headers.insert(header::CACHE_CONTROL, names::NO_STORE);
    make_private(&mut headers);
    assert_eq!(headers[header::CACHE_CONTROL], "no-store");
}

#[test]
fn bearer_token_follows_the_standard() {
    let key = Credential::new(KeyId::new(7), [1, 2, 3, 4]);
    for scheme in ["Bearer", "bearer", "BEARER"] {
        assert_eq!(bearer(&format!("{scheme} {}", key.reveal())).and_then(Credential::parse), Some(key.clone()));
    }
    for wrong in [key.reveal(), format!("Basic {}", key.reveal()), "Bearer".to_owned(), "Bearer ".to_owned()] {
        assert_eq!(bearer(&wrong).and_then(Credential::parse), None, "{wrong}");
    }
}
