//! `highwater pds account import`: moves a `did:plc` account here from another PDS.
//!
//! The command keeps no state. Each step asks the two servers what is left to do, so running it again resumes the move.

mod credentials;
mod remote;

use super::arguments::ImportArguments;
use crate::exit::{self, Status};
use crate::manage::{Server, segment, text};
use crate::{output, response};
use anyhow::{Context as _, Result, bail};
use highwater_api::pds::{ImportState, Invite, Reclaimed};
use highwater_client::Verb;
use remote::{Rejected, Remote};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{IsTerminal as _, Read};
use std::time::{Duration, Instant};

const REPORT_EVERY: Duration = Duration::from_secs(2);
/// The errors with which this server says that the old password opens no account here.
const LOGIN_ERRORS: [&str; 2] = ["AuthenticationRequired", "AuthFactorTokenRequired"];
const WITHOUT_OLD_SERVER: &str =
    "if the DID has already moved and the old server is gone, `highwater pds repair` activates what was copied";

/// The account, logged in at both servers.
struct Move {
    server: Server,
    old: Remote,
    new: Remote,
    did: String,
    /// The old server's commit that this run has copied.
    copied: Value,
    /// Blobs that the old server does not have.
    lost: BTreeSet<String>,
    /// Steps that the old server refused after the DID had moved.
    skipped: Vec<String>,
}

pub fn run(arguments: &ImportArguments, password: &str) -> Result<()> {
    let server = Server::new(&arguments.target)?;
    let mut old = Remote::new(&arguments.from);
    let identifier = arguments.account.trim_start_matches('@');
    let mut login = json!({ "identifier": identifier, "password": password });
    if let Some(code) = &arguments.login_code {
        login["authFactorToken"] = code.as_str().into();
    }
    let session = old.post("server.createSession", &login).with_context(|| {
        format!("cannot log in to the old server; give the password that it has ({WITHOUT_OLD_SERVER})")
    })?;
    old.token = session["accessJwt"].as_str().map(str::to_owned);
    let did = text(&session["did"]);
    if !did.starts_with("did:plc:") {
        return Err(exit::with(Status::Wrong, format!("only a did:plc can move, and this account is {did}")));
    }
    let mut new = Remote::new(&super::status::fetch(&server)?.public_url);
    if new.get("server.describeServer", &[])?["did"] == old.get("server.describeServer", &[])?["did"] {
        return Err(exit::with(Status::Wrong, "--from names this server"));
    }
    let (login, handle) = (json!({ "identifier": did, "password": password }), arguments.handle.as_deref());
    let arrived = match new.post("server.createSession", &login) {
        Err(error) if rejection(&error).is_some_and(|rejected| LOGIN_ERRORS.contains(&rejected.name.as_str())) => {
            match reclaim(&server, (&old, &new), &session, handle, password)? {
                Some(arrived) => arrived,
                None => create_account(&server, (&old, &new), &session, handle, password)?,
            }
        }
        other => other?,
    };
    check_handle(handle, &text(&arrived["handle"]))?;
    new.token = arrived["accessJwt"].as_str().map(str::to_owned);
    let mut moving = Move { server, old, new, did, copied: Value::Null, lost: BTreeSet::new(), skipped: Vec::new() };
    let status = moving.status()?;
    if status["activated"] != true || status["validDid"] != true {
        moving.check_replaceable()?;
        let outcome = moving.run(arguments, &status, &session);
        outcome.with_context(|| {
            format!("the move is not finished; run the same command again to resume it ({WITHOUT_OLD_SERVER})")
        })?;
    } else {
        if session["active"] == true {
            moving.deactivate_old();
        }
        if status["importedBlobs"] != status["expectedBlobs"] {
            moving.copy_blobs()?;
        }
    }
    let status = moving.status()?;
    if arguments.target.json {
        let (records, blobs) = (&status["indexedRecords"], &status["importedBlobs"]);
        output::json(
            &json!({ "did": moving.did, "handle": arrived["handle"], "records": records, "blobs": blobs, "missing_blobs": moving.lost }),
        )?;
    } else {
        let (handle, records, blobs) = (text(&arrived["handle"]), &status["indexedRecords"], &status["importedBlobs"]);
        println!("{handle} ({}) is active here, with {records} records and {blobs} blobs", moving.did);
    }
    if !moving.lost.is_empty() {
        moving.skipped.push(moving.lost_blobs());
    }
    if moving.skipped.is_empty() { Ok(()) } else { Err(exit::with(Status::Partly, moving.skipped.join("; "))) }
}

