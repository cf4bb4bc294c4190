//! `highwater pds backup`, `restore` and `verify`.

use super::restored::{self, Lost};
use crate::exit::{self, Status};
use crate::manage::arguments::Target;
use crate::manage::{Server, text};
use crate::{output, response};
use anyhow::{Context as _, Result};
use highwater_base::Random as _;
use highwater_client::Verb;
use highwater_client::settings_file;
use highwater_disk::{Disk, OsDisk, SystemClock, SystemRandom};
use highwater_host::layout::Paths;
use highwater_host::{Dependencies, OpenError, Secrets, Verified};
use highwater_node::backup::pds::PREFIX;
use highwater_node::backup::{PdsDirectory, Reader as _, restore_files};
use highwater_node::data_dir::rehearsal;
use highwater_pds::restore::Marker;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Asks a running server to back up its PDS.
pub fn backup(to: &Path, target: &Target) -> Result<()> {
    let to = std::path::absolute(to).with_context(|| format!("{} is not a directory", to.display()))?;
    let created = Server::new(target)?.change(Verb::Post, "/v1/pds/backup", &json!({ "to": to }))?;
    if target.json {
        return output::json(&created);
    }
    let created: highwater_api::pds::Backup = response::parse(&created)?;
    output::table(&[
        ("backup", text(&created.backup)),
        ("files", text(&created.files)),
        ("bytes", output::bytes(created.bytes)),
    ])
}

/// Copies a backup into a data directory and marks it as restored. The data is verified both before and after copying.
pub fn restore(backup: &Path, data: &Path, lost: &Lost, encryption_file: Option<&Path>, json: bool) -> Result<()> {
    if !Paths::new(backup).layout().is_file() {
        let message = format!("{} is not a PDS backup: pds.layout is missing", backup.display());
        return Err(exit::with(Status::NotFound, message));
    }
    let directory = data.join("pds");
    restored::refuse_in_use(&directory)?;
    let is_rehearsal = is_of_rehearsal(backup)?;
    if is_rehearsal && crate::serve::data::is_member(data) {
        let message = format!(
            "nothing was restored: {} was taken from a rehearsal, and a cluster member cannot become one. Use a backup \
             of production",
            backup.display()
        );
        return Err(exit::with(Status::Wrong, message));
    }
    // `highwater restore` leaves a marker without an ID until the first start.
    let marker = settings_file::read(Paths::new(&directory).marker());
    let unstarted = marker.is_ok_and(|bytes| Marker::parse(&bytes).is_ok_and(|marker| marker.id.is_none()));
    if !unstarted && !restored::is_empty(&directory)? {
        let message = format!(
            "{} is not empty: move it away first, and keep it until you have checked the restore",
            directory.display()
        );
        return Err(exit::with(Status::Failed, message));
    }
    let found = check(backup, encryption_file).and_then(|found| check_faults(backup, &found).map(|()| found));
    let found = found.context("nothing was restored, and nothing was changed")?;
    let disk = OsDisk::private_in(data);
    if unstarted {
        let aside = data.join(format!("pds.replaced-{:08x}", SystemRandom.next_u64() as u32));
        disk.rename(&directory, &aside).with_context(|| format!("cannot move {} aside", directory.display()))?;
        eprintln!(
            "highwater: moved the previously restored PDS to {}; delete it once this restore works",
            aside.display()
        );
    }
    if is_rehearsal {
        highwater_disk::create_directory_durably(&disk, &directory)?;
        rehearsal::mark(&disk, &directory)?;
        eprintln!(
            "highwater: {} was taken from a rehearsal, so {} is now a rehearsal: its server calls nothing outside and \
             uploads no backup. To undo that, move {} away and restore a backup of production",
            backup.display(),
            data.display(),
            directory.display()
        );
    }
    let copied = copy_all(&disk, backup, data);
    let (files, bytes) = copied
        .with_context(|| format!("{} was not restored; you can delete the partial files", directory.display()))?;
    let (id, _) = restored::mark(&directory, lost)?;
    let checked = check(&directory, encryption_file).and_then(|found| check_faults(&directory, &found));
    if let Err(error) = checked {
        // Remove the layout file, so that no server starts on the bad copy.
        disk.remove(&Paths::new(&directory).layout())?;
        disk.sync_directory(&directory)?;
        let message = format!(
            "{error:#}\nThe backup is intact, but the restored files failed verification. Check the disk of {}, \
             delete the partial files and retry",
            directory.display()
        );
        return Err(exit::with(Status::Differs, message));
    }
    restored::replace_in_cluster(data, "this PDS replaces the cluster's on every node")?;
    let id = format!("{id:016x}");
    if json {
        return output::json(&json!({
            "directory": directory,
            "files": files,
            "bytes": bytes,
            "id": id,
            "accounts": found.accounts,
            "records": found.records,
            "secrets_checked": found.secrets != Secrets::Unchecked,
        }));
    }
    output::table(&[
        ("directory", directory.display().to_string()),
        ("files", files.to_string()),
        ("bytes", output::bytes(bytes)),
        ("accounts", found.accounts.to_string()),
        ("records", found.records.to_string()),
        ("secrets", secrets_of(&found)),
        ("restore", id),
    ])?;
    eprintln!("highwater: start the server, read the restore report, and run highwater pds announce");
    Ok(())
}

