//! Opens a stream, and turns its responses into errors with advice and an exit status.

use crate::exit::{self, Status};
use crate::setup;
use anyhow::{Context as _, Result};
use highwater_client::{
    Answer, Cause, Client, From, Head, Nodes, Options, Outcome, Read, Rejection, Stream, StreamUrl,
};
use std::sync::Arc;

/// The stream at a URL, authenticated with the token from the environment.
pub fn open(url: &str, nodes: &Nodes) -> Result<Stream> {
    let url = StreamUrl::parse(url).with_context(|| format!("{url} is not a stream URL"))?;
    let client = Client::new(Options::from_environment()).context("cannot set up the HTTP client")?;
    Ok(Stream::new(Arc::new(client.with_nodes(nodes.clone())), url))
}

pub fn fetch_head(stream: &Stream) -> Result<Head> {
    let (_, head) = stream.head();
    if head.answer.status != 503 {
        return into_result(stream, head.answer);
    }
    // The reason is in the body, which the response to a HEAD lacks.
    let read = Read { from: From::Now, bytes_max: None, leader: true, incarnation: None, wait_ms: None };
    into_result(stream, stream.read(&read).1)?;
    into_result(stream, stream.head().1.answer)
}

/// The successful result, or an error with the cause and advice.
pub fn into_result<T>(stream: &Stream, answer: Answer<T>) -> Result<T> {
    let mut message = answer.describe();
    let url = stream.url();
    if !matches!(answer.outcome, Outcome::Done(_)) {
        setup::check(stream.client(), url.as_str())?;
    }
    if let Outcome::Refused(rejection) = &answer.outcome
        && stream.transport().has_server
    {
        message.push_str(&advice(url.as_str(), rejection));
    }
    let cause = answer.cause();
    match answer.outcome {
        Outcome::Done(done) => Ok(done),
        Outcome::Refused(_) if matches!(cause, Some(Cause::NotFound | Cause::Gone)) => {
            Err(exit::with(Status::NotFound, format!("{url}: {message}")))
        }
        Outcome::Refused(rejection) if rejection.status == 503 || rejection.status == 429 => {
            Err(exit::with(Status::Later, format!("{url}: {message}; this request had no effect, try again")))
        }
        Outcome::Refused(_) => Err(exit::with(Status::Failed, format!("{url}: {message}; this request had no effect"))),
        Outcome::Redirected => {
            Err(exit::with(Status::Failed, format!("{url}: redirects are not followed; use the final URL")))
        }
        Outcome::Unknown if cause == Some(Cause::NoResponse) => {
            Err(exit::with(Status::Later, format!("{url}: no response ({message}); {}", setup::NO_RESPONSE)))
        }
        Outcome::Unknown => Err(exit::with(
            Status::Later,
            format!("{url}: {message}; the outcome is unknown, so check before retrying"),
        )),
    }
}

/// Advice for rejections whose message gives none. HEAD responses have no message.
fn advice(url: &str, rejection: &Rejection) -> String {
    match (rejection.status, rejection.next) {
        (403 | 404, _) if !url.contains("/v1/stream/") => "; stream URLs contain /v1/stream/".to_owned(),
        (403 | 404, _) if url.split('/').skip(3).take(2).ne(["v1", "stream"]) => {
            "; the path usually starts with /v1/stream/, so check the URL, --url or HIGHWATER_URL".to_owned()
        }
        (401, _) => "; set a valid API key in HIGHWATER_TOKEN_FILE or HIGHWATER_TOKEN".to_owned(),
        (403, _) if rejection.producer.is_none() => {
            "; check the key's scopes and prefixes (HIGHWATER_TOKEN_FILE or HIGHWATER_TOKEN)".to_owned()
        }
        (404, _) => "; create the stream or correct the path".to_owned(),
        (410, Some(retained)) => {
            format!("; data before offset {0} is no longer retained; continue with --offset {0}", retained.0)
        }
        (410, None) => {
            "; deleted streams are kept only for their forks, which `highwater stream forks` lists".to_owned()
        }
        (429, _) => "; the account has reached a limit of its plan".to_owned(),
        _ => String::new(),
    }
}
