//! Record writes: `createRecord`, `putRecord`, `deleteRecord` and `applyWrites`.

use super::input::{APPLY_WRITES, ApplyWrites, CreateRecord, DeleteRecord, PutRecord, WriteRequest};
use crate::auth::Access;
use crate::call::{self, Call, Read};
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::limits::{Points, Rate};
use crate::response;
use crate::scope::RequiredScope;
use crate::takedown;
use highwater_host::{Action, WriteBatch, Written};
use highwater_repo::lexicon::Catalog;
use highwater_repo::syntax::Did;
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;

/// What is needed to render a commit's results.
struct Repo {
    did: Did,
    validated: BTreeSet<String>,
}

async fn read<T: DeserializeOwned + 'static>(
    call: &mut Call,
    parse: impl FnOnce(T, &Catalog) -> Result<WriteRequest> + Send + 'static,
) -> Result<Read<WriteRequest>> {
    let lexicons = call.context.services.lexicons.clone();
    let request = call.large_json(move |input| parse(input, &lexicons)).await?;
    for write in request.value.writes.iter().filter(|_| call.uses_oauth()) {
        let actions: &[&str] = match write.action {
            Action::Create => &["create"],
            Action::Put => &["create", "update"],
            Action::Update => &["update"],
            Action::Delete | Action::Remove => &["delete"],
        };
        for action in actions {
            call.require(RequiredScope::Write { collection: &write.collection, action })?;
        }
    }
    Ok(request)
}

/// `com.atproto.repo.createRecord`
pub async fn create_record(mut call: Call) -> Result {
    let access = call.access_for(RequiredScope::Session)?;
    let request = read(&mut call, CreateRecord::into_request).await?;
    let (repo, written, rate) = commit(&call.context, &access, request).await?;
    let mut body = result(&repo, &written, 0);
    body["commit"] = commit_meta(&written);
    with_rate_headers(&body, rate)
}

/// `com.atproto.repo.putRecord`
pub async fn put_record(mut call: Call) -> Result {
    let access = call.access_for(RequiredScope::Session)?;
    let (host, account) = (call.context.host.clone(), access.account);
    let parse = move |mut input: PutRecord, lexicons: &Catalog| {
        input.upgrade_legacy_blobs(|cid| {
            host.state(|state| {
                let blob = state.blobs.get(&account)?.0.get(cid).filter(|blob| blob.is_uploaded())?;
                Some((blob.bytes, blob.media_type.clone()))
            })
        });
        input.into_request(lexicons)
    };
    let request = read(&mut call, parse).await?;
    let (repo, written, rate) = commit(&call.context, &access, request).await?;
    let mut body = result(&repo, &written, 0);
    if written.commit.is_some() {
        body["commit"] = commit_meta(&written);
    }
    with_rate_headers(&body, rate)
}

/// `com.atproto.repo.deleteRecord`
pub async fn delete_record(mut call: Call) -> Result {
    let access = call.access_for(RequiredScope::Session)?;
    let request = read(&mut call, DeleteRecord::into_request).await?;
    let (_, written, rate) = commit(&call.context, &access, request).await?;
    with_rate_headers(
        &if written.commit.is_some() { json!({ "commit": commit_meta(&written) }) } else { json!({}) },
        rate,
    )
}

/// `com.atproto.repo.applyWrites`
pub async fn apply_writes(mut call: Call) -> Result {
    let access = call.access_for(RequiredScope::Session)?;
    let request = read(&mut call, ApplyWrites::into_request).await?;
    let actions: Vec<Action> = request.value.writes.iter().map(|write| write.action).collect();
    let (repo, written, rate) = commit(&call.context, &access, request).await?;
    let results = actions.iter().enumerate().map(|(at, action)| {
        let (mut result, kind) = match action {
            Action::Create | Action::Put => (result(&repo, &written, at), "createResult"),
            Action::Update => (result(&repo, &written, at), "updateResult"),
            Action::Delete | Action::Remove => (json!({}), "deleteResult"),
        };
        result["$type"] = format!("{APPLY_WRITES}{kind}").into();
        result
    });
    let mut body = json!({ "results": results.collect::<Vec<_>>() });
    if written.commit.is_some() {
        body["commit"] = commit_meta(&written);
    }
    with_rate_headers(&body, rate)
}

/// Commits a write request.
async fn commit(
    context: &Context,
    access: &Access,
    request: Read<WriteRequest>,
) -> Result<(Repo, Written, Option<Rate>)> {
    let Read { value: WriteRequest { repo, writes, swap_commit, validated, is_unique, blobs }, reservation } = request;
    let named = context.host.state(|state| {
        let row = state.accounts.get(&access.account);
        row.filter(|row| row.did.as_str() == repo || row.handle.as_str().eq_ignore_ascii_case(&repo))
            .map(|row| row.did.clone())
    });
    let did = named.ok_or_else(|| Error::new(Name::Forbidden, "the session belongs to another account"))?;
    context.check_not_waiting(access.account)?;
    for cid in blobs.iter().filter(|cid| takedown::hides_blob(context, access.account, cid)) {
        // A record that already has the blob can still be edited.
        let paths = context
            .host
            .state(|state| Some(state.blobs.get(&access.account)?.0.get(cid)?.records.clone()))
            .unwrap_or_default();
        let mut written =
            writes.iter().filter_map(|write| Some(format!("{}/{}", write.collection, write.rkey.as_ref()?)));
        if !written.any(|path| paths.contains_key(&path)) {
            return Err(Error::new(Name::BlobNotFound, format!("the blob {cid} was taken down")));
        }
    }
    let points = writes.iter().map(|write| match write.action {
        Action::Create => Points::Create,
        Action::Put | Action::Update => Points::Update,
        Action::Delete | Action::Remove => Points::Delete,
    });
    let rate = context.charge(access, points)?;
    let batch = WriteBatch { writes, swap_commit };
    let (host, caller) = (context.host.clone(), access.caller());
    let write = move || if is_unique { host.write_unique(caller, batch) } else { host.write(caller, batch) };
    // Signing and tree reads block. The body's memory reservation is held until the write is durable.
    let (writing, _reservation) = call::blocking(move || (write(), reservation)).await?;
    let written = writing.await?;
    Ok((Repo { did, validated }, written, rate))
}

/// A response whose rate-limit headers report the account's write points instead of the address's requests.
fn with_rate_headers(body: &Json, rate: Option<Rate>) -> Result {
    let mut response = response::json(body)?;
    response.headers_mut().extend(rate.iter().flat_map(Rate::headers));
    Ok(response)
}

fn commit_meta(written: &Written) -> Json {
    written.commit.map_or(Json::Null, |(cid, rev)| json!({ "cid": cid.to_string(), "rev": rev.to_string() }))
}

fn result(Repo { did, validated }: &Repo, written: &Written, at: usize) -> Json {
    let Some(result) = written.results.get(at) else { return json!({}) };
    let cid = result.cid.map(|cid| cid.to_string());
    let valid = result.path.split_once('/').is_some_and(|(collection, _)| validated.contains(collection));
    let status = if valid { "valid" } else { "unknown" };
    json!({ "uri": format!("at://{did}/{}", result.path), "cid": cid, "validationStatus": status })
}
