//! The firehose WebSocket, `com.atproto.sync.subscribeRepos`.
//!
//! tungstenite parses what clients send. Sending bypasses its write buffer, which would copy each message for each subscriber.

pub(crate) mod handshake;
pub(crate) mod holds;
mod message;
mod outgoing;
pub(crate) mod socket;
mod subscribers;
#[cfg(test)]
mod tests;

pub use highwater_http::permits::Permits;
pub use message::Incoming;
pub use subscribers::SubscriberAddresses;

use crate::call::Call;
use crate::context::Context;
use crate::error::{Error, Name, Result};
use axum::http::{HeaderValue, header};
use axum::response::IntoResponse;
use bytes::Bytes;
use highwater_host::CursorRefused;
use highwater_host::subscription::{Delivery, Subscription};
use highwater_http::permits::{Full, Permit};
use highwater_pds::{cursor, frame};
use holds::Release;
use hyper_util::rt::TokioIo;
use socket::{Ended, Frames, Next, POLICY};
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use subscribers::AddressGuard;
use tokio::task::JoinHandle;

/// `Retry-After` when the subscriber limit is reached, in seconds.
const RETRY_S: u64 = 30;

/// `com.atproto.sync.subscribeRepos`
pub async fn subscribe_repos(mut call: Call) -> Result {
    let cursor = call.query.optional("cursor")?.map(cursor::parse).transpose();
    let cursor = cursor.map_err(|error| Error::invalid(error.to_string()))?;
    let (upgrade, switching_protocols) = handshake::accept(&mut call.head)?;
    let (context, peer) = (call.context, call.peer);
    let Subscriber { frames, permit, follower } = Subscriber::begin(&context, peer, cursor)?;
    tokio::spawn(async move {
        let Ok(io) = upgrade.await else { return };
        tracing::info!(event = "subscriber_joined", %peer, ?cursor, "firehose subscriber connected");
        let stop = async {
            tokio::select! {
                () = context.closing() => "the server is shutting down",
                () = permit.lost() => "evicted to admit another subscriber",
            }
        };
        let ended = socket::serve(TokioIo::new(io), frames, &context.options.stream, stop).await;
        match ended {
            Ended::Gone => tracing::info!(event = "subscriber_left", %peer, "firehose subscriber disconnected"),
            Ended::Stalled => {
                tracing::warn!(event = "subscriber_cut", %peer, reason = "the client stopped reading", "firehose subscriber dropped");
            }
            Ended::Violation(reason) | Ended::Closed(reason) => {
                tracing::warn!(event = "subscriber_closed", %peer, reason, "firehose connection closed");
            }
        }
        drop((permit, follower));
    });
    Ok(switching_protocols.into_response())
}

/// A firehose subscription, with its connection permit and its entry in the list of subscriber addresses.
pub(crate) struct Subscriber {
    frames: SubscriptionFrames,
    permit: Permit,
    follower: Option<AddressGuard>,
}

impl Subscriber {
    pub fn begin(context: &Context, peer: IpAddr, cursor: Option<u64>) -> Result<Self> {
        let permit = context.permits.take(peer).map_err(|full| {
            let error = match full {
                Full::Address => Error::new(Name::RateLimitExceeded, "too many firehose connections from this address"),
                Full::All => Error::new(Name::NotEnoughResources, "the firehose has reached its subscriber limit"),
            };
            error.with(header::RETRY_AFTER, HeaderValue::from(RETRY_S))
        })?;
        let frames = SubscriptionFrames::begin(context, cursor)?;
        if cursor.is_none() {
            context.joins_without_cursor.fetch_add(1, Ordering::Release);
        }
        if matches!(frames, SubscriptionFrames::Finished(..)) {
            context.future_cursor.store(cursor.unwrap_or(0), Ordering::Release);
        } else if let Some(cursor) = cursor {
            context.replayed_after.fetch_min(cursor, Ordering::Release);
        }
        let follower = frames.id().map(|id| context.subscriber_addresses.add(id, peer));
        Ok(Self { frames, permit, follower })
    }

