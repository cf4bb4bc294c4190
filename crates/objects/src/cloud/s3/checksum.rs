//! Gives each upload a signed `Content-MD5` header.
//!
//! Object Lock requires a checksum, and this is the one that every provider knows. Amazon S3 rejects it unless the
//! signature covers it. The library has no option for it, but signs a client's default headers. So each upload gets a
//! client of its own, which shares the credentials and the connections.

use base64::Engine as _;
use hyper::header::{HeaderName, HeaderValue};
use md5::{Digest as _, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientOptions, PutPayload, Result};

const CONTENT_MD5: HeaderName = HeaderName::from_static("content-md5");

#[derive(Debug)]
struct SharedConnections(HttpClient);

impl HttpConnector for SharedConnections {
    fn connect(&self, _: &ClientOptions) -> Result<HttpClient> {
        Ok(self.0.clone())
    }
}

pub(super) struct Md5Uploads {
    builder: AmazonS3Builder,
    options: ClientOptions,
}

impl Md5Uploads {
    /// `bucket` is the client that `builder` and `options` describe.
    pub fn new(builder: AmazonS3Builder, options: ClientOptions, bucket: &AmazonS3, connections: HttpClient) -> Self {
        let builder =
            builder.with_credentials(bucket.credentials().clone()).with_http_connector(SharedConnections(connections));
        Self { builder, options }
    }

    /// A client that can upload only `payload`.
    pub fn client_for(&self, payload: &PutPayload) -> Result<AmazonS3> {
        let digest = payload.iter().fold(Md5::new(), |digest, chunk| digest.chain_update(chunk)).finalize();
        let text = base64::engine::general_purpose::STANDARD.encode(digest);
        let value = HeaderValue::try_from(text).expect("base64 is valid in a header");
        let mut headers = self.options.get_default_headers().cloned().unwrap_or_default();
        headers.insert(CONTENT_MD5, value);
        let options = self.options.clone().with_default_headers(headers);
        self.builder.clone().with_client_options(options).build()
    }
}
