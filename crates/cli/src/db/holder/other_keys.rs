//! Tells a wrong encryption key from streams that others have put below a directory's URL with their own. It does no I/O.

use highwater_bucket::{Error, Found};
use highwater_sqlite::capture::DirectoryStream;
use std::collections::BTreeSet;
use std::path::Path;

pub(super) fn has_other_key(stream: &Found) -> bool {
    stream.content_type.as_ref().is_err_and(Error::is_mistake)
}

/// Removes the streams of other protected directories that the key cannot read. Returns the paths of any others.
///
/// It fails unless the key reads the stream of the directory's own starts, which shows that it is the right one.
pub(super) fn sort_out(found: &mut Vec<Found>) -> Result<BTreeSet<String>, Error> {
    let own_starts = DirectoryStream::SUFFIX.trim_start_matches('/');
    let is_right = found.iter().any(|stream| stream.path == own_starts && stream.content_type.is_ok());
    let mut unreadable = found.iter().filter(|stream| has_other_key(stream));
    if let Some(Found { content_type: Err(error), .. }) = unreadable.find(|stream| !is_right || stream.path.is_empty())
    {
        return Err(error.clone());
    }
    let unreadable = found.iter().filter(|stream| has_other_key(stream));
    let nested =
        Vec::from_iter(unreadable.filter_map(|it| it.path.strip_suffix(DirectoryStream::SUFFIX)).map(str::to_owned));
    let is_nested = |stream: &Found| nested.iter().any(|folder| Path::new(&stream.path).starts_with(folder));
    found.retain(|stream| !(has_other_key(stream) && is_nested(stream)));
    Ok(found.iter().filter(|stream| has_other_key(stream)).map(|stream| stream.path.clone()).collect())
}
