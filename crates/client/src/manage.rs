//! JSON management requests for keys, accounts and plans.

use crate::classify::{self, Answer};
use crate::exchange::{Client, Request, Unanswered};
use bytes::Bytes;
use highwater_api::copies::{Exchange, Update};
use ureq::http::Method;

/// The response size limit, enough to list the maximum number of keys.
const RESPONSE_BYTES_MAX: u64 = 64 << 20;

/// The HTTP method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// Reads.
    Get,
    /// Creates.
    Post,
    /// Changes.
    Patch,
    /// Revokes.
    Delete,
    /// Creates under a given name.
    Put,
}

/// A response with any status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Managed {
    /// The HTTP status.
    pub status: u16,
    /// The body.
    pub body: Bytes,
}

impl Client {
    /// Reports the state of database copies to `server`, and returns what has changed for them.
    #[doc(hidden)]
    #[must_use]
    pub fn exchange_copies(&self, server: &str, exchange: &Exchange) -> Answer<Update> {
        let body = serde_json::to_vec(exchange).expect("it has no maps");
        let request = Request {
            method: Method::POST,
            url: format!("{server}/v1/databases/copies"),
            headers: vec![("content-type", "application/json".to_owned())],
            body: Some(&body),
            answer_bytes_max: RESPONSE_BYTES_MAX,
        };
        match self.attempt(&request).1 {
            Ok(reply) => {
                classify::read(reply.status, &reply.headers, &reply.body, |_| serde_json::from_slice(&reply.body).ok())
            }
            Err(failure) => Answer::failed(failure),
        }
    }

    /// Sends a GET to any server, with extra headers and a response size limit.
    /// # Errors
    /// Why there is no complete response.
    pub fn fetch(&self, url: &str, headers: Vec<(&'static str, String)>, bytes_max: u64) -> Result<Managed, String> {
        let request =
            Request { method: Method::GET, url: url.to_owned(), headers, body: None, answer_bytes_max: bytes_max };
        let (_, reply) = self.exchange(&request);
        reply.map(|reply| Managed { status: reply.status, body: reply.body }).map_err(|failure| failure.said)
    }

    /// Sends one `/v1` request. With a `request_id`, a create can be retried safely.
    /// # Errors
    /// [`Unanswered`]. The request may have been applied unless the error says otherwise.
    pub fn manage(
        &self,
        verb: Verb,
        url: &str,
        request_id: Option<&str>,
        body: Option<&[u8]>,
    ) -> Result<Managed, Unanswered> {
        let method = match verb {
            Verb::Get => Method::GET,
            Verb::Post => Method::POST,
            Verb::Put => Method::PUT,
            Verb::Patch => Method::PATCH,
            Verb::Delete => Method::DELETE,
        };
        let mut headers = vec![("accept", "application/json".to_owned())];
        headers.extend(body.map(|_| ("content-type", "application/json".to_owned())));
        headers.extend(request_id.map(|id| ("request-id", id.to_owned())));
        let request = Request { method, url: url.to_owned(), headers, body, answer_bytes_max: RESPONSE_BYTES_MAX };
        let (_, reply) = self.attempt(&request);
        reply.map(|reply| Managed { status: reply.status, body: reply.body }).map_err(Unanswered::from)
    }
}
