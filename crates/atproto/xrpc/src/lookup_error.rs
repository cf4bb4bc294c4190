//! Why a handle, a DID or a permission set of another server did not resolve.

use axum::http::StatusCode;
use highwater_http::outbound::OutboundError;
use std::sync::Arc;

/// Failed lookups are cached, so it can be cloned.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum LookupError {
    #[error(transparent)]
    Url(#[from] Arc<axum::http::Error>),
    #[error(transparent)]
    Dns(#[from] Arc<std::io::Error>),
    #[error(transparent)]
    Outbound(OutboundError),
    #[error("{0}")]
    Directory(String),
    #[error("status {0}")]
    Status(StatusCode),
    #[error("DNS: {dns}; HTTPS: {https}")]
    Handle { dns: String, https: Box<LookupError> },
    #[error("it redirects more than {0} times")]
    Redirects(usize),
    #[error("no account on this server has it")]
    NoAccount,
    #[error("it redirects to something other than an HTTPS URL")]
    InsecureRedirect,
    #[error("the response is not JSON")]
    NotJson,
    #[error("the response is not a DID")]
    NotDid,
    #[error("its top-level domain is reserved")]
    ReservedDomain,
    #[error("its TXT records name several DIDs")]
    SeveralDids,
    #[error("pds.plc_url is not set")]
    NoDirectory,
    #[error("it is neither a did:plc nor the did:web of a public host name")]
    UnsupportedDid,
    #[error("the document belongs to another DID")]
    OtherDid,
    #[error("the DID document has no such service")]
    NoService,
    #[error("the service endpoint is not a URL")]
    InvalidEndpoint,
    #[error("its schema is not a permission set")]
    NotPermissionSet,
    #[error("its server sent no valid proof of the schema record")]
    NoProof,
    #[error("its DID document has no signing key")]
    NoSigningKey,
    #[error("_lexicon.{domain} needs exactly one TXT record with a DID")]
    NoPublisher { domain: String },
    #[error("it exceeds {0} bytes")]
    TooLarge(usize),
}
