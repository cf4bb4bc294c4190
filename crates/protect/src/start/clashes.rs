//! A stream outlives its database, so a name can have been both a database and a folder of databases. Only the later
//! of the two can be restored to it. A name can also have become a symbolic link to another database, and a
//! folder can have become a file.

use crate::error::Result;
use crate::member::Directory;
use highwater_base::Millis;
use highwater_sqlite::batch::Until;
use highwater_sqlite::capture::{CaptureError, Options};
use highwater_sqlite::replicator::ConnectOptions;
use highwater_sqlite::restore::history;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Removes the earlier files of each such name. Their streams stay.
pub(super) fn resolve(files: &mut BTreeSet<PathBuf>, directory: &Directory, options: &Options) -> Result<()> {
    for file in files.extract_if(.., |file| directory.is_alias(file)) {
        log!("warning: {} is not restored, because a symbolic link has taken its name", directory.name(&file)?.url);
    }
    let folders = files.iter().flat_map(|file| file.ancestors().skip(1));
    let names = BTreeSet::from_iter(folders.filter(|folder| files.contains(*folder)).map(Path::to_owned));
    for name in names {
        let below = Vec::from_iter(files.iter().filter(|file| file.starts_with(&name) && **file != name).cloned());
        let last_commit = |file: &PathBuf| last_commit(&directory.name(file)?.url, options);
        // What is here is never displaced.
        let is_folder = match name.symlink_metadata() {
            Ok(found) => found.is_dir(),
            Err(_) => {
                below.iter().map(last_commit).collect::<Result<Vec<_>>>()?.into_iter().max().flatten()
                    >= last_commit(&name)?
            }
        };
        for file in if is_folder { vec![name.clone()] } else { below } {
            let kind = if is_folder { "folder" } else { "database" };
            log!(
                "warning: {} is not restored, because {} has become a {kind}",
                directory.name(&file)?.url,
                name.display()
            );
            files.remove(&file);
        }
    }
    Ok(())
}

/// Removes and returns the databases below a file, which is here or `will_be_file` after the start.
pub(super) fn leave_out_below_files(
    files: &mut BTreeSet<PathBuf>,
    directory: &Directory,
    will_be_file: impl Fn(&Path) -> bool,
) -> Result<BTreeSet<PathBuf>> {
    let is_file = |path: &&Path| !path.is_dir() && (path.symlink_metadata().is_ok() || will_be_file(path));
    let mut blocked = BTreeSet::new();
    for file in files.iter() {
        if let Some(other) = file.ancestors().skip(1).find(is_file) {
            log!(
                "warning: {} is not restored, because {} is no folder now",
                directory.name(file)?.url,
                other.display()
            );
            blocked.insert(file.clone());
        }
    }
    files.retain(|file| !blocked.contains(file));
    Ok(blocked)
}

fn last_commit(url: &str, options: &Options) -> Result<Option<Millis>> {
    let client = ConnectOptions { client: highwater_client::Options::from_environment(), nodes: options.nodes.clone() };
    Ok(history(url, client, Until::END, 1, &mut |_| ()).map_err(CaptureError::from)?.last.time)
}
