//! Tells a provider's success from the web page of a proxy, which may have status 200 too.
//!
//! The library takes any XML or HTML for an empty listing, and any response with an `ETag` for a finished upload.

use hyper::header::ETAG;
use hyper::{Method, Uri};
use object_store::client::{HttpError, HttpErrorKind, HttpResponse};
use quick_xml::{Reader, events::Event};

/// The responses that no checksum covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expected {
    Listing,
    Receipt,
}

impl Expected {
    pub fn of(method: &Method, uri: &Uri) -> Option<Self> {
        if method == Method::PUT {
            return Some(Self::Receipt);
        }
        uri.query()?.split('&').any(|pair| matches!(pair, "list-type=2" | "comp=list")).then_some(Self::Listing)
    }

    pub async fn require(self, response: HttpResponse) -> Result<HttpResponse, HttpError> {
        // The library takes no such response for an upload. It may be the token of a service for credentials.
        if self == Self::Receipt && !response.headers().contains_key(ETAG) {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        if !self.accepts(&body) {
            let text = "the response is not a bucket's; check the endpoint and any proxy before it";
            return Err(HttpError::new_boxed(HttpErrorKind::Unknown, text.into()));
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }

    fn accepts(self, body: &[u8]) -> bool {
        match self {
            // Providers differ in the rest of the name. A wrong endpoint can list the account's buckets instead.
            Self::Listing => root_element(body).is_some_and(|root| {
                root == "enumerationresults" || (root.contains("list") && root != "listallmybucketsresult")
            }),
            // Some emulators describe the object, in XML or JSON.
            Self::Receipt => {
                let text = String::from_utf8_lossy(body).to_lowercase();
                text.trim().is_empty() || text.contains("<etag>") || text.contains("\"etag\"")
            }
        }
    }
}

/// In lower case.
fn root_element(body: &[u8]) -> Option<String> {
    // The reader refuses bytes that are not UTF-8, but only the root's name matters here.
    let text = String::from_utf8_lossy(body);
    let mut reader = Reader::from_str(&text);
    loop {
        match reader.read_event().ok()? {
            Event::Start(tag) | Event::Empty(tag) => {
                return Some(tag.local_name().as_ref().to_lowercase());
            }
            Event::Eof => return None,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn web_page_is_neither_a_listing_nor_a_receipt() {
        for (body, expected) in [
            ("<?xml version='1.0'?>\n<ListBucketResult xmlns='s3'></ListBucketResult>", [true, false]),
            ("<s3:ListObjectsV2Output/>", [true, false]),
            ("\u{feff}<?xml version='1.0'?><EnumerationResults/>", [true, false]),
            ("", [false, true]),
            ("<PutObjectResponse><ETag>1</ETag></PutObjectResponse>", [false, true]),
            ("<ListAllMyBucketsResult/>", [false, false]),
            ("<h1>Back soon</h1>", [false, false]),
            ("Back soon", [false, false]),
            ("<HTML>Back soon</HTML>", [false, false]),
            ("<!doctype html><title>Log in</title>", [false, false]),
            ("<Error><Code>InternalError</Code></Error>", [false, false]),
        ] {
            assert_eq!(
                [Expected::Listing, Expected::Receipt].map(|it| it.accepts(body.as_bytes())),
                expected,
                "{body}"
            );
        }
    }
}