fn rejection(error: &anyhow::Error) -> Option<&Rejected> {
    error.downcast_ref()
}

/// Refuses a `--handle` that differs from the one with which an earlier run created the account.
fn check_handle(wanted: Option<&str>, actual: &str) -> Result<()> {
    let Some(wanted) = wanted.map(|wanted| wanted.trim().trim_start_matches('@').to_ascii_lowercase()) else {
        return Ok(());
    };
    if actual == wanted || actual.split('.').next() == Some(wanted.as_str()) {
        return Ok(());
    }
    let advice = "omit --handle, and run `highwater pds account set-handle` after the move";
    Err(exit::with(Status::Wrong, format!("the account already exists here as {actual}; {advice}")))
}

/// Whether the DID document names this server and its key.
fn hosts_did(remote: &Remote) -> Result<bool> {
    Ok(remote.get("server.checkAccountStatus", &[])?["validDid"] == true)
}

/// Returns a session if the DID already names this server, where the account has another password or was lost in a restore.
fn reclaim(
    server: &Server,
    (old, new): (&Remote, &Remote),
    session: &Value,
    handle: Option<&str>,
    password: &str,
) -> Result<Option<Value>> {
    if hosts_did(old)? {
        return Ok(None);
    }
    let lost = json!({ "did": session["did"], "from": old.url, "handle": handle, "email": session["email"], "password": password });
    let response: Reclaimed = response::parse(&server.change(Verb::Post, "/v1/pds/reclaim", &lost)?)?;
    if let Some(session) = response.session {
        eprintln!("the account already exists here, and keeps its password");
        return Ok(Some(json!(session)));
    }
    if !response.reclaimed {
        return Ok(None);
    }
    eprintln!("the DID already names this server, which lost the account; writes made here since the move are lost");
    new.post("server.createSession", &json!({ "identifier": session["did"], "password": password })).map(Some)
}

