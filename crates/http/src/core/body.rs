//! Reads request bodies within size, time and memory limits.

use crate::core::bounded::{BodyError, Bounded, Pace};
use crate::core::options::HttpOptions;
use crate::core::tasks::spawn_blocking;
use crate::error::{Code, Error};
use crate::names;
use axum::body::Body;
use axum::http::header;
use bytes::Bytes;
use highwater_base::Digest;
use highwater_node::Handle;
use highwater_node::read_budget::{ClientId, Reservation};
use hyper::body::Body as _;
use std::time::Duration;

/// The step by which a body's memory reservation grows as bytes arrive. The declared length reserves nothing, because a
/// few idle requests could otherwise use the whole budget.
const STEP_BYTES: u64 = 256 << 10;

/// Larger bodies are hashed on a blocking thread. BLAKE3 takes about 0.1 ms for 256 KiB, which other requests can
/// tolerate.
const HASH_INLINE_BYTES_MAX: usize = 256 << 10;

/// The time before a body's minimum transfer rate applies.
const GRACE_S: u64 = 30;

/// `REQUEST_TOO_LARGE`, naming the limit.
pub(crate) fn too_large(options: &HttpOptions) -> Error {
    BodyError::TooLarge(options.request_bytes_max).into()
}

impl From<BodyError> for Error {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::TooLarge(limit) => {
                Self::new(Code::RequestTooLarge, format!("the request body exceeds the limit of {limit} bytes"))
                    .with(names::URSULA_MAX_REQUEST_BYTES, limit)
            }
            BodyError::Timeout => {
                Self::new(Code::BodyTooSlow, "timed out reading the request body; nothing was stored")
                    .with(header::CONNECTION, "close")
            }
            BodyError::Incomplete => Self::new(Code::BodyUnreadable, "the request body is incomplete; send it again"),
        }
    }
}

/// Rejects a body whose declared length is too large. This is the first check of every request.
pub(crate) fn check_length(body: &Body, options: &HttpOptions) -> Result<(), Error> {
    // The lower bound is the declared length, and zero where there is none.
    if body.size_hint().lower() > options.request_bytes_max { Err(too_large(options)) } else { Ok(()) }
}

/// A complete body with its memory reservations.
pub(crate) struct CompleteBody<A> {
    /// Its bytes.
    pub bytes: Bytes,
    /// The first reservation, which is passed to the node with the body.
    pub admission: A,
    /// Further reservations of a large body, held until the response.
    pub _more: Vec<A>,
    /// Its turn among the large bodies, held as long.
    pub _turn: Option<Reservation>,
}

/// Reads a whole request body. `admit` reserves bytes of the memory budget as they arrive. With a `node`, a large
/// body waits for its turn while memory is short.
///
/// # Errors
/// Those of `admit`; `REQUEST_TOO_LARGE`; `BODY_TOO_SLOW`; `BODY_UNREADABLE` if the body breaks off.
pub(crate) async fn read<A>(
    body: Body,
    admit: impl Fn(u64) -> Result<A, Error>,
    node: Option<&Handle>,
    options: &HttpOptions,
) -> Result<CompleteBody<A>, Error> {
    let declared = body.size_hint().exact();
    let mut admitted = declared.unwrap_or(STEP_BYTES).min(STEP_BYTES);
    let admission = admit(admitted)?;
    let mut more = Vec::new();
    let pace = Pace {
        idle: Duration::from_millis(options.body_idle_ms_max),
        grace: Duration::from_secs(GRACE_S),
        bytes_per_second_min: options.body_bytes_per_second_min,
        total: Duration::MAX,
    };
    let reservations = &mut more;
    let body = Bounded::new(body, options.request_bytes_max, pace)?;
    let reserve = move |held| -> Result<(), Error> {
        if let Some(reservation) = reserve_more(&admit, held, &mut admitted)? {
            reservations.push(reservation);
        }
        Ok(())
    };
    let (bytes, turn) = match node.zip(declared).filter(|(_, declared)| *declared > STEP_BYTES) {
        Some((node, declared)) => Box::pin(read_in_turn(body, declared, node, reserve)).await?,
        None => (body.read(reserve).await?, None),
    };
    Ok(CompleteBody { bytes, admission, _more: more, _turn: turn })
}

async fn read_in_turn(
    mut body: Bounded,
    declared: u64,
    node: &Handle,
    mut reserve: impl FnMut(u64) -> Result<(), Error>,
) -> Result<(Bytes, Option<Reservation>), Error> {
    let mut bytes = Vec::with_capacity(declared as usize);
    let (mut turn, mut has_waited) = (None, false);
    while let Some(data) = body.chunk().await? {
        let held = (bytes.len() + data.len()) as u64;
        if let Some(turns) = node.upload_turns().filter(|_| held > STEP_BYTES && !has_waited) {
            // After a timeout it goes on without a turn, so that stalled uploads cannot block the others.
            let remaining = declared - bytes.len() as u64;
            turn = turns.wait(remaining, ClientId::UNMETERED).await;
            if turn.is_none() {
                node.check_upload_without_turn(remaining)?;
            }
            has_waited = true;
        }
        reserve(held)?;
        bytes.extend_from_slice(&data);
    }
    Ok((bytes.into(), turn))
}

/// Reserves whole steps until `held` bytes are covered.
fn reserve_more<A>(admit: impl Fn(u64) -> Result<A, Error>, held: u64, admitted: &mut u64) -> Result<Option<A>, Error> {
    let lacking = held.saturating_sub(*admitted).div_ceil(STEP_BYTES) * STEP_BYTES;
    if lacking == 0 {
        return Ok(None);
    }
    let reservation = admit(lacking)?;
    *admitted += lacking;
    Ok(Some(reservation))
}

/// Whether a body matches its producer digest, or has none.
pub(crate) async fn digest_matches(body: &Bytes, digest: Option<Digest>) -> bool {
    let Some(stated) = digest else { return true };
    if body.len() <= HASH_INLINE_BYTES_MAX {
        return Digest::of(body) == stated;
    }
    let body = body.clone();
    // If the thread panicked, treat the digest as wrong.
    spawn_blocking(move || Digest::of(&body) == stated).await.unwrap_or(false)
}
