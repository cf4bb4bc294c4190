//! The names of data files.

use std::path::{Path, PathBuf};

const PREFIX: &str = "data-";

/// The path of a data file.
pub(crate) fn path(directory: &Path, file: u32) -> PathBuf {
    directory.join(file_name(file))
}

pub(crate) fn file_name(file: u32) -> String {
    format!("{PREFIX}{file:08x}")
}

/// Parses a data file's name into its number.
pub(crate) fn number(name: &str) -> Option<u32> {
    let digits = name.strip_prefix(PREFIX)?;
    let canonical = digits.len() == 8 && digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    canonical.then(|| u32::from_str_radix(digits, 16).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_file_names_are_parsed_strictly() {
        assert_eq!(number("data-0000001f"), Some(31));
        for other in ["data-1f", "data-0000001F", "data-+000001f", "index-0000001f", "data-0000001f.tmp"] {
            assert_eq!(number(other), None, "{other}");
        }
        assert_eq!(path(Path::new("/s"), 31), Path::new("/s/data-0000001f"));
    }
}