fn create_account(
    server: &Server,
    (old, new): (&Remote, &Remote),
    session: &Value,
    handle: Option<&str>,
    password: &str,
) -> Result<Value> {
    let (here, there) = (new.get("server.describeServer", &[])?, old.get("server.describeServer", &[])?);
    // A handle under the old server's domain stays behind. One on the owner's domain moves along.
    let current = text(&session["handle"]);
    let mut domains = there["availableUserDomains"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let handle = handle.or_else(|| domains.find_map(|domain| current.strip_suffix(domain))).unwrap_or(&current);
    let handle = if handle.contains('.') {
        handle.to_owned()
    } else {
        format!("{handle}{}", text(&here["availableUserDomains"][0]))
    };
    eprintln!("creating the account {handle}");
    let query = [("aud", here["did"].as_str().unwrap_or_default()), ("lxm", "com.atproto.server.createAccount")];
    let granted = old.get("server.getServiceAuth", &query);
    let granted = granted.context("a move needs the account's own password, not an app password")?;
    let token = granted["token"].as_str().map(str::to_owned);
    let invite: Invite = response::parse(&server.change(Verb::Post, "/v1/pds/invites", &json!({}))?)?;
    let account = json!({ "did": session["did"], "handle": handle, "email": session["email"], "password": password, "inviteCode": invite.code });
    let mut as_mover = new.clone();
    as_mover.token = token;
    as_mover.post("server.createAccount", &account).map_err(|error| {
        let advice = match rejection(&error) {
            Some(rejected) if rejected.message.contains("email address") => "; change the address at the old server",
            Some(rejected) if rejected.name == "InvalidPassword" => "; change the password at the old server",
            _ => "; --handle chooses another handle",
        };
        error.context(format!("cannot create the account{advice}"))
    })
}

impl Move {
    fn status(&self) -> Result<Value> {
        self.new.get("server.checkAccountStatus", &[])
    }

    /// Refuses to overwrite a repository that has been active here, unless the old server is the DID's current host.
    fn check_replaceable(&self) -> Result<()> {
        let state = self.server.get(&format!("/v1/pds/accounts/{}/import", segment(&self.did)))?;
        if response::parse::<ImportState>(&state)?.is_copy || hosts_did(&self.old)? {
            return Ok(());
        }
        let (did, url) = (&self.did, &self.old.url);
        let why = format!("{did} has been active here, and {url} does not confirm that it hosts the DID now");
        Err(exit::with(Status::Wrong, format!("nothing was copied, because newer records could be lost: {why}")))
    }

    fn run(&mut self, arguments: &ImportArguments, status: &Value, session: &Value) -> Result<()> {
        if status["activated"] == true {
            // It moved away earlier without being deactivated here.
            self.new.post("server.deactivateAccount", &json!({}))?;
        }
        self.copy(arguments.skip_missing_blobs)?;
        if status["validDid"] != true {
            self.switch_identity(arguments.token.as_deref())?;
        }
        self.deactivate_old();
        // The old account accepted writes until now.
        match self.copy(arguments.skip_missing_blobs) {
            Err(error) if self.old.has_refused(&error) => {
                self.skipped.push(format!("anything written at the old server during the move is missing: {error:#}"));
            }
            other => other?,
        }
        credentials::copy(&self.server, &self.old, session);
        eprintln!("activating the account");
        self.new.post("server.activateAccount", &Value::Null).map(drop)
    }

    /// A failure does not stop the move, since the network no longer listens to the old server about this DID.
    fn deactivate_old(&mut self) {
        eprintln!("deactivating the old account");
        if let Err(error) = self.old.post("server.deactivateAccount", &json!({})) {
            self.skipped.push(format!("the old account is still active, so log out of it in every app: {error:#}"));
        }
    }

    fn copy(&mut self, skip_missing_blobs: bool) -> Result<()> {
        let commit = self.old.get("server.checkAccountStatus", &[])?["repoCommit"].clone();
        if commit.is_null() || commit != self.copied {
            eprintln!("copying the repository");
            let open = || {
                let archive = self.old.download("sync.getRepo", &[("did", &self.did)])?.into_body().into_reader();
                Ok((
                    "application/vnd.ipld.car".to_owned(),
                    Counting { inner: archive, bytes: 0, reported: Instant::now() },
                ))
            };
            self.new.upload("repo.importRepo", open)?;
            self.copied = commit;
        }
        self.copy_blobs()?;
        if !self.lost.is_empty() && !skip_missing_blobs {
            bail!("{}; pass --skip-missing-blobs to move without them", self.lost_blobs());
        }
        eprintln!("copying the preferences");
        let preferences = self.old.get("app.bsky.actor.getPreferences", &[])?;
        self.new.post("app.bsky.actor.putPreferences", &preferences).map(drop)
    }

    fn lost_blobs(&self) -> String {
        format!(
            "the old server lacks {} blobs, starting with {}",
            self.lost.len(),
            self.lost.first().map_or("", String::as_str)
        )
    }

    fn copy_blobs(&mut self) -> Result<()> {
        let status = self.status()?;
        let (total, mut done) = (&status["expectedBlobs"], status["importedBlobs"].as_u64().unwrap_or(0));
        let (mut cursor, mut reported) = (String::new(), Instant::now());
        eprintln!("copying blobs: {done} of {total}");
        self.lost.clear();
        loop {
            let page = self.new.get("repo.listMissingBlobs", &[("cursor", &cursor)])?;
            for blob in page["blobs"].as_array().into_iter().flatten() {
                let cid = text(&blob["cid"]);
                if self.copy_blob(&cid).with_context(|| format!("cannot copy the blob {cid}"))? {
                    done += 1;
                } else {
                    self.lost.insert(cid);
                }
                if reported.elapsed() > REPORT_EVERY {
                    eprintln!("copying blobs: {done} of {total}");
                    reported = Instant::now();
                }
            }
            let Some(next) = page["cursor"].as_str() else { return Ok(()) };
            next.clone_into(&mut cursor);
        }
    }

    /// Returns whether the old server has the blob.
    fn copy_blob(&self, cid: &str) -> Result<bool> {
        let mut is_absent = false;
        let open = || {
            let response = self.old.download("sync.getBlob", &[("did", &self.did), ("cid", cid)]);
            let is_not_found = |rejected: &Rejected| {
                rejected.status == 404 || ["BlobNotFound", "InvalidRequest"].contains(&rejected.name.as_str())
            };
            is_absent = response.as_ref().err().and_then(rejection).is_some_and(is_not_found);
            let body = response?.into_body();
            Ok((body.mime_type().unwrap_or("application/octet-stream").to_owned(), body.into_reader()))
        };
        match self.new.upload("repo.uploadBlob", open) {
            Ok(uploaded) => Ok(uploaded["blob"]["ref"]["$link"] == cid),
            Err(_) if is_absent => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Has the old server sign a PLC operation that points the DID at this server, and publishes it.
    fn switch_identity(&self, token: Option<&str>) -> Result<()> {
        let token = match token {
            Some(token) => token.to_owned(),
            None => self.ask_for_token()?,
        };
        eprintln!("updating the DID document");
        let current = self.server.get(&format!("/v1/pds/accounts/{}/document", segment(&self.did)))?;
        let old = self.old.get("identity.getRecommendedDidCredentials", &[])?;
        let mut wanted = moved_document(&current, &old, self.new.get("identity.getRecommendedDidCredentials", &[])?);
        wanted["token"] = token.trim().into();
        let signed = self.old.post("identity.signPlcOperation", &wanted);
        let signed = signed.context("the old server did not sign; omit --token to have it send a new one")?;
        let submitted = self.new.post("identity.submitPlcOperation", &signed);
        submitted.map(drop).context("the code is spent; omit --token to have the old server send a new one")
    }

    fn ask_for_token(&self) -> Result<String> {
        self.old.post("identity.requestPlcOperationSignature", &Value::Null)?;
        if !std::io::stdin().is_terminal() {
            return Err(exit::with(
                Status::Later,
                "the data is copied, and the old server has emailed a code: add --token CODE",
            ));
        }
        eprintln!("The data is copied, and the old server has emailed a code. Enter it to move the account:");
        Ok(crate::input::line()?)
    }
}

/// The document that the new server recommends, plus everything in the current one that is not the old server's: the
/// owner's rotation keys, other aliases, and services such as a labeler.
fn moved_document(current: &Value, old: &Value, mut new: Value) -> Value {
    let list = |document: &Value, name: &str| document[name].as_array().cloned().unwrap_or_default();
    let servers = [list(old, "rotationKeys"), list(&new, "rotationKeys")];
    let owners = list(current, "rotationKeys").into_iter().filter(|key| !servers.iter().any(|keys| keys.contains(key)));
    new["rotationKeys"] = owners.chain(servers[1].clone()).collect();
    let is_handle = |name: &Value| name.as_str().is_some_and(|name| name.starts_with("at://"));
    let aliases = list(current, "alsoKnownAs").into_iter().filter(|name| !is_handle(name));
    let names: Value = list(&new, "alsoKnownAs").into_iter().chain(aliases).collect();
    new["alsoKnownAs"] = names;
    for field in ["services", "verificationMethods"] {
        for (name, value) in current[field].as_object().into_iter().flatten() {
            if new[field][name].is_null() {
                new[field][name] = value.clone();
            }
        }
    }
    new
}

/// A reader that reports how many bytes of a repository were copied. The total is not known in advance.
struct Counting<R> {
    inner: R,
    bytes: u64,
    reported: Instant,
}

impl<R: Read> Read for Counting<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.bytes += count as u64;
        if self.reported.elapsed() > REPORT_EVERY {
            eprintln!("copying the repository: {}", output::bytes(self.bytes));
            self.reported = Instant::now();
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn move_keeps_what_is_not_the_old_servers() {
        let document = |keys: &[&str], names: &[&str], entries: Value| json!({ "rotationKeys": keys, "alsoKnownAs": names, "services": entries, "verificationMethods": entries });
        let current =
            document(&["own", "old"], &["at://old", "https://site"], json!({ "pds": "old", "labeler": "own" }));
        let old = document(&["old"], &["at://old"], json!({ "pds": "old" }));
        let new = document(&["new"], &["at://new"], json!({ "pds": "new" }));
        let moved = document(&["own", "new"], &["at://new", "https://site"], json!({ "pds": "new", "labeler": "own" }));
        assert_eq!(moved_document(&current, &old, new), moved);
    }
}
