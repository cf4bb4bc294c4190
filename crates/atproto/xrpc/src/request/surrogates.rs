//! Repairs JSON text with half of a surrogate pair, which JavaScript writes for a string that was cut inside an emoji.

const ESCAPE_BYTES: usize = 6;

/// The UTF-16 code unit of a `\u` escape at `at`.
fn code_unit(json: &[u8], at: usize) -> Option<u16> {
    let digits = json.get(at..at + ESCAPE_BYTES)?.strip_prefix(b"\\u")?;
    u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

/// Replaces each unpaired surrogate by U+FFFD, as JavaScript does when it encodes UTF-8. `None` if there is none.
pub(crate) fn repair(json: &[u8]) -> Option<Vec<u8>> {
    let mut repaired = None;
    let mut at = 0;
    while at < json.len() {
        at += match code_unit(json, at) {
            Some(0xd800..0xdc00) if matches!(code_unit(json, at + ESCAPE_BYTES), Some(0xdc00..0xe000)) => {
                2 * ESCAPE_BYTES
            }
            Some(0xd800..0xe000) => {
                repaired.get_or_insert_with(|| json.to_vec())[at..at + ESCAPE_BYTES].copy_from_slice(b"\\ufffd");
                ESCAPE_BYTES
            }
            _ if json[at] == b'\\' => 2,
            _ => 1,
        };
    }
    repaired
}
