//! Gives each upload a `Content-MD5` header, so that the provider rejects one that is damaged on its way.
//!
//! Every provider knows this checksum, but the library has no option for it.

use super::transport::Connector;
use base64::Engine as _;
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use hyper::Method;
use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue};
use md5::{Digest as _, Md5};
use object_store::ClientOptions;
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};

pub(super) const CONTENT_MD5: HeaderName = HeaderName::from_static("content-md5");

pub(super) fn content_md5(chunks: &[Bytes]) -> HeaderValue {
    let digest = chunks.iter().fold(Md5::new(), |digest, chunk| digest.chain_update(chunk)).finalize();
    HeaderValue::try_from(base64::engine::general_purpose::STANDARD.encode(digest))
        .expect("base64 is valid in a header")
}

/// Adds the header after the library has authorized the request, which suits Google and Azure.
#[derive(Debug)]
pub(super) struct WithChecksums<T> {
    pub inner: T,
    /// A signature with an account key covers the header, and so is made again.
    pub azure: Option<AzureCredentialProvider>,
}

impl HttpConnector for WithChecksums<Connector> {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(WithChecksums { inner: self.inner.connect(options)?, azure: self.azure.clone() }))
    }
}

/// Source: "Authorize with Shared Key" in the reference of Azure Storage.
fn signing_account(request: &HttpRequest) -> Option<String> {
    let authorization = request.headers().get(AUTHORIZATION)?.to_str().ok()?;
    Some(authorization.strip_prefix("SharedKey ")?.split_once(':')?.0.to_owned())
}

impl WithChecksums<HttpClient> {
    async fn sign_again(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let Some((credentials, account)) = self.azure.as_ref().zip(signing_account(request)) else { return Ok(()) };
        let credential = credentials.get_credential().await?;
        request.headers_mut().remove(AUTHORIZATION);
        AzureAuthorizer::new(&credential, &account).try_authorize(request)
    }
}

impl HttpService for WithChecksums<HttpClient> {
    fn call<'a: 'b, 'b>(&'a self, mut request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        Self: 'b,
    {
        Box::pin(async move {
            if request.method() == Method::PUT {
                let chunks: Vec<_> = request.body().clone().into_data_stream().try_collect().await?;
                request.headers_mut().insert(CONTENT_MD5, content_md5(&chunks));
                self.sign_again(&mut request).await.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
            }
            self.inner.execute(request).await
        })
    }
}
