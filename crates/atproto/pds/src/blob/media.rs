//! Detects a blob's media type from its first bytes.

/// The number of bytes examined.
pub const HEAD_BYTES: usize = 64;

/// The fallback media type.
const UNKNOWN: &str = "application/octet-stream";

/// A file signature: an offset and the bytes expected there.
type Signature = (usize, &'static [u8]);

/// Media types by signature. The first row whose signatures all match wins.
const TYPES: &[(&[Signature], &str)] = &[
    (&[(0, b"\x89PNG\r\n\x1a\n")], "image/png"),
    (&[(0, b"\xff\xd8\xff")], "image/jpeg"),
    (&[(0, b"GIF87a")], "image/gif"),
    (&[(0, b"GIF89a")], "image/gif"),
    (&[(0, b"RIFF"), (8, b"WEBP")], "image/webp"),
    (&[(4, b"ftypavif")], "image/avif"),
    (&[(4, b"ftypavis")], "image/avif"),
    (&[(4, b"ftypheic")], "image/heic"),
    (&[(4, b"ftypheix")], "image/heic"),
    (&[(4, b"ftypmif1")], "image/heif"),
    (&[(0, b"BM"), (6, b"\0\0\0\0")], "image/bmp"),
    (&[(0, b"II*\0")], "image/tiff"),
    (&[(0, b"MM\0*")], "image/tiff"),
    (&[(0, b"\0\0\x01\0")], "image/x-icon"),
    (&[(4, b"ftypqt  ")], "video/quicktime"),
    (&[(4, b"ftypM4A ")], "audio/mp4"),
    (&[(4, b"ftyp")], "video/mp4"),
    (&[(0, b"\x1aE\xdf\xa3")], "video/webm"),
    (&[(0, b"RIFF"), (8, b"AVI ")], "video/x-msvideo"),
    (&[(0, b"\0\0\x01\xba")], "video/mpeg"),
    (&[(0, b"RIFF"), (8, b"WAVE")], "audio/wav"),
    (&[(0, b"OggS")], "audio/ogg"),
    (&[(0, b"fLaC")], "audio/flac"),
    (&[(0, b"ID3")], "audio/mpeg"),
    (&[(0, b"\xff\xfb")], "audio/mpeg"),
    (&[(0, b"%PDF-")], "application/pdf"),
    (&[(0, b"PK\x03\x04")], "application/zip"),
    (&[(0, b"\x1f\x8b\x08")], "application/gzip"),
    (&[(0, b"wOF2")], "font/woff2"),
    (&[(0, b"WEBVTT")], "text/vtt"),
];

/// Types whose every file starts with a signature above, so a file without it is not of that type.
const ALWAYS_SIGNED: [&str; 4] = ["image/png", "image/jpeg", "image/gif", "image/webp"];

/// Prefixes of the declared types that a detected signature is consistent with. Most of these are container formats.
fn refinements(detected: &str) -> &'static [&'static str] {
    match detected {
        "application/zip" | "application/gzip" => &["application/", "model/"],
        "video/mp4" => &["audio/", "video/3gpp", "video/x-m4v", "image/hei", "image/avif", "image/x-"],
        "video/webm" => &["audio/webm", "audio/x-matroska", "audio/matroska", "video/x-matroska", "video/matroska"],
        "audio/ogg" => &["audio/opus", "video/ogg", "application/ogg"],
        "audio/mpeg" => &["audio/aac", "audio/flac", "text/plain", "text/csv"],
        "image/png" => &["image/apng"],
        "image/tiff" => &["image/x-"],
        "image/heif" => &["image/hei", "image/avif"],
        _ => &[],
    }
}

/// The media type of a blob that starts with `head`: the declared type `declared`, unless the content contradicts it.
#[must_use]
pub fn media_type(head: &[u8], declared: Option<&str>) -> String {
    let carries = |(at, mark): &Signature| head.get(*at..).is_some_and(|rest| rest.starts_with(mark));
    let detected = TYPES.iter().find(|(marks, _)| marks.iter().all(carries)).map(|(_, kind)| *kind);
    let consistent = |declared: &String| match detected {
        // The second is what curl sends when no type is given.
        Some(_) if [UNKNOWN, "application/x-www-form-urlencoded"].contains(&declared.as_str()) => false,
        Some(detected) => refinements(detected).iter().any(|prefix| declared.starts_with(prefix)),
        None => !ALWAYS_SIGNED.contains(&declared.as_str()),
    };
    declared.and_then(normalize).filter(consistent).unwrap_or_else(|| detected.unwrap_or(UNKNOWN).to_owned())
}

/// Lowercases a media type and drops its parameters. Returns `None` if it is malformed.
fn normalize(declared: &str) -> Option<String> {
    let declared = declared.split(';').next()?.trim().to_ascii_lowercase();
    let (kind, rest) = declared.split_once('/')?;
    let plain = |part: &str| {
        let symbols = b"!#$&-^_.+";
        let is_token_byte = |byte: u8| byte.is_ascii_alphanumeric() || symbols.contains(&byte);
        (1..=127).contains(&part.len()) && part.bytes().all(is_token_byte)
    };
    (plain(kind) && plain(rest)).then_some(declared)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_correctly_declared_type_is_kept() {
        for (head, declared) in [
            (&b"PK\x03\x04"[..], "application/epub+zip"),
            (b"OggS", "video/ogg"),
            (b"\x1aE\xdf\xa3", "audio/webm"),
            (b"\0\0\0\x1cftypisom", "audio/mp4"),
            (b"\xff\xf3\x40", "audio/mpeg"),
            (b"\xef\xbb\xbfWEBVTT", "text/vtt"),
            (b"\0\0\0\x08wide", "video/quicktime"),
        ] {
            assert_eq!(media_type(head, Some(declared)), declared);
        }
        assert_eq!(media_type(b"PK\x03\x04", Some(UNKNOWN)), "application/zip");
    }

    #[test]
    fn signature_overrides_the_declared_type() {
        let png = b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR";
        for declared in [None, Some("text/html"), Some("image/jpeg"), Some("image/png; charset=utf-8")] {
            assert_eq!(media_type(png, declared), "image/png");
        }
        assert_eq!(media_type(b"RIFF\x24\0\0\0WEBPVP8 ", None), "image/webp");
        assert_eq!(media_type(b"\0\0\0\x1cftypisom\0\0\x02\0", Some("image/png")), "video/mp4");
        assert_eq!(media_type(b"\0\0\0\x1cftypavif\0\0\0\0", None), "image/avif");
    }

    #[test]
    fn declared_text_is_kept_and_unsigned_image_is_unknown() {
        assert_eq!(media_type(b"hello", Some("Text/Plain; charset=utf-8")), "text/plain");
        assert_eq!(media_type(b"<svg/>", Some("image/svg+xml")), "image/svg+xml");
        for declared in ["image/png", "*/*", "", "text", "text/", "text/a b", "text/plain\r\nx: y", "/"] {
            assert_eq!(media_type(b"hello", Some(declared)), UNKNOWN, "{declared:?}");
        }
        assert_eq!(media_type(b"", None), UNKNOWN);
    }

    #[test]
    fn signatures_fit_in_the_head() {
        for (marks, kind) in TYPES {
            assert!(marks.iter().all(|(at, mark)| at + mark.len() <= HEAD_BYTES), "{kind}");
        }
    }
}
