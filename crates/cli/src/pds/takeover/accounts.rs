//! Reads the accounts, their credentials and the invite codes from `account.sqlite`.

use super::sqlite::Database;
use anyhow::{Context as _, Result};
use highwater_host::Host;
use highwater_pds::credentials::{Credentials, Grant, REFRESH_SECONDS, SESSIONS_MAX};
use highwater_pds::values::ServerValue;
use highwater_pds::{Micros, StatusFlags};
use highwater_repo::syntax::{Did, Handle};
use highwater_xrpc::takeover::{self, Private};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// How long the reference keeps the OAuth session of a public and of a confidential client, from its login.
const PUBLIC_SESSION_SECONDS: u64 = 14 * 86_400;
const CONFIDENTIAL_SESSION_SECONDS: u64 = 730 * 86_400;

/// Each account's sessions: when it counts as opened, its token and its grant.
type Sessions = BTreeMap<String, Vec<(Micros, String, Grant)>>;

pub(super) struct Actor {
    pub did: Did,
    pub handle: Handle,
    pub created: Micros,
    pub flags: StatusFlags,
    pub deactivated_at: Option<String>,
    pub credentials: Credentials,
    pub private: Private,
    /// What could not be kept.
    pub warnings: Vec<String>,
}

/// Accounts by DID.
pub(super) type Actors = BTreeMap<String, Actor>;

/// A unique handle that never resolves.
pub(super) fn placeholder_handle(did: &str) -> Result<Handle> {
    Ok(format!("{}.invalid", &blake3::hash(did.as_bytes()).to_hex()[..16]).parse()?)
}

pub(super) fn read(database: &Database, now: Micros) -> Result<Actors> {
    let sql = "SELECT did, lower(handle), createdAt, takedownRef, deactivatedAt, email, emailConfirmedAt, \
               invitesDisabled, passwordScrypt FROM actor LEFT JOIN account USING (did)";
    let mut actors = Actors::from_iter(database.rows(sql, |row| {
        let did = row.text(0);
        let handle = row.text(1).parse().ok();
        let password = takeover::password(&row.text(8));
        let mut warnings = Vec::new();
        if handle.is_none() {
            warnings.push("it has no valid handle; set one with `highwater pds account set-handle`".to_owned());
        }
        if password.is_none() {
            warnings.push("it has no readable password, and must reset it".to_owned());
        }
        let created = row.time(2).unwrap_or_else(|_| {
            warnings.push("its creation time is unreadable, and becomes the current time".to_owned());
            now
        });
        let private = Private {
            takedown: row.optional(3),
            email: row.optional(5),
            email_confirmed: row.optional(6),
            invites_disabled: row.number(7)? != 0,
            ..Private::default()
        };
        let actor = Actor {
            did: did.parse().with_context(|| format!("the account {did:?}"))?,
            handle: handle.map_or_else(|| placeholder_handle(&did), Ok)?,
            created,
            deactivated_at: row.optional(4),
            flags: StatusFlags {
                activated: true,
                taken_down: private.takedown.is_some(),
                deactivated: row.optional(4).is_some(),
                ..StatusFlags::default()
            },
            credentials: Credentials { password, ..Credentials::default() },
            private,
            warnings,
        };
        Ok((did, actor))
    })?);
    database.rows("SELECT did, name, passwordScrypt, privileged, createdAt FROM app_password", |row| {
        let Some(actor) = actors.get_mut(&row.text(0)) else { return Ok(()) };
        let created = row.time(4).unwrap_or(now);
        if let Some(password) = takeover::app_password(&row.text(0), &row.text(2), row.number(3)? != 0, created) {
            actor.credentials.app_passwords.insert(row.text(1), password);
        } else {
            actor.warnings.push(format!("the app password {:?} is unreadable", row.text(1)));
        }
        Ok(())
    })?;
    add_sessions(database, &mut actors, now)?;
    Ok(actors)
}

