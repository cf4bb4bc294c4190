//! Pairs each database with its stream.

use super::arguments::Arguments;
use crate::exit::{self, Status};
use anyhow::Result;
use highwater_sqlite::engine::Layout;
use std::path::{Path, PathBuf};

/// A database and its stream.
pub(super) struct Named {
    pub url: String,
    pub file: PathBuf,
}

/// `first`, and those of `--also`.
pub(super) fn on_command_line(arguments: &Arguments, first: Option<(&str, &Path)>) -> Result<Vec<Named>> {
    let mut named: Vec<Named> = Vec::new();
    for (url, file) in first.into_iter().chain(arguments.also.iter().map(|(url, file)| (&**url, &**file))) {
        let file = Layout::of(&std::path::absolute(file)?).database;
        if named.iter().any(|earlier| earlier.url == url || earlier.file == file) {
            let text = format!("{url} or {} is named twice; each database needs its own stream", file.display());
            return Err(exit::with(Status::Wrong, text));
        }
        named.push(Named { url: url.to_owned(), file });
    }
    Ok(named)
}
