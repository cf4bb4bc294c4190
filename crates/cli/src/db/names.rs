//! Maps the files of a protected directory to the paths of their streams, and back.

/// In a stream's path these segments can name a part of another stream, so they get a tilde.
const RESERVED: [&str; 3] = ["snapshot", "retention", "incarnation"];
const ESCAPE: char = '~';

fn is_reserved(segment: &str) -> bool {
    RESERVED.contains(&segment.trim_end_matches(ESCAPE))
}

/// The URL of the stream for the file with this relative path.
pub(super) fn stream_url(directory_url: &str, file: &str) -> String {
    let escape = |segment: &str| if is_reserved(segment) { format!("{segment}{ESCAPE}") } else { segment.to_owned() };
    crate::addresses::below(directory_url, &Vec::from_iter(file.split('/').map(escape)).join("/"))
}

/// The relative path of the file whose stream has this path below the directory's.
pub(super) fn file_name(stream: &str) -> String {
    let segments = stream.split('/').map(|it| it.strip_suffix(ESCAPE).filter(|it| is_reserved(it)).unwrap_or(it));
    Vec::from_iter(segments).join("/")
}
