//! Maps the files of a protected directory to the paths of their streams, and back.

use highwater_client::queue::segment;
use percent_encoding::percent_decode_str;

/// In a stream's path these segments can name a part of another stream, so they get a tilde.
const RESERVED: [&str; 3] = ["snapshot", "retention", "incarnation"];
const ESCAPE: char = '~';
/// The directory's own stream has the first of these paths, so a database of that name gets the second.
const OWN_STREAM: &str = ".protect";
const OWN_STREAM_ESCAPED: &str = ".protect~database";
/// A stream's path takes no control character. A segment with one is percent-encoded, and gets this suffix.
const ENCODED: &str = "~encoded";

fn escape(segment: &str) -> String {
    if is_reserved(segment) {
        return format!("{segment}{ESCAPE}");
    }
    if !segment.contains(char::is_control) {
        return segment.to_owned();
    }
    let encode = |it: char| if it.is_control() || it == '%' { self::segment(&it.to_string()) } else { it.into() };
    String::from_iter(segment.chars().map(encode)) + ENCODED
}

/// Any segment that [`escape`] could not have made stands for itself, so no result can lead out of its folder.
fn unescape(segment: &str) -> String {
    let original = match segment.strip_suffix(ENCODED) {
        Some(encoded) => percent_decode_str(encoded).decode_utf8_lossy(),
        None => segment.strip_suffix(ESCAPE).unwrap_or(segment).into(),
    };
    if escape(&original) == segment { original.into_owned() } else { segment.to_owned() }
}

fn is_reserved(segment: &str) -> bool {
    RESERVED.contains(&segment.trim_end_matches(ESCAPE))
}

/// The URL of the stream for the file with this relative path.
#[must_use]
pub fn stream_url(directory_url: &str, file: &str) -> String {
    let file = if file == OWN_STREAM { OWN_STREAM_ESCAPED } else { file };
    below(directory_url, &Vec::from_iter(file.split('/').map(escape)).join("/"))
}

/// The relative path of the file whose stream has this path below the directory's.
#[must_use]
pub fn file_name(stream: &str) -> String {
    let stream = if stream == OWN_STREAM_ESCAPED { OWN_STREAM } else { stream };
    Vec::from_iter(stream.split('/').map(unescape)).join("/")
}

/// The URL of a path below another URL.
#[must_use]
pub fn below(url: &str, path: &str) -> String {
    let segments = Vec::from_iter(path.trim_matches('/').split('/').map(segment));
    format!("{}/{}", url.trim_end_matches('/'), segments.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_returns_from_its_stream() {
        for (name, stream) in [
            ("a/100%.db", "a/100%.db"),
            ("snapshot~/a~", "snapshot~~/a~"),
            ("eu\n/5%\té\u{85}", "eu%0A~encoded/5%25%09é%C2%85~encoded"),
            ("a~encoded", "a~encoded"),
            ("..%2F%0A~encoded", "..%2F%0A~encoded"),
        ] {
            assert_eq!((stream_url("", name), file_name(stream)), (below("", stream), name.to_owned()));
        }
    }
}
