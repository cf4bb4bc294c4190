//! Record reads: `getRecord`, `listRecords` and `describeRepo`.

use crate::app_texts::NO_RECORD;
use crate::call::{self, Call};
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::quota::Party;
use crate::response;
use crate::response_budget;
use crate::takedown::hides_record;
use crate::{handles, identity, names};
use axum::http::HeaderValue;
use bytes::Bytes;
use highwater_host::{Host, List};
use highwater_pds::Account;
use highwater_repo::Cid;
use highwater_repo::data::Encoded;
use highwater_repo::syntax::{Did, is_nsid, is_record_key};
use serde::Serialize;
use serde_json::{Value, json};

/// The maximum and default page sizes.
const LIMIT_MAX: u64 = 100;
const LIMIT: u64 = 50;

/// The byte limit of a page, so that a hundred large records do not fill memory.
const PAGE_BYTES_MAX: usize = 2 << 20;
/// The limit on collections in `describeRepo`. The lexicon has no paging, and real accounts use fewer than a hundred.
const COLLECTIONS_MAX: usize = 1_000;

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Finds the account that `repo` names by DID or handle, if the caller may read its repository.
fn account(call: &Call) -> Result<(Host, Account)> {
    let repo = call.query.required("repo")?;
    let row = call.context.host.state(|state| state.named(repo).cloned());
    let row = row.ok_or_else(|| Error::new(Name::RepoNotFound, "repository not found"))?;
    let host = call.reads(&row)?;
    Ok((host, row))
}

fn collection(call: &Call) -> Result<&str> {
    let collection = call.query.required("collection")?;
    if is_nsid(collection) {
        Ok(collection)
    } else {
        Err(Error::invalid("the parameter collection is not a valid NSID"))
    }
}

/// A record in a response. It is converted from CBOR to JSON during serialization.
#[derive(Serialize)]
struct RecordView {
    uri: String,
    cid: String,
    value: Encoded,
}

fn record_view(did: &Did, path: &str, cid: &Cid, record: Bytes) -> RecordView {
    RecordView { uri: format!("at://{did}/{path}"), cid: cid.to_string(), value: Encoded(record) }
}

#[derive(Serialize)]
struct Page {
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
    records: Vec<RecordView>,
}

/// Serializes a response. Call this on the blocking thread, so that it does not delay other requests.
fn to_json<T: Serialize>(what: &T) -> Result<Vec<u8>> {
    serde_json::to_vec(what).map_err(|error| response::internal(&error))
}

/// `com.atproto.repo.getRecord`
pub async fn get_record(call: Call) -> Result {
    let repo = call.query.required("repo")?;
    if crate::proxy::has_target(&call) && call.context.host.state(|state| state.named(repo).is_none()) {
        return crate::proxy::forward_anonymously(call, "com.atproto.repo.getRecord").await;
    }
    let ((host, account), collection) = (account(&call)?, collection(&call)?);
    let rkey = call.query.required("rkey")?;
    if !is_record_key(rkey) {
        return Err(Error::invalid("the parameter rkey is not a valid record key"));
    }
    let wanted: Option<Cid> = call.query.parsed_optional("cid")?;
    let path = format!("{collection}/{rkey}");
    let is_hidden = hides_record(&host, account.id, &path) && !call.is_admin();
    let read = call::reading(&call.context, move || {
        let found = host.record(account.id, &path)?.filter(|(cid, _)| wanted.is_none_or(|wanted| wanted == *cid));
        let not_found = || Error::new(Name::RecordNotFound, format!("{NO_RECORD} at://{}/{path}", account.did));
        let (cid, record) = found.filter(|_| !is_hidden).ok_or_else(not_found)?;
        to_json(&record_view(&account.did, &path, &cid, record))
    });
    let read = read.await?;
    response_budget::respond(&call, JSON, read)
}

/// `com.atproto.repo.listRecords`
pub async fn list_records(call: Call) -> Result {
    let ((host, account), collection) = (account(&call)?, collection(&call)?);
    let limit = call.query.integer("limit", 1..=LIMIT_MAX, LIMIT)? as usize;
    let cursor = call.query.optional("cursor")?;
    if cursor.is_some_and(|cursor| !is_record_key(cursor)) {
        return Err(Error::invalid("the parameter cursor is not valid for this list"));
    }
    let list = List {
        collection: collection.to_owned(),
        behind: cursor.map(str::to_owned),
        limit,
        bytes_max: PAGE_BYTES_MAX,
        ascending: call.query.boolean("reverse")?,
    };
    let read = call::reading(&call.context, move || {
        let page = host.list(account.id, &list)?;
        // A full page may be the last one, in which case the next is empty.
        let cursor = page.records.last().filter(|_| page.full).map(|last| last.rkey.clone());
        let path = |rkey: &str| format!("{}/{rkey}", list.collection);
        let records = page
            .records
            .into_iter()
            .filter(|one| !hides_record(&host, account.id, &path(&one.rkey)))
            .map(|one| record_view(&account.did, &path(&one.rkey), &one.cid, one.record));
        to_json(&Page { records: records.collect(), cursor })
    });
    let read = read.await?;
    response_budget::respond(&call, JSON, read)
}

/// `com.atproto.repo.describeRepo`
pub async fn describe_repo(call: Call) -> Result {
    let (host, account) = account(&call)?;
    let id = account.id;
    let collections = call::reading(&call.context, move || Ok(host.collections(id, COLLECTIONS_MAX)?)).await?;
    let handle = account.handle.as_str();
    let mut correct = call.context.host.zone().contains(handle)
        || names::resolve_remote(&call.context, call.party(), handle)
            .await?
            .is_ok_and(|did| did == account.did.as_str());
    let mut document = names::document(&account, &call.context.options);
    if handles::has_own_document(&call.context, &account) {
        let published = published_document(&call.context, call.party(), account.did.as_str()).await?;
        correct &= published.as_ref().and_then(named_handle).is_some_and(|named| named.eq_ignore_ascii_case(handle));
        document = published.unwrap_or(document);
    }
    let body = json!({
        "handle": account.handle.as_str(),
        "did": account.did.as_str(),
        "didDoc": document,
        "collections": collections,
        "handleIsCorrect": correct,
    });
    response_budget::respond(&call, JSON, to_json(&body)?)
}

/// A DID's document, through the cache. `None` if it cannot be fetched.
async fn published_document(context: &Context, caller: Party, did: &str) -> Result<Option<Value>> {
    let _permit = context.lookups.take(caller, 1)?;
    let lookup = async { identity::document(&context.services, did).await.map(|document| document.to_string()) };
    let text = context.identities.get(did, context.clock.monotonic(), lookup).await;
    Ok(text.ok().and_then(|text| serde_json::from_str(&text).ok()))
}

fn named_handle(document: &Value) -> Option<&str> {
    document["alsoKnownAs"].as_array()?.iter().find_map(|name| name.as_str()?.strip_prefix("at://"))
}
