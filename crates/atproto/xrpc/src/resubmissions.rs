//! Gives a form that is submitted again the response to its first submission.
//!
//! After a double click the browser shows only the second response. Without this, it would report a spent code or a
//! taken name, and a new app password would never be shown. Responses hold secrets, so they stay in memory.

use crate::response;
use axum::body::to_bytes;
use axum::http::{Extensions, HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use highwater_base::Lock as _;
use highwater_pds::AccountId;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

/// Long enough for an impatient second click, and too short for the next person at a shared computer.
const KEPT_MS: u64 = 30_000;
/// Together these limit the memory to 32 MiB. A submission that is not kept is handled again if it is repeated.
const SUBMISSIONS_MAX: usize = 128;
const PAGE_BYTES_MAX: usize = 256 << 10;

type Page = (StatusCode, HeaderMap, Extensions, Bytes);

/// Marks a response that only this account may see.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Owner(pub AccountId);

/// Marks the response to a submission that has spent nothing. It is not kept, so that a reload shows the present state.
#[derive(Clone, Copy)]
pub(crate) struct Repeatable;

struct Submission {
    key: String,
    /// In monotonic milliseconds.
    expires: u64,
    /// `None` while it is being handled.
    page: watch::Receiver<Option<Page>>,
}

/// The recent submissions, oldest first.
#[derive(Clone, Default)]
pub(crate) struct Resubmissions(Arc<Mutex<VecDeque<Submission>>>);

impl Resubmissions {
    /// Runs `handle`, unless a recent submission had this `key`. The key must cover the form's credentials.
    pub async fn respond(
        &self,
        key: String,
        now: u64,
        handle: impl Future<Output = Response> + Send + 'static,
    ) -> Response {
        let mut page = self.find_or_start(key, now, handle);
        let finished = page.wait_for(Option::is_some).await.map(|page| page.clone());
        match finished {
            Ok(page) => page.unwrap_or_default().into_response(),
            Err(error) => response::internal(&error).into_response(),
        }
    }

    /// Forgets the responses so far whose [`Owner`] is this account.
    pub fn forget_finished(&self, account: AccountId) {
        let is_owned = |(_, _, extensions, _): &Page| extensions.get() == Some(&Owner(account));
        self.0.locked().retain(|submission| !submission.page.borrow().as_ref().is_some_and(is_owned));
    }

    fn find_or_start(
        &self,
        key: String,
        now: u64,
        handle: impl Future<Output = Response> + Send + 'static,
    ) -> watch::Receiver<Option<Page>> {
        let mut recent = self.0.locked();
        recent.retain(|submission| now < submission.expires);
        if let Some(first) = recent.iter().find(|submission| submission.key == key) {
            return first.page.clone();
        }
        if recent.len() == SUBMISSIONS_MAX {
            recent.pop_front();
        }
        let (sender, page) = watch::channel(None);
        recent.push_back(Submission { key: key.clone(), expires: now + KEPT_MS, page: page.clone() });
        let this = self.clone();
        // The second click closes the first connection, which must not cancel the work.
        tokio::spawn(async move {
            let (head, body) = handle.await.into_parts();
            let Ok(body) = to_bytes(body, usize::MAX).await else { return };
            let is_temporary = head.status.is_server_error() || head.status == StatusCode::TOO_MANY_REQUESTS;
            if is_temporary || head.extensions.get::<Repeatable>().is_some() || body.len() > PAGE_BYTES_MAX {
                this.0.locked().retain(|submission| submission.key != key);
            }
            sender.send_replace(Some((head.status, head.headers, head.extensions, body)));
        });
        page
    }
}
