//! Reads the accounts, their credentials and the invite codes from `account.sqlite`.

use super::sqlite::Database;
use anyhow::{Context as _, Result};
use highwater_pds::credentials::{Credentials, Grant, REFRESH_SECONDS, SESSIONS_MAX};
use highwater_pds::values::ServerValue;
use highwater_pds::{Micros, StatusFlags};
use highwater_repo::syntax::{Did, Handle};
use highwater_xrpc::takeover::{self, Private};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) struct Actor {
    pub did: Did,
    pub handle: Handle,
    pub created: Micros,
    pub flags: StatusFlags,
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
            created: row.time(2)?,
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
        if let Some(password) = takeover::app_password(&row.text(0), &row.text(2), row.number(3)? != 0, row.time(4)?) {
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
    let mut sessions = BTreeMap::<String, Vec<(Micros, String, Grant)>>::new();
    database.rows(
        &format!("SELECT did, id, expiresAt, appPasswordName FROM refresh_token WHERE expiresAt > '{now}'"),
        |row| {
            let Some(actor) = actors.get(&row.text(0)) else { return Ok(()) };
            let grant = match row.optional(3) {
                None => Grant::Full,
                Some(name) => {
                    let privileged =
                        actor.credentials.app_passwords.get(&name).is_some_and(|password| password.privileged);
                    Grant::AppPassword { name, privileged }
                }
            };
            // This keeps the expiry, also of a used token in its grace period.
            let issued = Micros(row.time(2)?.0.saturating_sub(REFRESH_SECONDS * 1_000_000));
            sessions.entry(row.text(0)).or_default().push((issued, row.text(1), grant));
            Ok(())
        },
    )?;
    let sql =
        "SELECT did, clientId, clientAuth, parameters, scope, currentRefreshToken, createdAt, updatedAt FROM token";
    database.rows(sql, |row| {
        let Some(actor) = actors.get_mut(&row.text(0)) else { return Ok(()) };
        let [auth, parameters] =
            [2, 3].map(|column| serde_json::from_slice::<Value>(row.bytes(column)).unwrap_or_default());
        // A public client's lifetime counts from the login, and a confidential one's from its last refresh.
        let since = row.time(if auth["method"] == "none" { 6 } else { 7 })?;
        match takeover::oauth_grant(&row.text(1), &auth, &parameters, row.optional(4).as_deref()).zip(row.optional(5)) {
            _ if row.time(7)?.plus_seconds(REFRESH_SECONDS) <= now => {}
            Some((grant, token)) => sessions.entry(row.text(0)).or_default().push((since, token, grant)),
            None => actor.warnings.push(format!("it must log in again to the OAuth app {:?}", row.text(1))),
        }
        Ok(())
    })?;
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
