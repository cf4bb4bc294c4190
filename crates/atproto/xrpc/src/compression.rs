//! Gzip for large JSON and CAR responses, and for request bodies.

use crate::error::{Error, Result};
use crate::quota::{Party, Pool, Reservation};
use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::{GzEncoder, MultiGzDecoder};
use hyper::body::Frame;
use std::io::Write as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// A smaller response fits in one packet anyway.
const BYTES_MIN: u64 = 1 << 10;
/// Input per step of decompression, which yields at most about 1 MiB.
const INFLATE_STEP_BYTES: usize = 1 << 10;

pub(crate) fn is_accepted(request: &HeaderMap) -> bool {
    let values = request.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|entry| {
        let (name, weight) = entry.split_once(';').unwrap_or((entry, "q=1"));
        name.trim().eq_ignore_ascii_case("gzip")
            && weight.trim().get(2..).and_then(|number| number.parse::<f32>().ok()) > Some(0.0)
    })
}

fn is_compressible(response: &Response) -> bool {
    let headers = response.headers();
    let media_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    // The size of a compressed secret could reveal it. A blob keeps its declared length.
    let is_exempt = headers.get(header::CACHE_CONTROL).is_some_and(|value| value == "no-store")
        || headers.contains_key(header::CONTENT_DISPOSITION)
        || headers.contains_key(header::CONTENT_ENCODING);
    response.status() == StatusCode::OK
        && matches!(media_type, Some("application/json" | "application/vnd.ipld.car"))
        && !is_exempt
        && response.body().size_hint().exact().is_none_or(|bytes| bytes >= BYTES_MIN)
}

/// Compresses a response if that is worthwhile, the client accepts it and one of the `encoders` is free.
pub(crate) fn compress(mut response: Response, is_accepted: bool, encoders: &Pool, client: Party) -> Response {
    if !is_compressible(&response) {
        return response;
    }
    response.headers_mut().append(header::VARY, HeaderValue::from_static("accept-encoding"));
    let Some(Ok(permit)) = is_accepted.then(|| encoders.take(client, 1)) else { return response };
    response.headers_mut().remove(header::CONTENT_LENGTH);
    response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    let encoder = Some(GzEncoder::new(Vec::new(), Compression::fast()));
    response.map(|plain| Body::new(Compressed { plain, encoder, _permit: permit }))
}

struct Compressed {
    plain: Body,
    /// `None` once the body has ended.
    encoder: Option<GzEncoder<Vec<u8>>>,
    _permit: Reservation,
}

impl HttpBody for Compressed {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<std::result::Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        while let Some(encoder) = &mut this.encoder {
            let frame = ready!(Pin::new(&mut this.plain).poll_frame(context)).transpose()?;
            let written = match &frame {
                Some(frame) => frame.data_ref().map_or(Ok(()), |data| encoder.write_all(data)),
                None => encoder.try_finish(),
            };
            written.map_err(axum::Error::new)?;
            let output = std::mem::take(encoder.get_mut());
            if frame.is_none() {
                this.encoder = None;
            }
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
        }
        Poll::Ready(None)
    }
}

/// Decompresses a request body in limited steps.
pub(crate) struct Inflater(MultiGzDecoder<Vec<u8>>);

fn invalid(error: std::io::Error) -> Error {
    Error::invalid(format!("the body is not valid gzip: {error}"))
}

impl Inflater {
    pub fn for_request(headers: &HeaderMap) -> Option<Self> {
        (headers.get(header::CONTENT_ENCODING)? == "gzip").then(|| Self(MultiGzDecoder::new(Vec::new())))
    }

    pub fn write(&mut self, input: &[u8], mut output: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        for step in input.chunks(INFLATE_STEP_BYTES) {
            self.0.write_all(step).and_then(|()| self.0.flush()).map_err(invalid)?;
            output(self.0.get_ref())?;
            self.0.get_mut().clear();
        }
        Ok(())
    }

    /// Verifies the checksum.
    pub fn finish(self) -> Result<()> {
        self.0.finish().map(drop).map_err(invalid)
    }
}
