//! Checks of the data directory before it is opened: its cluster, permissions and lock.

use crate::exit::{self, Status};
use highwater_disk::{Disk as _, OpenMode, OsDisk};
use highwater_http::problems::node::RUNS_ON_NODE;
use highwater_node::OpenError;
use highwater_node::data_dir::cluster_file::ClusterFile;
use highwater_node::data_dir::member::{self, Member};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// A warning if other users can access the directory.
pub fn permissions_warning(data: &Path) -> Option<String> {
    let mode = std::fs::metadata(data).ok()?.mode() & 0o777;
    let shown = data.display();
    (mode & 0o077 != 0)
        .then(|| format!("other users of this machine can access {shown} (mode {mode:04o}); run chmod 700 {shown}"))
}

/// Whether the directory is missing, or has yet to be initialized.
pub(super) fn is_empty(data: &Path) -> bool {
    !data.exists() || highwater_node::open::check_joinable(&OsDisk::new(), data).is_ok()
}

/// Whether the directory is a cluster member's.
pub fn is_member(data: &Path) -> bool {
    data.join(member::NAME).exists()
}

/// Rejects a member's directory for a command that would open it alone.
pub fn check_single(data: &Path) -> anyhow::Result<()> {
    if !is_member(data) {
        return Ok(());
    }
    let advice = "Give the URL of a running node instead of --data";
    Err(exit::with(
        Status::Wrong,
        format!("{} is a cluster member's directory, and this needs a majority. {advice}", data.display()),
    ))
}

/// Why a node must not open or create the PDS in its directory.
#[derive(Debug, thiserror::Error)]
pub(super) enum PdsAbsence {
    #[error("{RUNS_ON_NODE} {0}")]
    OnNode(u64),
    #[error(
        "the PDS was on a lost disk. Stop this node and run `highwater pds restore`, or `highwater pds forget` to start empty"
    )]
    Lost,
}

/// The reason why node `node` must not open or create the PDS in this directory, if there is one.
pub fn pds_absent(data: &Path, node: u64) -> std::io::Result<Option<String>> {
    Ok(pds_absence(data, node)?.map(|why| why.to_string()))
}

pub(super) fn pds_absence(data: &Path, node: u64) -> std::io::Result<Option<PdsAbsence>> {
    if let Some(member) = Member::read(&OsDisk::new(), data)?.filter(|member| member.pds_node != node) {
        return Ok(Some(PdsAbsence::OnNode(member.pds_node)));
    }
    let present =
        OsDisk::new().list(&data.join(highwater_node::backup::pds::PREFIX)).is_ok_and(|names| !names.is_empty());
    Ok((!present && data.join(member::NAME_PDS_LOST).exists()).then_some(PdsAbsence::Lost))
}

/// Rejects a directory that does not belong to the cluster `expected`.
pub fn check_cluster(data: &Path, expected: &str) -> anyhow::Result<()> {
    let found = match ClusterFile::read(&OsDisk::new(), data)? {
        Some(file) if file.cluster_id == expected => return Ok(()),
        Some(file) => format!("belongs to cluster {}", file.cluster_id),
        None => "holds no data. Mount its disk, or run `highwater cluster replace` if the disk is lost".to_owned(),
    };
    Err(exit::with(Status::Wrong, format!("cluster_id is {expected}, but {} {found}", data.display())))
}

/// Whether another process has the directory open.
///
/// # Errors
/// If this user could not open it.
pub fn in_use(data: &Path) -> anyhow::Result<bool> {
    if !data.exists() {
        return Ok(false);
    }
    if !data.is_dir() {
        return Err(exit::with(
            Status::Wrong,
            format!("{} is a file; the data setting must be a directory", data.display()),
        ));
    }
    let disk = OsDisk::new();
    let looked = match disk.open(&data.join("lock"), OpenMode::Write) {
        Ok(lock) => lock.try_lock().map(|free| !free),
        // It has never been opened, so check the permissions of the directory itself.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let access = rustix::fs::Access::WRITE_OK | rustix::fs::Access::READ_OK | rustix::fs::Access::EXEC_OK;
            rustix::fs::access(data, access).map(|()| false).map_err(std::io::Error::from)
        }
        Err(error) => Err(error),
    };
    looked.map_err(|error| {
        let advice = if is_denied(&error) { advice(data) } else { String::new() };
        exit::with(Status::Failed, format!("cannot open {}: {error}{advice}", data.display()))
    })
}

/// The error for a directory that did not open, with advice where the cause gives none.
pub fn open_error(data: &Path, error: OpenError) -> anyhow::Error {
    let shown = data.display();
    match &error {
        OpenError::InUse(_) => exit::with(Status::Later, format!("cannot open {shown}: {error}")),
        OpenError::Io { error: system, .. } if is_denied(system) => {
            exit::with(Status::Failed, format!("cannot open {shown}: {error}{}", advice(data)))
        }
        OpenError::Io { .. } if data.is_file() => {
            exit::with(Status::Wrong, format!("{shown} is a file; the data setting must be a directory"))
        }
        _ => anyhow::Error::new(error).context(format!("cannot open {shown}")),
    }
}

fn is_denied(error: &std::io::Error) -> bool {
    error.kind() == ErrorKind::PermissionDenied
}

/// Advice for a directory, or files in it, that another user owns.
fn advice(data: &Path) -> String {
    let (shown, own) = (data.display(), rustix::process::geteuid().as_raw());
    match std::fs::metadata(data).map(|found| found.uid()) {
        Ok(owner) if owner == own => format!(
            ". The directory belongs to this user ({own}), but some of its files do not; as root, run chown -R {own} \
             {shown}"
        ),
        Ok(owner) => format!(
            ". The directory belongs to user {owner}, but this process runs as user {own}; use `sudo -u '#{owner}'`, \
             or as root run chown -R {own} {shown}"
        ),
        Err(_) => format!(". User {own} lacks permission to create or enter it"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn only_a_directory_open_to_others_gets_a_warning() {
        let folder = tempfile::tempdir().unwrap();
        let mode = |mode| {
            std::fs::set_permissions(folder.path(), std::fs::Permissions::from_mode(mode)).unwrap();
            permissions_warning(folder.path())
        };
        assert_eq!(mode(0o700), None);
        for wide in [0o755, 0o750, 0o701] {
            let warning = mode(wide).unwrap();
            assert!(warning.contains("chmod 700") && warning.contains(&format!("{wide:04o}")), "{warning}");
        }
        assert_eq!(permissions_warning(&folder.path().join("none")), None);
    }

    #[test]
    fn locked_directory_is_distinguished_from_unlocked_and_from_a_file() {
        let folder = tempfile::tempdir().unwrap();
        assert!(!in_use(folder.path()).unwrap(), "an empty directory is not in use");
        let lock = OsDisk::new().open(&folder.path().join("lock"), OpenMode::Create).unwrap();
        assert!(!in_use(folder.path()).unwrap());
        assert!(lock.try_lock().unwrap());
        assert!(in_use(folder.path()).unwrap());
        assert!(in_use(&folder.path().join("lock")).unwrap_err().to_string().contains("is a file"));
        assert!(!in_use(&folder.path().join("none")).unwrap());
    }
}
