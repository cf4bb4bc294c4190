//! Resolves OAuth permission sets. A set is a list of permissions that an `include:` scope names. It is published as a
//! lexicon schema in a signed repository record.

use super::stored_sets::{self, Set};
use super::{Outcome, failure};
use crate::call::{self, Received};
use crate::context::Context;
use crate::identity::{self, Resolved};
use crate::lookup_error::LookupError;
use crate::scope::Permission;
use bytes::Bytes;
use highwater_repo::data::Encoded;
use highwater_repo::key::PublicKey;
use highwater_repo::{Commit, Tree, car};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const SCHEMAS: &str = "com.atproto.lexicon.schema";
const SETS_MAX: usize = 16;
/// The size limit of the expanded scopes, which are stored with the account once for each session.
const PERMISSIONS_BYTES_MAX: usize = 32 << 10;
/// The consent page folds more single methods and record types than this into one entry.
const LISTED_MAX: usize = 12;
const TITLE_CHARS_MAX: usize = 80;

pub(super) struct Expanded {
    /// The scopes, with each `include:` followed by the scopes that its set grants now.
    pub permissions: String,
    pub sets: Vec<Set>,
}

pub(super) async fn expand(call: &Received, scopes: &str) -> Outcome<Expanded> {
    let (mut expanded, mut sets) = (Vec::new(), Vec::new());
    for scope in scopes.split(' ') {
        expanded.push(scope.to_owned());
        let Some(Permission::Include { nsid, audience }) = Permission::parse(scope) else { continue };
        if sets.len() == SETS_MAX {
            return Err(failure("invalid_scope", format!("the request has more than {SETS_MAX} permission sets")));
        }
        let definition = resolve(call, &nsid).await?;
        expanded.extend(granted(&nsid, audience.as_deref(), &serde_json::from_str(&definition).unwrap_or_default()));
        sets.push(Set { nsid, definition });
    }
    let expanded = expanded.join(" ");
    if expanded.len() > PERMISSIONS_BYTES_MAX {
        return Err(failure("invalid_scope", format!("the permissions exceed {PERMISSIONS_BYTES_MAX} bytes")));
    }
    Ok(Expanded { permissions: expanded, sets })
}

/// A set's definition from its publisher, or else the stored one.
async fn resolve(call: &Received, nsid: &str) -> Outcome<String> {
    let context = &call.context;
    let _permit = context.lookups.take(call.party, 1)?;
    let fetching = async { definition(nsid, &schema(context, nsid).await?) };
    let fetched = context.identities.get(&format!("include:{nsid}"), context.clock.monotonic(), fetching).await;
    let found = fetched.or_else(|why| stored_sets::newest(context, nsid).ok_or(why));
    found
        .map_err(|why| failure("invalid_scope", format!("cannot resolve the permission set {nsid}: {why}")).temporary())
}

/// The parts of a schema that this server uses.
fn definition(nsid: &str, schema: &Value) -> Resolved {
    let set = &schema["defs"]["main"];
    if schema["id"] != nsid || set["type"] != "permission-set" {
        return Err(LookupError::NotPermissionSet);
    }
    let title: String = set["title"].as_str().unwrap_or_default().chars().take(TITLE_CHARS_MAX).collect();
    let definition = json!({ "title": title, "permissions": set["permissions"] }).to_string();
    if definition.len() > PERMISSIONS_BYTES_MAX {
        return Err(LookupError::TooLarge(PERMISSIONS_BYTES_MAX));
    }
    Ok(definition)
}

/// One entry of the consent page for each scope. That of a set has a summary, and its permissions as details.
pub(super) async fn describe(call: &Received, scopes: &str) -> Outcome<Vec<Value>> {
    let mut entries = Vec::new();
    let mut permissions = Vec::from_iter(scopes.split(' ').filter_map(Permission::parse));
    let is_long = permissions.iter().filter(|permission| is_narrow(permission)).count() > LISTED_MAX;
    let folded = Vec::from_iter(permissions.extract_if(.., |permission| is_long && is_narrow(permission)));
    for permission in permissions {
        let mut entry = json!({ "text": permission.describe() });
        if let Permission::Include { nsid, audience } = &permission {
            let set: Value = serde_json::from_str(&resolve(call, nsid).await?).unwrap_or_default();
            let scopes = granted(nsid, audience.as_deref(), &set);
            let included = Vec::from_iter(scopes.iter().filter_map(|scope| Permission::parse(scope)));
            entry["title"] = set["title"].clone();
            entry["summary"] = summary(&included).into();
            entry["details"] = included.iter().map(Permission::describe).collect();
        }
        entries.push(entry);
    }
    if is_long {
        let details = Vec::from_iter(folded.iter().map(Permission::describe));
        entries
            .push(json!({ "text": "Specific records and methods", "summary": summary(&folded), "details": details }));
    }
    Ok(entries)
}

/// Whether a permission names its record types or methods. A wildcard must never be folded out of sight.
fn is_narrow(permission: &Permission) -> bool {
    match permission {
        Permission::Repo { collections: names, .. } | Permission::Rpc { methods: names, .. } => {
            names.iter().all(|name| name != "*")
        }
        _ => false,
    }
}

/// Counts what a set permits, because its title is only the publisher's claim.
fn summary(permissions: &[Permission]) -> String {
    let (mut types, mut calls) = (BTreeSet::new(), BTreeSet::new());
    for permission in permissions {
        match permission {
            Permission::Repo { collections, .. } => types.extend(collections),
            Permission::Rpc { methods, .. } => calls.extend(methods),
            _ => {}
        }
    }
    let count = |number: usize, noun: &str| format!("{number} {noun}{}", if number == 1 { "" } else { "s" });
    format!("Writes {} and calls {} for you", count(types.len(), "record type"), count(calls.len(), "method"))
}