fn add_sessions(database: &Database, actors: &mut Actors, now: Micros) -> Result<()> {
    let mut sessions = Sessions::new();
    database.rows(
        &format!("SELECT did, id, expiresAt, appPasswordName FROM refresh_token WHERE expiresAt > '{now}'"),
        |row| {
            let (Some(actor), Ok(expires)) = (actors.get(&row.text(0)), row.time(2)) else { return Ok(()) };
            let grant = match row.optional(3) {
                None => Grant::Full,
                Some(name) => {
                    let privileged =
                        actor.credentials.app_passwords.get(&name).is_some_and(|password| password.privileged);
                    Grant::AppPassword { name, privileged }
                }
            };
            // This keeps the expiry, also of a used token in its grace period.
            let issued = Micros(expires.0.saturating_sub(REFRESH_SECONDS * 1_000_000));
            sessions.entry(row.text(0)).or_default().push((issued, row.text(1), grant));
            Ok(())
        },
    )?;
    add_oauth_sessions(database, actors, &mut sessions, now)?;
    for (did, actor) in actors {
        let mut own = sessions.remove(did).unwrap_or_default();
        own.sort_by_key(|(at, ..)| *at);
        if own.len() > SESSIONS_MAX {
            actor.warnings.push(format!(
                "only {SESSIONS_MAX} of its {} sessions are kept; the others must log in again",
                own.len()
            ));
        }
        for (at, token, grant) in own {
            takeover::add_session(&mut actor.credentials, &token, grant, at);
        }
    }
    Ok(())
}

fn add_oauth_sessions(database: &Database, actors: &mut Actors, sessions: &mut Sessions, now: Micros) -> Result<()> {
    let access = if database.has_column("token", "tokenId")? { "tokenId, expiresAt" } else { "NULL, NULL" };
    let sql = format!(
        "SELECT did, clientId, clientAuth, parameters, scope, currentRefreshToken, createdAt, updatedAt, {access} \
         FROM token"
    );
    database.rows(&sql, |row| {
        let Some(actor) = actors.get_mut(&row.text(0)) else { return Ok(()) };
        let [auth, parameters] =
            [2, 3].map(|column| serde_json::from_slice::<Value>(row.bytes(column)).unwrap_or_default());
        let [created, refreshed, access_expires] = [6, 7, 9].map(|column| row.time(column).unwrap_or_default());
        // Here, a public client's lifetime counts from the login, and a confidential one's from its last refresh.
        let (since, lifetime) = match auth["method"].as_str() {
            Some("none") => (created, PUBLIC_SESSION_SECONDS),
            _ => (refreshed, CONFIDENTIAL_SESSION_SECONDS),
        };
        let ends = created.plus_seconds(lifetime).min(refreshed.plus_seconds(REFRESH_SECONDS));
        // Without a usable refresh token, the session lasts as long as its access token.
        let refresh_token = row.optional(5).filter(|_| now < ends);
        let Some(token) = refresh_token.or_else(|| row.optional(8).filter(|_| now < access_expires)) else {
            return Ok(());
        };
        let Some(mut grant) = takeover::oauth_grant(&row.text(1), &auth, &parameters, row.optional(4).as_deref())
        else {
            actor.warnings.push(format!("it must log in again to the OAuth app {:?}", row.text(1)));
            return Ok(());
        };
        if let Some(token_id) = row.optional(8) {
            grant = takeover::with_access_token(grant, &token_id);
        }
        sessions.entry(row.text(0)).or_default().push((since, token, grant));
        Ok(())
    })?;
    Ok(())
}

/// The emailed codes that have not expired. The accounts must exist in `host`.
pub(super) fn email_tokens(database: &Database, host: &Host, actors: &Actors) -> Result<Vec<ServerValue>> {
    if !database.has_column("email_token", "token")? {
        return Ok(Vec::new());
    }
    let tokens = database.rows("SELECT did, purpose, token, requestedAt FROM email_token", |row| {
        let convert = || {
            let email = actors.get(&row.text(0))?.private.email.as_deref()?;
            let account = host.state(|state| state.by_did(&row.text(0)).cloned())?;
            takeover::email_token(&account, email, &row.text(1), &row.text(2), row.time(3).ok()?)
        };
        Ok(convert())
    })?;
    Ok(tokens.into_iter().flatten().filter(|token| token.expires > Some(host.now())).collect())
}

pub(super) fn invites(database: &Database) -> Result<Vec<ServerValue>> {
    let mut uses = BTreeMap::<String, Vec<Value>>::new();
    database.rows("SELECT code, usedBy, usedAt FROM invite_code_use ORDER BY usedAt", |row| {
        uses.entry(row.text(0)).or_default().push(json!({ "usedBy": row.text(1), "usedAt": row.text(2) }));
        Ok(())
    })?;
    database.rows(
        "SELECT code, max(availableUses, 0), disabled, forAccount, createdBy, createdAt FROM invite_code",
        |row| {
            Ok(takeover::invite(json!({
                "code": row.text(0),
                "available": row.number(1)?,
                "disabled": row.number(2)? != 0,
                "forAccount": row.text(3),
                "createdBy": row.text(4),
                "createdAt": row.text(5),
                "uses": uses.remove(&row.text(0)).unwrap_or_default(),
            }))?)
        },
    )
}
