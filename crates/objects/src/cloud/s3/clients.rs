//! Makes a client for each request. All of them share the credentials and the connections.
//!
//! A client fixes the region and the host, which only the bucket's responses may show. It also fixes the checksum of an
//! upload: Amazon S3 rejects a `Content-MD5` that is not signed, and the library signs only a client's default headers.

use crate::cloud::attempt::{self, Mode};
use crate::cloud::checksum::{CONTENT_MD5, content_md5};
use crate::cloud::environment::url;
use crate::cloud::observed::Observed;
use crate::cloud::provider::ClientSource;
use futures_util::future::LocalBoxFuture;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::client::{HttpClient, HttpConnector};
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore, PutPayload, Result};
use std::sync::{Arc, OnceLock};

#[derive(Debug)]
pub(super) struct SharedConnections(pub HttpClient);

impl HttpConnector for SharedConnections {
    fn connect(&self, _: &ClientOptions) -> Result<HttpClient> {
        Ok(self.0.clone())
    }
}

pub(super) struct Clients {
    pub builder: AmazonS3Builder,
    pub options: ClientOptions,
    pub observed: Arc<Observed>,
    pub adds_md5: bool,
    /// See [`virtual_host`].
    pub virtual_host: Option<String>,
    pub uses_virtual_host: OnceLock<bool>,
}

/// The endpoint with the bucket's name before its host. `None` if it has that name already, or cannot take one.
pub(super) fn virtual_host(endpoint: &str, bucket: &str) -> Option<String> {
    let mut url = url(endpoint).ok()?;
    let host = url.domain()?.to_owned();
    if url.path() != "/" || format!("{host}.").starts_with(&format!("{bucket}.")) {
        return None;
    }
    url.set_host(Some(&format!("{bucket}.{host}"))).ok()?;
    Some(url.as_str().trim_end_matches('/').to_owned())
}

impl ClientSource for Clients {
    fn get<'a>(
        &'a self,
        path: &'a Path,
        payload: Option<&'a PutPayload>,
    ) -> LocalBoxFuture<'a, Result<Arc<dyn ObjectStore>>> {
        Box::pin(async move {
            let mut builder = self.builder(self.choose_host(path).await?);
            if let (true, Some(payload)) = (self.adds_md5, payload) {
                let mut headers = self.options.get_default_headers().cloned().unwrap_or_default();
                headers.insert(CONTENT_MD5, content_md5(payload.as_ref()));
                builder = builder.with_client_options(self.options.clone().with_default_headers(headers));
            }
            Ok(Arc::new(builder.build()?) as Arc<dyn ObjectStore>)
        })
    }
}

impl Clients {
    fn builder(&self, endpoint: Option<&str>) -> AmazonS3Builder {
        let mut builder = self.builder.clone();
        if let Some(region) = self.observed.region() {
            builder = builder.with_region(region);
        }
        if let Some(endpoint) = endpoint {
            builder = builder.with_config(Key::S3Endpoint, endpoint);
        }
        builder
    }

    /// The endpoint may be an alias of the bucket. Only a listing shows which host is the bucket's: the provider's own
    /// would take the start of an object's name for another bucket.
    async fn choose_host(&self, path: &Path) -> Result<Option<&str>> {
        let Some(host) = self.virtual_host.as_deref() else { return Ok(None) };
        if self.uses_virtual_host.get().is_none() {
            let empty_folder = path.clone().join("probe");
            let list = async |endpoint| self.builder(endpoint).build()?.list_with_delimiter(Some(&empty_folder)).await;
            let failure = list(Some(host)).await.err();
            let is_virtual = failure.is_none();
            if let Some(error) = failure {
                attempt::run(Mode::LongTimeout, "", list(None)).await.map_err(|_| error)?;
            }
            self.uses_virtual_host.get_or_init(|| is_virtual);
        }
        Ok((self.uses_virtual_host.get() == Some(&true)).then_some(host))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_gets_the_name_of_its_bucket_once() {
        assert_eq!(virtual_host("https://s3.example:9000/", "app").unwrap(), "https://app.s3.example:9000");
        for endpoint in ["https://app.s3.example", "https://app", "https://s3.example/app", "http://127.0.0.1:9000"] {
            assert_eq!(virtual_host(endpoint, "app"), None, "{endpoint}");
        }
    }
}