/// Whether PDS files are a rehearsal's backup, or are inside a rehearsal's data directory.
fn is_of_rehearsal(backup: &Path) -> Result<bool> {
    let backup = backup.canonicalize()?;
    let data = backup.parent().filter(|_| backup.ends_with(PREFIX));
    let is_marked = |directory| rehearsal::is_marked(&OsDisk::new(), directory);
    Ok(is_marked(&backup)? || data.map(is_marked).transpose()? == Some(true))
}

/// Copies all files, the layout file last. Returns the number of files and bytes.
fn copy_all(disk: &OsDisk, backup: &Path, data: &Path) -> Result<(usize, u64)> {
    let reader = PdsDirectory::open(&(Arc::new(OsDisk::new()) as Arc<dyn Disk>), backup)?;
    let contents = reader.describe();
    let total = contents.bytes();
    let layout = Paths::new(Path::new(PREFIX)).layout();
    let mut progress = output::Progress::new("restoring");
    restore_files(&reader, disk, data, &|path| Path::new(path) != layout, &mut |bytes| progress.set(bytes, total))?;
    restore_files(&reader, disk, data, &|path| Path::new(path) == layout, &mut drop)?;
    Ok((contents.files.len(), total))
}

/// Verifies a directory without changing it.
pub fn check(directory: &Path, encryption_file: Option<&Path>) -> Result<Verified> {
    let sealer = encryption_file.map(crate::config::load_cipher).transpose()?;
    // Verification does not depend on the zone (the PDS's domain), so any value will do.
    let options = highwater_host::Options::new(directory, "localhost:1");
    let dependencies = Dependencies {
        disk: Arc::new(OsDisk::new()),
        clock: Arc::new(SystemClock::new()),
        random: Box::new(SystemRandom),
        sealer,
    };
    highwater_host::verify(options, dependencies).map_err(|error| {
        let status = match &error {
            error if error.is_in_use() => {
                let message = format!("{} is in use by a running server; stop it first", directory.display());
                return exit::with(Status::Later, message);
            }
            OpenError::Key(_) => Status::Wrong,
            error if error.is_later_version() => Status::Failed,
            _ => Status::Differs,
        };
        exit::with(status, format!("{}: {error}", directory.display()))
    })
}

/// Returns an error that lists every fault, if there is any.
fn check_faults(directory: &Path, found: &Verified) -> Result<()> {
    if found.faults.is_empty() {
        return Ok(());
    }
    let list: String = found.faults.iter().map(|fault| format!("\n  {fault}")).collect();
    let message = format!("{} is corrupt in {} places:{list}", directory.display(), found.faults.len());
    Err(exit::with(Status::Differs, message))
}

fn secrets_of(found: &Verified) -> String {
    match found.secrets {
        Secrets::Opened(count) => format!("{count}, all valid"),
        Secrets::Unchecked => "NOT CHECKED: they are encrypted; pass --encryption-file".to_owned(),
    }
}

/// Verifies a backup or a stopped server's PDS directory.
pub fn verify(directory: &Path, encryption_file: Option<&Path>, json: bool) -> Result<()> {
    let directory: PathBuf = restored::directory(directory)?;
    let found = check(&directory, encryption_file)?;
    if json {
        let opened = match found.secrets {
            Secrets::Opened(count) => Some(count),
            Secrets::Unchecked => None,
        };
        output::json(&json!({
            "directory": directory,
            "accounts": found.accounts,
            "repositories": found.repositories,
            "records": found.records,
            "events": found.frames,
            "ceiling": found.ceiling,
            "blobs": found.blobs,
            "secrets_checked": opened.is_some(),
            "secrets": opened,
            "faults": found.faults,
        }))?;
    } else {
        output::table(&[
            ("directory", directory.display().to_string()),
            ("accounts", found.accounts.to_string()),
            ("repositories", found.repositories.to_string()),
            ("records", found.records.to_string()),
            ("events", found.frames.to_string()),
            ("highest number", found.ceiling.to_string()),
            ("blobs", found.blobs.to_string()),
            ("secrets", secrets_of(&found)),
            ("faults", found.faults.len().to_string()),
        ])?;
    }
    check_faults(&directory, &found)
}
