//! Maps the files of a protected directory to the paths of their streams, and back.

use highwater_client::queue::segment;

/// In a stream's path these segments can name a part of another stream, so they get a tilde.
const RESERVED: [&str; 3] = ["snapshot", "retention", "incarnation"];
const ESCAPE: char = '~';
/// The directory's own stream has the first of these paths, so a database of that name gets the second.
const OWN_STREAM: &str = ".protect";
const OWN_STREAM_ESCAPED: &str = ".protect~database";

fn is_reserved(segment: &str) -> bool {
    RESERVED.contains(&segment.trim_end_matches(ESCAPE))
}

/// The URL of the stream for the file with this relative path.
#[must_use]
pub fn stream_url(directory_url: &str, file: &str) -> String {
    let file = if file == OWN_STREAM { OWN_STREAM_ESCAPED } else { file };
    let escape = |segment: &str| if is_reserved(segment) { format!("{segment}{ESCAPE}") } else { segment.to_owned() };
    below(directory_url, &Vec::from_iter(file.split('/').map(escape)).join("/"))
}

/// The relative path of the file whose stream has this path below the directory's.
#[must_use]
pub fn file_name(stream: &str) -> String {
    let stream = if stream == OWN_STREAM_ESCAPED { OWN_STREAM } else { stream };
    let segments = stream.split('/').map(|it| it.strip_suffix(ESCAPE).filter(|it| is_reserved(it)).unwrap_or(it));
    Vec::from_iter(segments).join("/")
}

/// The URL of a path below another URL.
#[must_use]
pub fn below(url: &str, path: &str) -> String {
    let segments = Vec::from_iter(path.trim_matches('/').split('/').map(segment));
    format!("{}/{}", url.trim_end_matches('/'), segments.join("/"))
}
