//! Turns mistakes in the connection's settings into errors that name the setting.

use crate::exit::{self, Status};
use anyhow::Result;
use highwater_client::{Client, Mistake, Setting};

/// Advice when nothing responds. That cannot be told from a server that is still starting.
pub const NO_RESPONSE: &str = "is the server running? If so, check the host and port in --url or HIGHWATER_URL";

pub fn check_url(url: &str) -> Result<()> {
    if !url.starts_with("http://") && !url.starts_with("https://") {
        let advice = "it must start with http:// or https://. Check --url or HIGHWATER_URL. `protect` and `db` also \
                      take s3://, gs://, az:// and file:///";
        return Err(exit::with(Status::Wrong, format!("{url} is not a server URL; {advice}")));
    }
    Ok(())
}

/// Call this after a request to `url` has failed. It fails if a setting was the cause.
pub fn check(client: &Client, url: &str) -> Result<()> {
    match client.mistake() {
        Some((mistake, message)) => Err(error(url, mistake, &message)),
        None => Ok(()),
    }
}

pub fn error(url: &str, mistake: Mistake, message: &str) -> anyhow::Error {
    let message = match mistake.setting() {
        Setting::Token => format!("{message}; nothing was sent"),
        Setting::Url => format!("{url}: {message} (the command's argument, --url or HIGHWATER_URL)"),
        _ => format!("{url}: {message}"),
    };
    exit::with(Status::Wrong, message)
}

/// Advice to append to a rejection by the server at `server_url`.
pub fn advice(server_url: &str, status: u16) -> &'static str {
    // A path is right behind some proxies, so it is only suspected once a request has failed.
    let has_path = server_url.trim_end_matches('/').matches('/').count() > 2;
    match status {
        403..=405 if has_path => "; a server URL usually has no path, so check --url or HIGHWATER_URL",
        401 => "; set a valid API key in HIGHWATER_TOKEN_FILE or HIGHWATER_TOKEN",
        403 => "; check the key in HIGHWATER_TOKEN_FILE or HIGHWATER_TOKEN against `highwater key list`",
        _ => "",
    }
}
