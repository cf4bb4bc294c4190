//! Management routes that add an account which a takeover skipped.
//!
//! The account is hidden and has no credentials until the last step, and the steps can be repeated until then.

use super::{Failure, Operator, Outcome, blocking, json_response, read_up_to};
use crate::context::Context;
use crate::directory;
use crate::error::Error;
use crate::query::Query;
use crate::request::values::EMAIL;
use crate::takeover::transfer::Transfer;
use axum::body::Body;
use axum::extract::State;
use axum::http::Uri;
use bytes::Bytes;
use highwater_api::Code;
use highwater_host::takeover::Inherited;
use highwater_pds::credentials::Credentials;
use highwater_pds::identity::Update;
use highwater_pds::{Account, StatusFlags};
use highwater_repo::key::{Curve, SigningKey};
use http_body_util::BodyExt as _;
use serde_json::json;

/// The private value that is set from the first step to the last. No other account's data is ever replaced.
const UNFINISHED: &str = "takeover.unfinished";
/// Enough for an account's sessions, preferences and thousands of takedowns.
const TRANSFER_BYTES_MAX: usize = 4 << 20;
/// Bytes buffered before each write, which needs a blocking thread.
const CHUNK_BYTES: usize = 256 << 10;

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(Code::InvalidRequest, message)
}

async fn read_transfer(body: Body) -> Outcome<(Transfer, Account)> {
    let transfer: Transfer = read_up_to(body, TRANSFER_BYTES_MAX).await?;
    let row =
        transfer.row().ok_or_else(|| invalid("cannot read the account; use the server's version of highwater"))?;
    Ok((transfer, row))
}

fn check_email(context: &Context, transfer: &Transfer) -> Outcome<()> {
    let Some(other) = transfer.private_text(EMAIL).and_then(|email| context.find_account(email)) else { return Ok(()) };
    let message = format!("{} has the same email address; change that account's address first", other.did);
    Err(Failure::new(Code::AlreadyExists, message))
}

fn unfinished(context: &Context, did: &str) -> Outcome<Account> {
    let row = context.host.state(|state| state.by_did(did).cloned());
    let row = row.filter(|row| context.private_text(row.id, UNFINISHED).is_some());
    row.ok_or_else(|| Failure::new(Code::AccountState, format!("no takeover of {did} is in progress")))
}

/// The next part of a body, or `None` at its end.
async fn next_chunk(body: &mut Body) -> Outcome<Option<Vec<u8>>> {
    let mut chunk = Vec::new();
    while chunk.len() < CHUNK_BYTES
        && let Some(frame) = body.frame().await
    {
        let frame = frame.map_err(|error| invalid(format!("cannot read the request body: {error}")))?;
        chunk.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
    Ok(Some(chunk).filter(|chunk| !chunk.is_empty()))
}

/// `POST /v1/pds/takeover/begin`: creates the hidden account.
pub(super) async fn begin(State(Operator { context, .. }): State<Operator>, body: Body) -> Outcome {
    let (transfer, row) = read_transfer(body).await?;
    if !context.host.supports_v8() {
        return Err(invalid("a takeover needs peer protocol 8; upgrade every node"));
    }
    let exists = || Failure::new(Code::AlreadyExists, format!("{} already has an account on this server", row.did));
    if context.find_account(row.did.as_str()).is_some_and(|here| !here.standing.until_first_write) {
        return Err(exists());
    }
    check_email(&context, &transfer)?;
    let secret = <[u8; 32]>::try_from(&row.key.secret[..]).ok();
    let key = secret.and_then(|secret| SigningKey::from_secret(Curve::K256, &secret).ok());
    let account = Inherited {
        did: row.did.clone(),
        handle: row.handle.clone(),
        key: Some(key.ok_or_else(|| invalid("the signing key is invalid"))?),
        created: row.created,
        // Relays have heard nothing of it from this server.
        flags: StatusFlags { activated: true, until_first_write: true, ..StatusFlags::default() },
        credentials: Credentials::default(),
    };
    let host = context.host.clone();
    let here = context.account(blocking(move || host.inherit_account(account)).await??)?;
    if !here.standing.until_first_write || here.key.public != row.key.public {
        return Err(exists());
    }
    context.store_private(here.id.into(), vec![(UNFINISHED, "yes".to_owned())]).await?;
    Ok(json_response(&json!({})))
}

/// `POST /v1/pds/takeover/repository?did=`, with a CAR file.
pub(super) async fn repository(State(Operator { context, .. }): State<Operator>, uri: Uri, mut body: Body) -> Outcome {
    let id = unfinished(&context, Query::parse(uri.query())?.required("did")?)?.id;
    let host = context.host.clone();
    let mut import = blocking(move || host.inherit_repository(id)).await??;
    while let Some(chunk) = next_chunk(&mut body).await? {
        import = blocking(move || import.write(&chunk).map(|()| import)).await??;
    }
    blocking(move || import.finish()).await??;
    Ok(json_response(&json!({})))
}

/// `POST /v1/pds/takeover/blob?did=&type=&size=`, with its bytes.
pub(super) async fn blob(State(Operator { context, .. }): State<Operator>, uri: Uri, mut body: Body) -> Outcome {
    let query = Query::parse(uri.query())?;
    let id = unfinished(&context, query.required("did")?)?.id;
    let (media_type, size) = (query.required("type")?.to_owned(), query.integer("size", 0..=u64::MAX, 0)?);
    let host = context.host.clone();
    let mut upload = blocking(move || host.begin_blob(id, size)).await?.map_err(Error::from)?;
    while let Some(chunk) = next_chunk(&mut body).await? {
        upload = blocking(move || upload.write(&chunk).map(|()| upload)).await?.map_err(Error::from)?;
    }
    let host = context.host.clone();
    let kept = blocking(move || host.inherit_blob(upload, &media_type)).await?.map_err(Error::from)?;
    Ok(json_response(&json!({ "cid": kept.cid.to_string() })))
}

/// `POST /v1/pds/takeover/finish`: reveals the account and announces it.
pub(super) async fn finish(State(Operator { context, .. }): State<Operator>, body: Body) -> Outcome {
    let (transfer, row) = read_transfer(body).await?;
    let here = unfinished(&context, row.did.as_str())?;
    if here.head.map(|head| head.data) != row.head.map(|head| head.data) {
        return Err(Failure::new(Code::AccountState, format!("the repository of {} has not arrived", row.did)));
    }
    // Its owner may have moved it elsewhere since it was skipped.
    let deactivated = row.standing.deactivated || here.is_plc() && directory::has_left(&context, &here).await?;
    let flags = StatusFlags { deactivated, ..row.standing };
    let revealing = context.exclusively(move |context| {
        if let Err(taken) = check_email(context, &transfer) {
            return Ok(Err(taken));
        }
        let mut private = transfer.into_private();
        private.push((UNFINISHED.to_owned(), Bytes::new()));
        context.host.reveal_with_credentials(here.id, flags, private, row.credentials)?;
        // Announced on this thread, which a client that disconnects does not stop.
        context.host.update_identity(here.id, Update { handle: Some(here.handle), ..Update::default() })?;
        if context.account(here.id)?.standing.may_write() {
            context.host.resync(here.id).wait()?;
        }
        Ok(Ok(()))
    });
    revealing.await??;
    Ok(json_response(&json!({})))
}
