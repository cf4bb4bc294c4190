//! HTTP errors. This is the only place where errors become responses.

mod map;
#[cfg(test)]
mod tests;

pub use highwater_api::code::{Code, Row, TABLE};

use crate::names;
use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use std::borrow::Cow;
use std::fmt::Display;

/// An error response.
#[derive(Debug, Clone)]
pub struct Error {
    code: Code,
    status: u16,
    message: Cow<'static, str>,
    headers: Vec<(HeaderName, HeaderValue)>,
    /// Another server to redirect to, instead of sending the error.
    redirect_url: Option<String>,
    /// Further members of the body's `error` object.
    details: Option<Box<serde_json::Value>>,
}

impl Error {
    /// Creates an error with the code's status and `Retry-After`, and a human-readable message.
    #[must_use]
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            status: code.row().status,
            message: message.into(),
            headers: Vec::new(),
            redirect_url: None,
            details: None,
        }
    }

    /// Adds a header. A value that is invalid in HTTP is omitted, but no caller passes one.
    #[must_use]
    pub fn with(mut self, name: HeaderName, value: impl Display) -> Self {
        if let Ok(value) = HeaderValue::try_from(value.to_string()) {
            self.headers.push((name, value));
        }
        self
    }

    /// Overrides the code's usual status.
    #[must_use]
    pub(crate) fn with_status(mut self, status: u16) -> Self {
        self.status = status;
        self
    }

    /// Replaces the message.
    #[must_use]
    pub(crate) fn with_message(mut self, message: impl Into<Cow<'static, str>>) -> Self {
        self.message = message.into();
        self
    }

    /// `METHOD_NOT_ALLOWED`, naming the methods that are.
    pub(crate) fn method_not_allowed(allow: &'static str) -> Self {
        Self::new(Code::MethodNotAllowed, format!("method not allowed; use {allow}")).with(header::ALLOW, allow)
    }

    /// `UNSUPPORTED`: a part of the protocol that this server does not offer.
    pub(crate) fn unsupported(what: &str) -> Self {
        Self::new(Code::Unsupported, format!("this server does not support {what}; nothing was done"))
    }

    /// Redirects the request to the server at `url`.
    pub(crate) fn redirect(mut self, url: String) -> Self {
        self.redirect_url = Some(url);
        self
    }

    /// Appends the request's path and query to a redirect.
    pub(crate) fn with_request_target(self, target: &Uri) -> Self {
        let Some(url) = &self.redirect_url else { return self };
        let location = format!("{url}{}", target.path_and_query().map_or("", |target| target.as_str()));
        self.with(header::LOCATION, location).with_status(307)
    }

    /// The human-readable message.
    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    /// The HTTP status.
    pub(crate) fn status(&self) -> u16 {
        self.status
    }

    /// The error code.
    #[must_use]
    pub fn code(&self) -> Code {
        self.code
    }
}

impl IntoResponse for Error {
    /// Renders the body as `{"error":{"code","message"}}`.
    fn into_response(self) -> Response {
        if self.redirect_url.is_some() {
            let mut response = StatusCode::TEMPORARY_REDIRECT.into_response();
            response.headers_mut().insert(header::CACHE_CONTROL, names::NO_STORE);
            response.headers_mut().extend(self.headers);
            return response;
        }
        let row = self.code.row();
        let mut error = self.details.map(|details| *details).unwrap_or_default();
        error["code"] = row.name.into();
        error["message"] = self.message.into();
        let body = serde_json::json!({ "error": error }).to_string();
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.insert(header::CACHE_CONTROL, names::NO_STORE);
        if let Some(seconds) = row.retry_after {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        for (name, value) in self.headers {
            headers.insert(name, value);
        }
        response.extensions_mut().insert(self.code);
        response
    }
}
