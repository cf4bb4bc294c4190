//! Parses the headers that make a PUT create a fork: a stream that shares a source stream's bytes up to an offset.

use crate::core::headers::single;
use crate::core::paths::below_streams;
use crate::error::{Code, Error};
use crate::names;
use crate::streams::path::{self, Target};
use crate::streams::snapshot;
use axum::http::HeaderMap;
use highwater_base::Offset;
use highwater_stream::fork::Request;

/// The first offset of a stream in the protocol's reference server. Clients hard-code it.
const REFERENCE_START: &str = "0000000000000000_0000000000000000";

/// Parses a fork's source and its fork point (`anchor`); `None` for an ordinary stream.
pub(crate) fn parse(headers: &HeaderMap) -> Result<Option<Request>, Error> {
    let invalid = |message: &'static str| Error::new(Code::InvalidHeader, message);
    let field = |name| single(headers, &name, Code::InvalidHeader);
    let (offset, count) = (field(names::STREAM_FORK_OFFSET)?, field(names::STREAM_FORK_SUB_OFFSET)?);
    let Some(source) = field(names::STREAM_FORKED_FROM)? else {
        return offset.or(count).map_or(Ok(None), |_| Err(invalid("fork offsets require stream-forked-from")));
    };
    let Some(Target::Stream(source)) = below_streams(source).map(path::parse).transpose()? else {
        return Err(invalid("stream-forked-from must be the URL path of a stream, such as /v1/stream/app/events"));
    };
    let count = count.map_or(Some(0), |text| text.parse::<u64>().ok().filter(|count| count.to_string() == text));
    let count =
        count.ok_or_else(|| invalid("stream-fork-sub-offset must be a number without a sign or leading zeros"))?;
    let offset = match offset {
        None if count > 0 => return Err(invalid("stream-fork-sub-offset requires stream-fork-offset")),
        None => None,
        Some(REFERENCE_START | "-1") => Some(Offset(0)),
        Some(text) => Some(
            snapshot::offset(text)
                .map_err(|error| error.with_message("stream-fork-offset must be an offset of the source"))?,
        ),
    };
    Ok(Some(Request { source, anchor: offset.map(|offset| (offset, count)), ..Request::default() }))
}
