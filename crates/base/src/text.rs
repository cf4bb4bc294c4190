//! Decodes text files that may have a byte-order mark.

/// Removes a byte-order mark, and converts the UTF-16 that one announces to UTF-8. Other bytes are returned unchanged.
#[must_use]
pub fn without_bom(bytes: Vec<u8>) -> Vec<u8> {
    let (rest, unit): (_, fn([u8; 2]) -> u16) = match &bytes[..] {
        [0xef, 0xbb, 0xbf, rest @ ..] => return rest.to_vec(),
        [0xff, 0xfe, rest @ ..] => (rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => (rest, u16::from_be_bytes),
        _ => return bytes,
    };
    let (pairs, []) = rest.as_chunks() else { return bytes };
    String::from_utf16(&Vec::from_iter(pairs.iter().copied().map(unit))).map_or(bytes, String::into_bytes)
}

/// [`without_bom`], as a string.
/// # Errors
/// `InvalidData` if the bytes are neither UTF-8 nor marked UTF-16.
pub fn decode(bytes: Vec<u8>) -> std::io::Result<String> {
    let invalid = |_| std::io::Error::new(std::io::ErrorKind::InvalidData, "the text is not UTF-8; save it as UTF-8");
    String::from_utf8(without_bom(bytes)).map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::decode;

    #[test]
    fn every_marked_encoding_gives_the_same_text() {
        for bytes in [&b"\xc3\xa9"[..], b"\xef\xbb\xbf\xc3\xa9", b"\xff\xfe\xe9\0", b"\xfe\xff\0\xe9"] {
            assert_eq!(decode(bytes.to_vec()).expect("text"), "é");
        }
        for bytes in [&b"\xe9"[..], b"\xff\xfea", b"\xff\xfe\0\xd8"] {
            assert!(decode(bytes.to_vec()).is_err());
        }
    }
}
