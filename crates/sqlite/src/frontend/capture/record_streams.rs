//! Tells the small streams of records from the databases beside them, when a lost root hides their content types.

use super::catalog_stream::CatalogStream;
use super::context::{CaptureError, Options};
use super::directory::DirectoryStream;
use super::writer::WriterStream;
use super::{access, directory, writer};

/// The content type of the stream of records that belongs at `url`. `None` if a database or a catalog does.
/// # Errors
/// The stream above it cannot be read.
pub fn record_content_type(url: &str, options: &Options) -> Result<Option<&'static str>, CaptureError> {
    if url.ends_with(DirectoryStream::SUFFIX) {
        return Ok(Some(directory::CONTENT_TYPE));
    }
    if url.ends_with(WriterStream::SUFFIX) {
        return Ok(Some(writer::CONTENT_TYPE));
    }
    // A directory may hold a database of that name.
    let Some(above) = url.strip_suffix(access::STREAM_SUFFIX) else { return Ok(None) };
    let stream = CatalogStream::new(above, options)?;
    let is_below_database = match stream.is_catalog()? {
        Some(is_catalog) => !is_catalog,
        None => stream.head()?.is_some() && !DirectoryStream::exists(above, options)?,
    };
    Ok(is_below_database.then_some(access::CONTENT_TYPE))
}
