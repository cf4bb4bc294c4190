//! `RequestHead`: a request's head, together with how it arrived and its authorization.

use super::Authority;
use crate::core::policy::Arrival;
use axum::extract::FromRequestParts;
use axum::http::header;
use axum::http::request::Parts;
use std::convert::Infallible;
use std::ops::{Deref, DerefMut};

/// The head that handlers get. Its fields become request extensions only to pass through axum's router, because
/// extensions cost four allocations for each request.
#[derive(Debug)]
pub(crate) struct RequestHead {
    parts: Parts,
    pub arrival: Arrival,
    /// Absent until the request is authorized, and for one that needs no key.
    pub authority: Option<Authority>,
}

impl RequestHead {
    /// The head of a request that is not authorized yet.
    pub(crate) fn new(parts: Parts, arrival: Arrival) -> Self {
        Self { parts, arrival, authority: None }
    }

    /// The head of a request in axum's router.
    pub(crate) fn from_extensions(mut parts: Parts) -> Self {
        Self { arrival: Arrival::of(&parts.extensions), authority: parts.extensions.remove(), parts }
    }

    /// The reverse of [`Self::from_extensions`].
    pub(crate) fn into_parts(self) -> Parts {
        let Self { mut parts, arrival, authority } = self;
        parts.extensions.insert(arrival);
        if let Some(authority) = authority {
            parts.extensions.insert(authority);
        }
        parts
    }

    /// A path's absolute URL, based on the public URL or else the request's host.
    pub(crate) fn url(&self, path: &str) -> Option<String> {
        if let Some(url) = &self.arrival.front.url_public {
            return Some(format!("{url}{path}"));
        }
        let scheme = if self.arrival.secure { "https" } else { "http" };
        let authority = self.uri.authority().map(|authority| authority.as_str());
        let host = authority.or_else(|| self.headers.get(header::HOST).and_then(|host| host.to_str().ok()))?;
        Some(format!("{scheme}://{host}{path}"))
    }
}

impl Deref for RequestHead {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.parts
    }
}

impl DerefMut for RequestHead {
    fn deref_mut(&mut self) -> &mut Parts {
        &mut self.parts
    }
}

impl<S: Sync> FromRequestParts<S> for RequestHead {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self::from_extensions(parts.clone()))
    }
}
