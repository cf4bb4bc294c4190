//! Blob upload, download and listing. A blob is public once a record refers to it.

use crate::call::{self, Call};
use crate::compression::Inflater;
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::quota::Party;
use crate::response;
use crate::scope::RequiredScope;
use crate::streaming::{self, Source};
use crate::takedown;
use axum::body::HttpBody as _;
use axum::http::{HeaderName, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use highwater_host::blobs::{BlobError, BlobReader, KeepError, Upload};
use highwater_http::bounded::Bounded;
use highwater_pds::blob::empty_cid;
use highwater_pds::{Account, AccountId};
use highwater_repo::{Cid, Tid};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// The method that a service token for uploads must name.
const UPLOAD: &str = "com.atproto.repo.uploadBlob";
/// App passwords leave the last of an account's unreferenced uploads to its owner.
const BOT_TEMPORARY_MAX: u64 = highwater_pds::blob::TEMPORARY_MAX as u64 - 100;
/// The size limit of a blob that an imported record refers to. The old server has already accepted it.
const IMPORTED_BYTES_MAX: u64 = 1 << 30;

/// The size limit of an upload of unknown length, if the disk has no space for one of the largest size.
const LOW_DISK_BYTES_MAX: u64 = 50 << 20;

/// Bytes buffered before each disk write, which needs a blocking thread.
const CHUNK_BYTES: usize = 256 << 10;

/// Headers that stop a browser from running a blob as a page of this origin.
const SECURITY_HEADERS: [(HeaderName, HeaderValue); 3] = [
    (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'; sandbox")),
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (header::CONTENT_DISPOSITION, HeaderValue::from_static("attachment")),
];

impl From<BlobError> for Error {
    fn from(error: BlobError) -> Self {
        match error {
            BlobError::TooLarge(_) => Self::new(Name::BlobTooLarge, error.to_string()),
            BlobError::Empty => Self::invalid(error.to_string()),
            BlobError::Full | BlobError::Unavailable(_) => response::busy(error.to_string()),
            BlobError::Missing => Self::new(Name::BlobNotFound, error.to_string()),
            BlobError::Damaged(_) | BlobError::Lost(_) => response::corrupt(&error),
            BlobError::Io(_) => response::internal(&error),
        }
    }
}

impl From<KeepError> for Error {
    fn from(error: KeepError) -> Self {
        match error {
            KeepError::File(error) => error.into(),
            KeepError::Row(refused) => refused.into(),
            KeepError::Quota(_) => Self::new(Name::BlobQuotaExceeded, error.to_string()),
            KeepError::Temporary | KeepError::ListFull => Self::invalid(error.to_string()),
        }
    }
}

/// An upload, and the decoder of its body if that is compressed.
struct Receiver {
    upload: Upload,
    inflater: Option<Inflater>,
}

impl Receiver {
    async fn write(mut self, chunk: Bytes) -> Result<Self> {
        let writing = call::blocking(move || {
            match &mut self.inflater {
                Some(inflater) => inflater.write(&chunk, |plain| Ok(self.upload.write(plain)?))?,
                None => self.upload.write(&chunk)?,
            }
            Ok(self)
        });
        writing.await?
    }
}

/// `com.atproto.repo.uploadBlob`
pub async fn upload_blob(mut call: Call) -> Result {
    let access = call.access_or_service(
        UPLOAD,
        RequiredScope::Blob(call.media_type().as_deref().unwrap_or("application/octet-stream")),
    )?;
    let context = Arc::clone(&call.context);
    let ordinary_max = context.options.blob_bytes_max;
    let inflater = Inflater::for_request(&call.head.headers);
    if inflater.is_none() {
        call.check_uncompressed()?;
    }
    let declared = call.body.size_hint().exact().filter(|_| inflater.is_none());
    let may_be_imported = declared.is_none_or(|declared| declared > ordinary_max)
        && context.host.state(|state| {
            state.blobs.get(&access.account).is_some_and(|blobs| blobs.0.values().any(|blob| !blob.is_uploaded()))
        });
    let bytes_max = if may_be_imported { IMPORTED_BYTES_MAX.max(ordinary_max) } else { ordinary_max };
    if declared.is_some_and(|declared| declared > bytes_max) {
        return Err(BlobError::TooLarge(bytes_max).into());
    }
    // Anything smaller may be a blob that the account already has, which only its hash can tell.
    let usage = context.host.state(|state| state.blob_usage(access.account));
    let (quota, used) = (context.services.blob_quota_bytes, usage.stored_bytes);
    if declared.is_some_and(|declared| declared > quota.max(used)) {
        return Err(KeepError::Quota(quota).into());
    }
    let is_bot = matches!(call.party(), Party::AppPasswords(_));
    if is_bot && usage.temporary >= BOT_TEMPORARY_MAX {
        return Err(Error::invalid(format!(
            "the account has {BOT_TEMPORARY_MAX} uploads that no record refers to; use them, or wait until they expire"
        )));
    }
    let _permit = context.uploads.take(if is_bot { call.party() } else { Party::Account(access.account) }, 1)?;
    let (host, account) = (context.host.clone(), access.account);
    let begin = move || match host.begin_blob(access.caller(), declared.unwrap_or(ordinary_max).max(1)) {
        Err(KeepError::File(BlobError::Full)) if declared.is_none() => {
            host.begin_blob(access.caller(), ordinary_max.min(LOW_DISK_BYTES_MAX))
        }
        begun => begun,
    };
    let mut upload = call::blocking(begin).await??;
    if may_be_imported {
        upload.allow(bytes_max);
    }
    // The upload enforces the size limit itself, but compressed input could go on without any output.
    let body =
        call.take_body(if inflater.is_some() { bytes_max.saturating_mul(2) } else { u64::MAX }, Duration::MAX)?;
    let upload = receive(body, Receiver { upload, inflater }).await?;
    if upload.bytes() > ordinary_max && !is_referenced(&context, account, &upload.cid()?) {
        return Err(BlobError::TooLarge(ordinary_max).into());
    }
    if takedown::hides_blob(&context, account, &upload.cid().unwrap_or_else(|_| empty_cid())) {
        return Err(Error::invalid("Blob has been takendown, cannot re-upload"));
    }
    let declared_type = call.media_type();
    let host = context.host.clone();
    let kept = call::blocking(move || host.keep_blob_within(upload, declared_type.as_deref(), quota)).await??;
    let reference = json!({ "$type": "blob", "ref": { "$link": kept.cid.to_string() }, "mimeType": kept.media_type, "size": kept.bytes });
    response::json(&json!({ "blob": reference }))
}

/// Streams a request body into an upload.
async fn receive(mut body: Bounded, mut receiver: Receiver) -> Result<Upload> {
    let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
    while let Some(data) = body.chunk().await? {
        chunk.extend_from_slice(&data);
        if chunk.len() >= CHUNK_BYTES {
            receiver = receiver.write(chunk.split().freeze()).await?;
        }
    }
    let Receiver { upload, inflater } = receiver.write(chunk.freeze()).await?;
    inflater.map(Inflater::finish).transpose()?;
    Ok(upload)
}

fn is_referenced(context: &Context, account: AccountId, cid: &Cid) -> bool {
    context.host.state(|state| state.blobs.get(&account).is_some_and(|blobs| blobs.public(cid).is_some()))
}

/// The account named by the `did` parameter, if the caller may read its repository.
fn readable_account(call: &Call) -> Result<Account> {
    let did = call.query.required("did")?;
    let row = call.context.host.state(|state| state.by_did(did).cloned());
    let row = row.ok_or_else(|| Error::new(Name::RepoNotFound, "repository not found"))?;
    call.reads(&row)?;
    Ok(row)
}

/// `com.atproto.sync.getBlob`
pub async fn get_blob(call: Call) -> Result {
    let row = readable_account(&call)?;
    let cid: Cid = call.query.parsed("cid")?;
    let (host, id) = (call.context.host.clone(), row.id);
    let not_found = || Error::new(Name::BlobNotFound, "blob not found, or no record refers to it");
    if takedown::hides_blob(&call.context, id, &cid) && !call.is_admin() {
        return Err(not_found());
    }
    let (mut response, bytes, media_type): (Response, _, _) = if cid == empty_cid() {
        let media_type = host.state(|state| Some(state.blobs.get(&id)?.public(&cid)?.media_type.clone()));
        (Bytes::new().into_response(), 0, media_type.ok_or_else(not_found)?)
    } else {
        let found = call::blocking(move || host.open_blob(id, &cid)).await??;
        let (reader, bytes, media_type) = found.ok_or_else(not_found)?;
        (streaming::body(reader, "a blob").into_response(), bytes, media_type)
    };
    let media_type = HeaderValue::try_from(media_type).ok().filter(|value| !value.is_empty());
    let media_type = media_type.unwrap_or(HeaderValue::from_static("application/octet-stream"));
    let length = HeaderValue::from(bytes);
    response.headers_mut().extend(SECURITY_HEADERS);
    response.headers_mut().insert(header::CONTENT_TYPE, media_type);
    response.headers_mut().insert(header::CONTENT_LENGTH, length);
    Ok(response)
}

impl Source for BlobReader {
    type Error = BlobError;

    fn chunk(&mut self) -> std::result::Result<Option<Bytes>, BlobError> {
        self.read()
    }
}

/// `com.atproto.sync.listBlobs`
pub async fn list_blobs(call: Call) -> Result {
    let row = readable_account(&call)?;
    let limit = call.query.integer("limit", 1..=1_000, 500)? as usize;
    let after: Option<Cid> = call.query.parsed_optional("cursor")?;
    let since: Option<Tid> = call.query.parsed_optional("since")?;
    let cids: Vec<String> = call.context.host.state(|state| {
        let blobs = state.blobs.get(&row.id);
        blobs.map_or_else(Vec::new, |blobs| blobs.list(after, since).take(limit).map(Cid::to_string).collect())
    });
    let mut body = json!({ "cids": cids });
    if let Some(last) = cids.last().filter(|_| cids.len() == limit) {
        body["cursor"] = last.as_str().into();
    }
    response::json(&body)
}

/// `com.atproto.repo.listMissingBlobs`. Lists referenced blobs whose files are missing.
pub async fn list_missing_blobs(call: Call) -> Result {
    let row = call.row(&call.access_for(RequiredScope::Session)?)?;
    let limit = call.query.integer("limit", 1..=1_000, 500)? as usize;
    let after: Option<Cid> = call.query.parsed_optional("cursor")?;
    let (host, id) = (call.context.host.clone(), row.id);
    let missing = call::blocking(move || host.missing_blobs(id, after, limit)).await??;
    let blobs = missing
        .iter()
        .map(|(cid, record)| json!({ "cid": cid.to_string(), "recordUri": format!("at://{}/{record}", row.did) }));
    let mut body = json!({ "blobs": blobs.collect::<Vec<_>>() });
    if let Some((last, _)) = missing.last().filter(|_| missing.len() == limit) {
        body["cursor"] = last.to_string().into();
    }
    response::json(&body)
}

/// Periodically deletes expired temporary blobs until the server stops.
pub async fn upkeep(context: Arc<Context>) {
    let pause = Duration::from_secs(context.options.blob_temporary_seconds / 8).max(Duration::from_secs(1));
    loop {
        tokio::select! {
            () = context.closing() => return,
            () = tokio::time::sleep(pause) => {}
        }
        let (host, seconds) = (context.host.clone(), context.options.blob_temporary_seconds);
        match call::blocking(move || host.expire_blobs(host.now(), seconds)).await {
            Ok(Ok(0)) => {}
            Ok(Ok(blobs)) => {
                tracing::info!(event = "blobs_expired", blobs, "removed expired unreferenced uploads")
            }
            Ok(Err(error)) => {
                tracing::warn!(event = "blobs_not_expired", %error, "cannot remove expired uploads; will retry")
            }
            Err(error) => tracing::warn!(
                event = "blobs_not_expired",
                error = error.message(),
                "cannot remove expired uploads; will retry"
            ),
        }
    }
}