    /// The cursor that continues after what [`Self::next`] has returned. `None` during a read and after the end.
    pub fn cursor(&self) -> Option<u64> {
        if let SubscriptionFrames::Idle(subscription, _) = &self.frames { Some(subscription.cursor()) } else { None }
    }

    /// What to send next. Cancelling it loses nothing.
    pub async fn next(&mut self) -> Next {
        tokio::select! {
            next = self.frames.next() => next,
            () = self.permit.lost() => Next::End(None, POLICY, "evicted to admit another subscriber"),
        }
    }
}

/// Adapts a subscription to a socket, moving disk reads to a blocking thread.
enum SubscriptionFrames {
    /// Idle, and possibly held before its first event.
    Idle(Box<Subscription>, Option<Release>),
    /// A disk read is running.
    Reading(JoinHandle<(Box<Subscription>, Option<Delivery>)>),
    /// The subscription has ended, with a reason and an optional error frame.
    Finished(&'static str, Option<Bytes>),
}

impl SubscriptionFrames {
    fn begin(context: &Context, cursor: Option<u64>) -> Result<Self> {
        match context.host.subscribe(cursor) {
            Ok(subscription) => {
                Ok(Self::Idle(Box::new(subscription), cursor.and_then(|cursor| context.holds.begin(cursor))))
            }
            Err(refused @ CursorRefused::Future { .. }) => {
                Ok(Self::Finished("FutureCursor", Some(frame::error("FutureCursor", &refused.to_string()))))
            }
            Err(CursorRefused::Stopped(_)) => Err(Error::new(Name::NotEnoughResources, "the server is shutting down")),
        }
    }

    /// The subscription's ID, while it is idle.
    fn id(&self) -> Option<u64> {
        match self {
            Self::Idle(subscription, _) => Some(subscription.id()),
            Self::Reading(_) | Self::Finished(..) => None,
        }
    }

    /// Takes the available frames, reading from disk if necessary.
    async fn next_delivery(&mut self) -> Option<Delivery> {
        loop {
            match self {
                Self::Finished(..) => return None,
                Self::Reading(reading) => match reading.await {
                    Ok((subscription, delivery)) => {
                        *self = Self::Idle(subscription, None);
                        if delivery.is_some() {
                            return delivery;
                        }
                    }
                    Err(_) => {
                        *self = Self::Finished("internal error", None);
                        return None;
                    }
                },
                Self::Idle(subscription, held) => {
                    if let Some(release) = held {
                        release.wait().await;
                        *held = None;
                    }
                    subscription.ready().await;
                    if !subscription.reads_disk() {
                        if let Some(delivery) = subscription.take() {
                            return Some(delivery);
                        }
                        continue;
                    }
                    let Self::Idle(mut subscription, _) =
                        std::mem::replace(self, Self::Finished("internal error", None))
                    else {
                        return None;
                    };
                    *self = Self::Reading(tokio::task::spawn_blocking(move || {
                        let delivery = subscription.take();
                        (subscription, delivery)
                    }));
                }
            }
        }
    }
}

impl Frames for SubscriptionFrames {
    async fn next(&mut self) -> Next {
        match self.next_delivery().await {
            Some(Delivery::Frames(frames)) => Next::Frames(frames),
            Some(Delivery::TooSlow) => {
                let message = "you are too far behind the firehose; reconnect with your cursor";
                Next::End(Some(frame::error("ConsumerTooSlow", message)), POLICY, "ConsumerTooSlow")
            }
            Some(Delivery::Ended(why)) => {
                tracing::warn!(event = "stream_ended", why, "firehose subscription ended");
                Next::Break("the firehose ended")
            }
            None => match self {
                Self::Finished(reason, Some(frame)) => Next::End(Some(frame.clone()), POLICY, reason),
                Self::Finished(reason, None) => Next::Break(reason),
                _ => Next::Break("the firehose ended"),
            },
        }
    }
}
