//! Carries over an account's login settings, and warns about those that cannot move.

use super::remote::Remote;
use crate::manage::{Server, segment, text};
use highwater_client::Verb;
use serde_json::{Value, json};

/// `session` is the old server's response to the login. A failure is only a warning, because the DID has already moved.
pub(super) fn copy(server: &Server, old: &Remote, session: &Value) {
    let had_factor = session["emailAuthFactor"] == true;
    let mut applied = Value::Null;
    if session["emailConfirmed"] == true {
        let path = format!("/v1/pds/accounts/{}/import-email", segment(&text(&session["did"])));
        match server.change(Verb::Post, &path, &json!({ "email": session["email"], "two_factor": had_factor })) {
            Ok(response) => applied = response,
            Err(error) => eprintln!("warning: {error:#}"),
        }
        if applied["confirmed"] != true {
            eprintln!("warning: the email address must be confirmed again, at /account");
        }
    }
    if had_factor && applied["two_factor"] != true {
        eprintln!("warning: two-factor login is now off; it needs pds.smtp_url_file, and can be turned on at /account");
    }
    let listed = old.get("server.listAppPasswords", &[]).unwrap_or_default();
    for password in listed["passwords"].as_array().into_iter().flatten() {
        eprintln!("warning: the app password {} cannot move; create it again at /account", text(&password["name"]));
    }
}
