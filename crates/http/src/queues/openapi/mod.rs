//! Serves `/openapi.json`.
//!
//! The document is a file that a test generates and checks, so that only the tests compile `utoipa` and the schemas.

#[cfg(test)]
mod generate;

use super::problem::Problem;
use super::reply::response;
use crate::error::Error;
use axum::http::Method;
use axum::response::Response;
use bytes::Bytes;

const DOCUMENT: &str = include_str!("openapi.json");

pub(super) fn serve(method: &Method) -> Result<Response, Problem> {
    match *method {
        Method::GET | Method::HEAD => Ok(response(200, Bytes::from_static(DOCUMENT.as_bytes()))),
        _ => Err(Error::method_not_allowed("GET, HEAD").into()),
    }
}
