//! The peer messages with which a node forwards a request to the PDS leader (`docs/formats/peer.md`).
//!
//! A request that takes several calls is a *transfer*, and the `u64` in a message is its ID. Changing these types needs
//! a new peer protocol version.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use highwater_base::wire;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Data(#[serde(with = "wire::bytes")] pub Bytes);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Headers(Vec<(String, Data)>);

impl Headers {
    pub fn new(headers: &HeaderMap) -> Self {
        Self(
            headers
                .iter()
                .map(|(name, value)| (name.to_string(), Data(Bytes::copy_from_slice(value.as_bytes()))))
                .collect(),
        )
    }

    pub fn into_map(self) -> HeaderMap {
        let parse = |(name, Data(value)): (String, Data)| {
            Some((HeaderName::try_from(name).ok()?, HeaderValue::from_maybe_shared(value).ok()?))
        };
        self.0.into_iter().filter_map(parse).collect()
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Head {
    pub method: String,
    pub uri: String,
    pub headers: Headers,
    /// The client's address, so that rate limits stay in one place.
    pub client: String,
    /// The declared length of the body.
    pub length: Option<u64>,
}

/// A part of a body.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Part {
    pub data: Data,
    pub is_last: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Call {
    /// A request and the start of its body.
    Begin(Head, Part),
    /// More of a request's body.
    Send(u64, Part),
    /// More of a response's body, or of the firehose.
    Receive(u64),
    Subscribe {
        client: String,
        cursor: Option<u64>,
    },
    /// The client has gone.
    Close(u64),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    /// This node does not lead, and has done nothing.
    NotServing,
    /// The transfer is unknown or has failed.
    Failed,
    /// Send the rest of the body under this ID.
    Continue(u64),
    /// A response and the start of its body. `rest` is the transfer ID for the remainder, if there is more.
    Response {
        status: u16,
        headers: Headers,
        length: Option<u64>,
        start: Data,
        rest: Option<u64>,
    },
    Body(Part),
    Subscribed {
        id: u64,
        cursor: Option<u64>,
    },
    /// Firehose messages, and the cursor after them.
    Frames(Vec<Data>, Option<u64>),
    /// Close the socket without subscribing again, after sending this error frame if there is one.
    End(Option<Data>),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_and_replies_keep_their_bytes() {
        let part = Part { data: Data("x".into()), is_last: true };
        assert_eq!(wire::encode(&[], &Call::Send(7, part.clone())), b"\x01\x07\x01x\x01");
        assert_eq!(wire::encode(&[], &Call::Close(7)), b"\x04\x07");
        assert_eq!(wire::encode(&[], &Reply::Frames(vec![part.data], Some(9))), b"\x06\x01\x01x\x01\x09");
        assert_eq!(wire::encode(&[], &Reply::End(None)), b"\x07\x00");
    }
}
