//! OAuth scopes, and the requests that they permit.
//!
//! Source: atproto specifications "OAuth" and "Permissions".

use crate::query::Query;
use highwater_repo::syntax::{is_did, is_nsid};
use percent_encoding::percent_decode_str;

const ANY: &str = "*";
const ACTIONS: [&str; 3] = ["create", "update", "delete"];

/// What a request needs from an OAuth session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequiredScope<'a> {
    /// Only a valid session.
    Session,
    Write {
        collection: &'a str,
        action: &'a str,
    },
    /// A call to another service, whose audience is a DID with an optional service fragment.
    Rpc {
        method: &'a str,
        audience: &'a str,
    },
    /// An upload of this media type.
    Blob(&'a str),
    ReadEmail,
    ManageEmail,
    ManageStatus,
    ImportRepo,
    Handle,
    /// Any change of the DID document.
    Document,
}

impl RequiredScope<'_> {
    /// The narrowest scope that permits it.
    pub fn scope(self) -> String {
        match self {
            Self::Session => "atproto".into(),
            Self::Write { collection, action } => format!("repo:{collection}?action={action}"),
            Self::Rpc { method, audience } => format!("rpc:{method}?aud={}", audience.replace('#', "%23")),
            Self::Blob(media_type) => format!("blob:{media_type}"),
            Self::ReadEmail => "account:email".into(),
            Self::ManageEmail => "account:email?action=manage".into(),
            Self::ManageStatus => "account:status?action=manage".into(),
            Self::ImportRepo => "account:repo?action=manage".into(),
            Self::Handle => "identity:handle".into(),
            Self::Document => "identity:*".into(),
        }
    }
}

/// One scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Permission {
    Atproto,
    Generic,
    Chat,
    ManageStatus,
    Repo {
        collections: Vec<String>,
        actions: Vec<String>,
    },
    Rpc {
        methods: Vec<String>,
        audience: String,
    },
    Blob(Vec<String>),
    Email {
        manage: bool,
    },
    Repository {
        manage: bool,
    },
    Identity {
        all: bool,
    },
    /// A permission set. It permits nothing until it is resolved.
    Include {
        nsid: String,
        audience: Option<String>,
    },
}

/// Whether any of the space-separated scopes permits a request.
pub(crate) fn permits(scopes: &str, need: RequiredScope<'_>) -> bool {
    scopes.split(' ').filter_map(Permission::parse).any(|permission| permission.permits(need))
}

fn is_service(text: &str) -> bool {
    text.split_once('#').is_some_and(|(did, id)| is_did(did) && !id.is_empty() && !id.contains('#'))
}

fn is_media_range(text: &str) -> bool {
    let is_name = |name: &str| !name.is_empty() && !name.contains(['*', '/', ' ']);
    text == "*/*" || text.split_once('/').is_some_and(|(kind, rest)| is_name(kind) && (rest == ANY || is_name(rest)))
}

/// The parameters of a scope. The first name may be given by position.
struct Parameters(Vec<Vec<String>>);

impl Parameters {
    fn parse(positional: Option<&str>, query: &str, names: &[&str]) -> Option<Self> {
        // A plus sign is literal here, as in `image/svg+xml`.
        let parsed = Query::parse(Some(&query.replace('+', "%2B"))).ok()?;
        let mut values: Vec<Vec<String>> =
            names.iter().map(|name| parsed.all(name).map(str::to_owned).collect()).collect();
        let has_unknown =
            values.iter().map(Vec::len).sum::<usize>() != query.split('&').filter(|one| !one.is_empty()).count();
        if has_unknown || positional.is_some() && !values[0].is_empty() {
            return None;
        }
        if let Some(value) = positional {
            values[0].push(percent_decode_str(value).decode_utf8().ok()?.into_owned());
        }
        Some(Self(values))
    }

    fn list(&self, index: usize, is_valid: impl Fn(&str) -> bool) -> Option<Vec<String>> {
        let values = &self.0[index];
        (!values.is_empty() && values.iter().all(|value| is_valid(value))).then(|| values.clone())
    }

