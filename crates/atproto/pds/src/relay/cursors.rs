//! The stored value that says which events a relay has confirmed.

use super::stored::{self, Entry};
use crate::state::State;
use crate::values::{SINGLE_USE, ServerValue};

pub(super) fn cursor_name(url: &str) -> String {
    format!("{SINGLE_USE}relay-cursor.{url}")
}

pub(super) fn stored_cursor<'a>(state: &'a State, url: &str) -> Option<Entry<'a>> {
    let earlier_name = format!("{SINGLE_USE}relay-stall.{url}");
    stored::read(state, &cursor_name(url)).or_else(|| stored::read(state, &earlier_name))
}

/// Records that every event so far is from an earlier release or a replaced server.
pub(super) fn inherit_events(state: &State, url: &str) -> Option<ServerValue> {
    let entry = Entry { word: "inherited", number: state.sequence.durable };
    stored::change(state, cursor_name(url), entry).filter(|_| entry.number > 0 && stored_cursor(state, url).is_none())
}

/// A restore deletes the stored cursor, and any check stores one.
pub(super) fn is_unchecked_since_restore(state: &State, url: &str) -> bool {
    state.poke_pending && stored_cursor(state, url).is_none()
}
