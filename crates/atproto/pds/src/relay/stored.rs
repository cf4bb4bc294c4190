//! Stores what is known of a relay as a server value: a JSON array of a word and a number.
//!
//! This crate has no JSON library. The fuzz target `pds_texts` covers the parser.

use crate::state::State;
use crate::values::ServerValue;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry<'a> {
    pub word: &'a str,
    pub number: u64,
}

pub(super) fn read<'a>(state: &'a State, name: &str) -> Option<Entry<'a>> {
    let text = std::str::from_utf8(state.values.get(name, state.newest)?).ok()?;
    let (word, number) = text.strip_prefix("[\"")?.strip_suffix(']')?.split_once("\",")?;
    Some(Entry { word, number: number.parse().ok()? })
}

/// The value to store, unless it is stored already.
pub(super) fn change(state: &State, name: String, entry: Entry<'_>) -> Option<ServerValue> {
    if read(state, &name) == Some(entry) {
        return None;
    }
    let text = format!("[\"{}\",{}]", entry.word, entry.number);
    Some(ServerValue { name, bytes: text.into(), expires: None })
}

/// The empty value that deletes an entry, if there is one.
pub(super) fn delete(state: &State, name: String) -> Option<ServerValue> {
    read(state, &name).map(|_| ServerValue { name, bytes: bytes::Bytes::new(), expires: None })
}
