//! Errors for wrong settings: each has the setting as its code, and says what to change.

use highwater_client::code::Code;
use highwater_client::{Client, Mistake, Setting};

/// The code and the message of the mistake that the client's last request showed.
///
/// A web page is left to the caller, because a proxy may serve one while the server of a bound database is down.
pub(crate) fn mistake(client: &Client) -> Option<(Code, String)> {
    let (mistake, message) = client.mistake().filter(|(mistake, _)| *mistake != Mistake::NotHighwater)?;
    let code = match mistake.setting() {
        Setting::Token => Code::TokenFile,
        Setting::Certificate => Code::CaFile,
        _ => Code::Url,
    };
    Some((code, message))
}

/// Advice to append if a URL lacks the path of a stream. A server with keys rejects an unknown path as forbidden.
pub(crate) fn path_advice(url: &str) -> &'static str {
    let is_usual = url.splitn(4, '/').nth(3).is_some_and(|path| path.starts_with("v1/stream/"));
    if is_usual { "" } else { "; check the URL's path, which starts with /v1/stream/ unless a proxy changes it" }
}

/// Advice to append to the server's rejection of a key.
pub(crate) fn key_advice(code: Code) -> &'static str {
    match code {
        Code::Unauthorized => "; give a valid API key in token, token_file, HIGHWATER_TOKEN or HIGHWATER_TOKEN_FILE",
        Code::Forbidden => {
            "; the API key in token, token_file, HIGHWATER_TOKEN or HIGHWATER_TOKEN_FILE must cover this path, with the \
             scope read and, for a writer, create, append and snapshot"
        }
        _ => "",
    }
}
