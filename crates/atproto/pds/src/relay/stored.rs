//! Stores what is known of a relay as a server value: a JSON array of a word and a number.

use crate::state::State;
use crate::values::ServerValue;

pub(super) fn read<'a>(state: &'a State, name: &str) -> Option<(&'a str, u64)> {
    let text = std::str::from_utf8(state.values.get(name, state.newest)?).ok()?;
    let (word, number) = text.strip_prefix("[\"")?.strip_suffix(']')?.split_once("\",")?;
    Some((word, number.parse().ok()?))
}

/// The value to store, unless it is stored already.
pub(super) fn change(state: &State, name: String, (word, number): (&str, u64)) -> Option<ServerValue> {
    let text = format!("[\"{word}\",{number}]");
    (Some((word, number)) != read(state, &name)).then(|| ServerValue { name, bytes: text.into(), expires: None })
}