    fn texts(&self, index: usize) -> Vec<&str> {
        self.0[index].iter().map(String::as_str).collect()
    }
}

impl Permission {
    pub fn parse(scope: &str) -> Option<Self> {
        match scope {
            "atproto" => return Some(Self::Atproto),
            "transition:generic" => return Some(Self::Generic),
            "transition:chat.bsky" => return Some(Self::Chat),
            "transition:email" => return Some(Self::Email { manage: false }),
            _ => {}
        }
        let (head, query) = scope.split_once('?').unwrap_or((scope, ""));
        let (kind, positional) = head.split_once(':').map_or((head, None), |(kind, value)| (kind, Some(value)));
        let parameters = |names: &[&str]| Parameters::parse(positional, query, names);
        let is_name = |name: &str| name == ANY || is_nsid(name);
        match kind {
            "repo" => {
                let given = parameters(&["collection", "action"])?;
                let actions = match given.texts(1)[..] {
                    [] => ACTIONS.map(str::to_owned).into(),
                    _ => given.list(1, |action| ACTIONS.contains(&action))?,
                };
                Some(Self::Repo { collections: given.list(0, is_name)?, actions })
            }
            "rpc" => {
                let given = parameters(&["lxm", "aud"])?;
                let [audience] = given.texts(1)[..] else { return None };
                let is_valid = if audience == ANY { !given.texts(0).contains(&ANY) } else { is_service(audience) };
                is_valid.then_some(Self::Rpc { methods: given.list(0, is_name)?, audience: audience.to_owned() })
            }
            "blob" => Some(Self::Blob(parameters(&["accept"])?.list(0, is_media_range)?)),
            "account" => {
                let given = parameters(&["attr", "action"])?;
                let actions = given.texts(1);
                let manage = actions.contains(&"manage");
                match given.texts(0)[..] {
                    _ if !actions.iter().all(|action| ["read", "manage"].contains(action)) => None,
                    ["email"] => Some(Self::Email { manage }),
                    ["repo"] => Some(Self::Repository { manage }),
                    ["status"] if manage => Some(Self::ManageStatus),
                    ["status"] => Some(Self::Atproto),
                    _ => None,
                }
            }
            "identity" => match parameters(&["attr"])?.texts(0)[..] {
                ["handle"] => Some(Self::Identity { all: false }),
                [ANY] => Some(Self::Identity { all: true }),
                _ => None,
            },
            "include" => {
                let given = parameters(&["nsid", "aud"])?;
                let audience = match given.texts(1)[..] {
                    [] => None,
                    [audience] if is_service(audience) => Some(audience.to_owned()),
                    _ => return None,
                };
                let [nsid] = given.texts(0)[..] else { return None };
                is_nsid(nsid).then(|| Self::Include { nsid: nsid.to_owned(), audience })
            }
            _ => None,
        }
    }

    fn permits(&self, need: RequiredScope<'_>) -> bool {
        let lists = |names: &[String], wanted: &str| names.iter().any(|name| name == ANY || name == wanted);
        let is_chat = |method: &str| method.to_ascii_lowercase().starts_with("chat.bsky.");
        match (self, need) {
            (_, RequiredScope::Session) | (Self::Generic, RequiredScope::Write { .. } | RequiredScope::Blob(_)) => true,
            (Self::Generic, RequiredScope::Rpc { method, .. }) => !is_chat(method),
            (Self::Chat, RequiredScope::Rpc { method, .. }) => is_chat(method),
            (Self::Repo { collections, actions }, RequiredScope::Write { collection, action }) => {
                lists(collections, collection) && lists(actions, action)
            }
            (Self::Rpc { methods, audience: allowed }, RequiredScope::Rpc { method, audience }) => {
                // Service tokens name only the DID, so a bare DID is no wider than one of its services.
                let did = allowed.split('#').next();
                lists(methods, method) && (allowed == ANY || allowed == audience || did == Some(audience))
            }
            (Self::Blob(ranges), RequiredScope::Blob(media_type)) => ranges.iter().any(|range| {
                let range = range.to_ascii_lowercase();
                range == "*/*"
                    || range == media_type
                    || range.strip_suffix('*').is_some_and(|kind| media_type.starts_with(kind))
            }),
            (Self::Email { .. }, RequiredScope::ReadEmail) | (Self::Identity { .. }, RequiredScope::Handle) => true,
            (Self::Email { manage }, RequiredScope::ManageEmail)
            | (Self::Repository { manage }, RequiredScope::ImportRepo) => *manage,
            (Self::ManageStatus, RequiredScope::ManageStatus) => true,
            (Self::Identity { all }, RequiredScope::Document) => *all,
            _ => false,
        }
    }

