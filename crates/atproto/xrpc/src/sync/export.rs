//! CAR responses: whole repositories, record proofs and individual blocks.

use super::status::account;
use crate::call::{self, Call, Received};
use crate::error::{Error, Name, Result};
use crate::limits::network;
use crate::quota::Party;
use crate::response;
use crate::response_budget;
use crate::streaming::{self, Source};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::IntoResponse;
use bytes::Bytes;
use highwater_host::export::ExportRequest;
use highwater_host::{Export, Host, ReadError};
use highwater_pds::AccountId;
use highwater_repo::syntax::{is_nsid, is_record_key};
use highwater_repo::{Cid, Tid, car};
use std::collections::BTreeSet;

/// The limit on blocks per request, about as many as fit in a typical URL.
const BLOCKS_MAX: usize = 1_000;

/// The size limit of a `getBlocks` response, which is held in memory. It fits two commits. Larger reads should use an
/// export.
const BLOCKS_BYTES_MAX: u64 = 4 << 20;

/// `com.atproto.sync.getRepo`
pub async fn get_repo(call: Call) -> Result {
    let since = call.query.parsed_optional("since")?;
    export(call, since).await
}

/// `com.atproto.sync.getCheckout`, deprecated.
pub async fn get_checkout(call: Call) -> Result {
    export(call, None).await
}

async fn export(call: Call, since: Option<Tid>) -> Result {
    let account = account(&call)?;
    let host = call.reads(&account)?;
    let call = call.received();
    export_repository(&call, host, account.id, since).await
}

/// Streams a repository that the caller may read through `host`.
pub(crate) async fn export_repository(call: &Received, host: Host, id: AccountId, since: Option<Tid>) -> Result {
    let begun = call.context.exports.take(Party::Address(network(call.peer)), 1)?;
    let request = ExportRequest { since, whose: network(call.peer) };
    let export = call::blocking(move || {
        // The thread holds the permit, so a client that disconnects does not release it early.
        let _begun = begun;
        host.export_with(id, request)
    });
    let export = export.await??;
    let tag = format!("\"{}\"", export.head().commit);
    let tag = HeaderValue::try_from(tag).map_err(|error| response::internal(&error))?;
    let known = call.head.headers.get(header::IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
    if known.is_some_and(|tags| {
        tags.split(',').any(|known| known.trim().trim_start_matches("W/").as_bytes() == tag.as_bytes())
    }) {
        return Ok((StatusCode::NOT_MODIFIED, [(header::ETAG, tag)]).into_response());
    }
    let mut response = response::archive(streaming::body(export, "a repository"));
    response.headers_mut().insert(header::ETAG, tag);
    Ok(response)
}

impl Source for Export {
    type Error = ReadError;

    fn chunk(&mut self) -> std::result::Result<Option<Bytes>, ReadError> {
        self.chunk()
    }
}

/// `com.atproto.sync.getRecord`
pub async fn get_record(call: Call) -> Result {
    let account = account(&call)?;
    let host = call.reads(&account)?;
    let (collection, rkey) = (call.query.required("collection")?, call.query.required("rkey")?);
    if !is_nsid(collection) || !is_record_key(rkey) {
        return Err(Error::invalid("collection and rkey are not a valid record path"));
    }
    let (id, path) = (account.id, format!("{collection}/{rkey}"));
    let proof = call::reading(&call.context, move || Ok(host.proof(id, &path)?)).await?;
    response_budget::respond(&call, response::CAR, proof)
}

/// `com.atproto.sync.getBlocks`
pub async fn get_blocks(call: Call) -> Result {
    let account = account(&call)?;
    let host = call.reads(&account)?;
    let texts: Vec<&str> = call.query.all("cids").take(BLOCKS_MAX + 1).collect();
    if !(1..=BLOCKS_MAX).contains(&texts.len()) {
        return Err(Error::invalid(format!("the parameter cids must have 1 to {BLOCKS_MAX} values")));
    }
    let cids = texts.iter().map(|text| text.parse::<Cid>().map_err(|error| Error::invalid(format!("cids: {error}"))));
    let cids: BTreeSet<Cid> = cids.collect::<Result<_>>()?;
    let head = account.head.ok_or_else(|| Error::new(Name::RepoNotFound, "the repository has no commit yet"))?;
    let (id, cids) = (account.id, cids.into_iter().collect::<Vec<_>>());
    let read = call::reading(&call.context, move || {
        let bytes = host.blocks_bytes(id, &cids)?;
        if bytes > BLOCKS_BYTES_MAX {
            let message =
                format!("the blocks total {bytes} bytes, over the limit of {BLOCKS_BYTES_MAX}: request fewer at once");
            return Err(Error::invalid(message));
        }
        let blocks = host.blocks(id, &cids)?;
        // The lexicon does not specify a root, but CAR readers need one.
        Ok(car::archive(&head.commit, blocks.iter().map(|(cid, block)| (cid, block))))
    });
    let read = read.await?;
    response_budget::respond(&call, response::CAR, read)
}
