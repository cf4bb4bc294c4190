//! Encodes the successful responses of the queue API.

use super::input::Empty;
use super::problem::Problem;
use crate::core::headers;
use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use std::io;
use std::marker::PhantomData;

/// Room for the response to a send.
const BYTES_USUAL: usize = 128;

/// A status and an encoded `T`. The type keeps handlers and the OpenAPI document in step.
pub(crate) struct Json<T> {
    status: u16,
    pub(super) bytes: Bytes,
    value: PhantomData<T>,
}

pub(crate) type Reply<T> = Result<Json<T>, Problem>;

pub(super) fn reply<T: Serialize>(status: u16, value: T) -> Reply<T> {
    let mut text = Text(Vec::with_capacity(BYTES_USUAL));
    serde_json::to_writer(&mut text, &value).map_err(|_| Problem::unexpected())?;
    text.0.push(b'\n');
    Ok(Json { status, bytes: text.0.into(), value: PhantomData })
}

pub(super) fn no_content() -> Reply<Empty> {
    Ok(Json { status: 204, bytes: Bytes::new(), value: PhantomData })
}

impl<T> Json<T> {
    pub fn into_response(self) -> Response {
        response(self.status, self.bytes)
    }
}

pub(super) fn response(status: u16, bytes: Bytes) -> Response {
    let mut response = Response::new(Body::from(bytes));
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or_default();
    *response.headers_mut() = headers::for_response();
    if status != 204 {
        response.headers_mut().insert(header::CONTENT_TYPE, const { HeaderValue::from_static("application/json") });
    }
    response
}

/// Most writes of a JSON encoder are one byte of punctuation, for which a `Vec` would call `memcpy`.
struct Text(Vec<u8>);

impl io::Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match bytes {
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