    /// A line for the consent page.
    pub fn describe(&self) -> String {
        let names = |names: &[String], any: &str| {
            if names.iter().any(|name| name == ANY) { any.to_owned() } else { names.join(", ") }
        };
        match self {
            Self::Atproto | Self::Repository { manage: false } => "Know which account is yours".into(),
            Self::Generic => "Write and delete any record, upload files, and act for you at other services".into(),
            Self::ManageStatus => "Deactivate your account, which also disconnects your apps".into(),
            Self::Chat => "Read and send your direct messages".into(),
            Self::Repo { collections, actions } => {
                format!("Records of {}: {}", names(collections, "any type"), actions.join(", "))
            }
            Self::Rpc { methods, audience } => {
                let service = if audience == ANY { "any service" } else { audience };
                format!("Call {} for you at {service}", names(methods, "any method"))
            }
            Self::Blob(ranges) => format!("Upload files of type {}", ranges.join(", ")),
            Self::Email { manage: false } => "See your email address".into(),
            Self::Email { manage: true } => "See and confirm your email address".into(),
            Self::Repository { manage: true } => "Replace your whole repository".into(),
            Self::Identity { all: false } => "Change your handle".into(),
            Self::Identity { all: true } => "Take full control of your identity, including moving it away".into(),
            Self::Include { nsid, .. } => format!("The permission set {nsid}, which its publisher can change"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_permit_exactly_what_they_name() {
        let write = |action| RequiredScope::Write { collection: "a.b.post", action };
        let rpc = |method, audience| RequiredScope::Rpc { method, audience };
        for (scope, yes, no) in [
            ("atproto", RequiredScope::Session, write("create")),
            ("repo:a.b.post?action=create", write("create"), write("update")),
            ("repo?collection=a.b.other&collection=a.b.post", write("delete"), RequiredScope::Blob("image/png")),
            ("repo:*", write("update"), RequiredScope::ImportRepo),
            (
                "rpc:a.b.get?aud=did:web:x.test%23one",
                rpc("a.b.get", "did:web:x.test#one"),
                rpc("a.b.get", "did:web:x.test#two"),
            ),
            ("rpc?lxm=a.b.get&aud=*", rpc("a.b.get", "did:web:x.test#one"), rpc("a.b.put", "did:web:x.test#one")),
            ("blob:image/*", RequiredScope::Blob("image/png"), RequiredScope::Blob("text/html")),
            ("blob?accept=image/svg+xml", RequiredScope::Blob("image/svg+xml"), RequiredScope::Blob("image/png")),
            ("account:email", RequiredScope::ReadEmail, RequiredScope::ManageEmail),
            ("identity:handle", RequiredScope::Handle, RequiredScope::Document),
            ("transition:generic", rpc("a.b.get", "did:web:x.test"), rpc("Chat.bsky.convo.send", "did:web:x.test")),
            ("transition:generic", write("delete"), RequiredScope::ReadEmail),
            ("transition:chat.bsky", rpc("chat.bsky.convo.send", "did:web:x.test"), write("create")),
        ] {
            assert!(permits(scope, yes) && !permits(scope, no), "{scope}");
        }
        for invalid in [
            "rpc:*?aud=*",
            "rpc:a.b.get",
            "repo",
            "repo:a.b.c?collection=a.b.d",
            "repo:a.b.c?x=1",
            "blob:*/png",
            "identity:key",
        ] {
            assert!(Permission::parse(invalid).is_none(), "{invalid}");
        }
    }
}