/// Fetches a schema from the repository that its domain names.
async fn schema(context: &Context, nsid: &str) -> Result<Value, LookupError> {
    let services = &context.services;
    let domain = nsid.rsplit('.').skip(1).collect::<Vec<_>>().join(".").to_ascii_lowercase();
    let records = services.dns.txt(&format!("_lexicon.{domain}")).await.map_err(Arc::new)?;
    let dids: Vec<&str> = records.iter().filter_map(|text| text.trim().strip_prefix("did=")).collect();
    let [did] = dids[..] else { return Err(LookupError::NoPublisher { domain }) };
    let document = identity::document(services, did).await?;
    let key = identity::key(services, did, "atproto").await?;
    let pds = identity::service(&document, did, "atproto_pds")?;
    // This server's own name may resolve to a private address, which lookups must not reach.
    if pds == context.options.public_url
        && let Some(row) = context.find_account(did).filter(|row| row.key.public == key)
    {
        let (host, path) = (context.host.clone(), format!("{SCHEMAS}/{nsid}"));
        let found = call::reading(context, move || Ok(host.record(row.id, &path)?)).await;
        let (_, record) = found.ok().flatten().ok_or(LookupError::NoProof)?;
        return serde_json::to_value(Encoded(record)).map_err(|_| LookupError::NotJson);
    }
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs([("did", did), ("collection", SCHEMAS), ("rkey", nsid)])
        .finish();
    let response =
        identity::fetch(&services.outbound, &format!("{pds}/xrpc/com.atproto.sync.getRecord?{query}")).await?;
    let record = proven_record(response.body(), did, &key, &format!("{SCHEMAS}/{nsid}"));
    let record = record.ok_or(LookupError::NoProof)?;
    serde_json::to_value(Encoded(record)).map_err(|_| LookupError::NotJson)
}

/// The record at `path`, if the CAR file proves that the DID's key signed it.
fn proven_record(archive: &[u8], did: &str, key: &str, path: &str) -> Option<Bytes> {
    let (mut reader, mut blocks) = (car::Reader::new(), BTreeMap::new());
    reader.push(archive);
    while let Some((cid, block)) = reader.block().ok()? {
        blocks.insert(cid, block);
    }
    let commit = Commit::decode(blocks.get(reader.finish().ok()?.first()?)?.clone()).ok()?;
    commit.verify(&PublicKey::parse(key).ok()?).ok().filter(|()| commit.did.as_str() == did)?;
    let cid = Tree::open(commit.data, &blocks).ok()?.get(path, &blocks).ok()??;
    blocks.remove(&cid)
}

/// The scopes that a set grants. Entries that are unknown, or reach outside the set's namespace, are skipped.
fn granted(nsid: &str, audience: Option<&str>, set: &Value) -> Vec<String> {
    let namespace = &nsid[..nsid.rfind('.').map_or(0, |dot| dot + 1)];
    let scope = |entry: &Value| {
        let (resource, names, others): (_, _, &[&str]) = match entry["resource"].as_str()? {
            "repo" => ("repo", "collection", &["action"]),
            "rpc" => ("rpc", "lxm", &["aud", "inheritAud"]),
            _ => return None,
        };
        let is_known =
            |field: &String| ["type", "resource", names].contains(&field.as_str()) || others.contains(&field.as_str());
        if entry["type"] != "permission" || !entry.as_object()?.keys().all(is_known) {
            return None;
        }
        let mut query = form_urlencoded::Serializer::new(String::new());
        for name in entry[names].as_array()? {
            query.append_pair(names, name.as_str().filter(|name| name.starts_with(namespace))?);
        }
        if let Some(actions) = entry.get("action") {
            for action in actions.as_array().filter(|actions| !actions.is_empty())? {
                query.append_pair("action", action.as_str()?);
            }
        }
        match (resource, entry["aud"].as_str(), entry["inheritAud"] == true) {
            ("repo", ..) => &mut query,
            (_, None, true) => query.append_pair("aud", audience?),
            (_, Some("*"), false) => query.append_pair("aud", "*"),
            _ => return None,
        };
        Some(format!("{resource}?{}", query.finish())).filter(|scope| Permission::parse(scope).is_some())
    };
    set["permissions"].as_array().into_iter().flatten().filter_map(scope).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_grants_only_known_entries_of_its_namespace() {
        let permissions = json!([
            { "type": "permission", "resource": "repo", "collection": ["a.b.post"], "action": ["create"] },
            { "type": "permission", "resource": "rpc", "lxm": ["a.b.feed.get"], "inheritAud": true },
            { "type": "permission", "resource": "repo", "collection": ["a.b.post", "a.bc.post"] },
            { "type": "permission", "resource": "repo", "collection": ["*"] },
            { "type": "permission", "resource": "repo", "collection": ["a.b.like"], "until": "2030" },
            { "type": "permission", "resource": "rpc", "lxm": ["a.b.get"], "aud": "did:web:other.test#main" },
            { "type": "permission", "resource": "blob", "accept": ["*/*"] },
        ]);
        let schema =
            json!({ "id": "a.b.basic", "defs": { "main": { "type": "permission-set", "permissions": permissions } } });
        let expected = ["repo?collection=a.b.post&action=create", "rpc?lxm=a.b.feed.get&aud=did%3Aweb%3Ax.test%23main"];
        assert_eq!(granted("a.b.basic", Some("did:web:x.test#main"), &schema["defs"]["main"]), expected);
        assert!(definition("a.b.other", &schema).is_err());
    }
}
