//! The JSON bodies of the subscription API.

use super::health::Problem;
use super::signing;
use crate::auth::Authority;
use crate::auth::restricted::RESTRICTED;
use crate::core::date;
use crate::error::{Code, Error};
use crate::streams::{path, snapshot};
use highwater_api::subscriptions as api;
use highwater_base::Offset;
use highwater_stream::subscription::{Cursor, Pattern, Settings, Subscription, Target};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;

pub(super) const ROOT: &str = "/v1/stream/__ds/";

/// Streams that one request may name.
const STREAMS_MAX: usize = 1_000;
const TEXT_BYTES_MAX: usize = 2_048;

pub(super) fn invalid(message: impl Into<String>) -> Error {
    Error::new(Code::InvalidRequest, message.into())
}

pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(&highwater_base::text::without_bom(body.to_vec()))
        .map_err(|error| invalid(format!("invalid request body: {error}")))
}

pub(super) fn text(name: &str, text: String) -> Result<String, Error> {
    if text.len() > TEXT_BYTES_MAX {
        Err(invalid(format!("{name} must be at most {TEXT_BYTES_MAX} bytes")))
    } else {
        Ok(text)
    }
}

/// A path in a body: relative to the stream root, and not percent-encoded.
pub(super) fn stream_path(text: &str) -> Result<String, Error> {
    let relative = text.strip_prefix("/v1/stream/").unwrap_or(text.trim_start_matches('/'));
    match path::parse(&relative.replace('%', "%25"))? {
        path::Target::Stream(path) => Ok(path),
        path::Target::Part(..) => Err(invalid(format!("{text} ends in a reserved suffix"))),
    }
}

#[derive(Deserialize)]
pub(super) struct Streams {
    streams: Vec<String>,
}

impl Streams {
    pub fn paths(&self) -> Result<BTreeSet<String>, Error> {
        if self.streams.len() > STREAMS_MAX {
            return Err(invalid(format!("one request may name at most {STREAMS_MAX} streams")));
        }
        self.streams.iter().map(|path| stream_path(path)).collect()
    }
}

#[derive(Deserialize)]
pub(super) struct Put {
    r#type: String,
    pattern: Option<String>,
    streams: Option<Vec<String>>,
    webhook: Option<Webhook>,
    wake_stream: Option<String>,
    lease_ttl_ms: Option<u64>,
    description: Option<String>,
}

#[derive(Deserialize)]
struct Webhook {
    url: String,
}

impl Put {
    pub fn settings(self) -> Result<Settings, Error> {
        let target = match (self.r#type.as_str(), self.webhook, self.wake_stream) {
            // The protocol's example request has both fields. The one that the type does not use is ignored.
            ("webhook", Some(Webhook { url }), _) => Target::Webhook(text("webhook.url", url)?),
            ("pull-wake", _, Some(path)) => Target::WakeStream(stream_path(&path)?),
            _ => return Err(invalid("type must be webhook, with webhook.url, or pull-wake, with wake_stream")),
        };
        let pattern = self.pattern.as_deref().map(stream_path).transpose()?;
        if pattern
            .iter()
            .flat_map(|pattern| pattern.split('/'))
            .any(|segment| segment.contains('*') && !matches!(segment, "*" | "**"))
        {
            return Err(invalid("* and ** must each be a whole segment of the pattern"));
        }
        let streams = Streams { streams: self.streams.unwrap_or_default() }.paths()?;
        if pattern.is_none() && streams.is_empty() {
            return Err(invalid("a subscription needs a pattern or at least one stream"));
        }
        let lease_ms = self.lease_ttl_ms.unwrap_or(30_000);
        if !(1_000..=600_000).contains(&lease_ms) {
            return Err(invalid("lease_ttl_ms must be from 1000 to 600000"));
        }
        let description = self.description.map(|description| text("description", description)).transpose()?;
        Ok(Settings { target, pattern: pattern.map(Pattern), streams, lease_ms, description })
    }
}

#[derive(Deserialize)]
pub(super) struct Claim {
    pub worker: String,
}

#[derive(Deserialize)]
pub(super) struct Ack {
    pub wake_id: String,
    pub generation: u64,
    #[serde(default)]
    acks: Vec<AckedStream>,
    #[serde(default)]
    pub done: bool,
}

#[derive(Deserialize)]
struct AckedStream {
    #[serde(alias = "path")]
    stream: String,
    offset: String,
}

impl Ack {
    pub fn offsets(&self) -> Result<Vec<(String, Offset)>, Error> {
        let offset = |text| {
            snapshot::offset(text)
                .map_err(|error| error.with_message("an ack needs an offset that the server returned"))
        };
        self.acks.iter().map(|ack| Ok((stream_path(&ack.stream)?, offset(&ack.offset)?))).collect()
    }
}

pub(super) fn wake_id(wake: u64) -> String {
    format!("w_{wake:016x}")
}

pub(super) fn cursors(cursors: impl IntoIterator<Item = Cursor>) -> Vec<api::Link> {
    let render = |cursor: Cursor| api::Link {
        path: cursor.path,
        link_type: if cursor.explicit { "explicit" } else { "glob" }.to_owned(),
        acked_offset: cursor.acked.to_string(),
        tail_offset: cursor.tail.to_string(),
        has_pending: cursor.acked < cursor.tail,
    };
    cursors.into_iter().map(render).collect()
}

/// A subscription without its streams.
pub(super) fn summary(
    id: &str,
    subscription: &Subscription,
    problem: Option<Problem>,
    key_id: Option<&str>,
    server: &str,
    authority: &Authority,
) -> api::Subscription {
    let settings = &subscription.settings;
    let (kind, webhook, wake_stream) = match &settings.target {
        Target::Webhook(url) => {
            let signing = api::Signing {
                alg: "ed25519".to_owned(),
                kid: key_id.map(str::to_owned),
                jwks_url: format!("{server}{ROOT}jwks.json"),
            };
            ("webhook", Some(api::Webhook { url: url.clone(), signing }), None)
        }
        Target::WakeStream(path) => ("pull-wake", None, Some(authority.visible_path(path))),
    };
    // The reason may name the wake stream's account.
    let is_restricted = wake_stream == Some(RESTRICTED);
    let error = problem.map(|problem| if is_restricted { RESTRICTED.to_owned() } else { problem.reason });
    api::Subscription {
        id: id.to_owned(),
        subscription_id: id.to_owned(),
        r#type: kind.to_owned(),
        pattern: settings.pattern.as_ref().map(|pattern| pattern.0.clone()),
        webhook,
        wake_stream: wake_stream.map(str::to_owned),
        lease_ttl_ms: settings.lease_ms,
        description: settings.description.clone(),
        created_at: date::render(subscription.created),
        status: if error.is_some() { "failed" } else { "active" }.to_owned(),
        last_error: error,
        generation: subscription.generation,
        stream_count: subscription.cursors().len(),
        streams: None,
    }
}

/// Runs the parsers of this API on any input, for fuzzers.
pub(crate) fn parse_anything(body: &[u8]) {
    drop(parse(body).and_then(Put::settings));
    drop(parse(body).and_then(|ack: Ack| ack.offsets()));
    if let Some((pattern, path)) = String::from_utf8_lossy(body).split_once(' ') {
        std::hint::black_box((Pattern(pattern.to_owned()).matches(path), signing::verify(&[[0; 32]], pattern, path)));
    }
}
