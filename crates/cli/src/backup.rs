//! `highwater backup`: creates and verifies backups of a server.

use crate::arguments::{BackupArguments, BackupCommand};
use crate::exit::{self, Status};
use crate::manage::Server;
use crate::manage::arguments::Target;
use crate::object_store;
use crate::offsite;
use crate::offsite::arguments::PointArguments;
use crate::output::{self, Progress};
use crate::restore::source::{self, Source};
use crate::{addresses, response, setup};
use anyhow::{Context as _, Result};
use bytes::Bytes;
use highwater_api::admin::LeaderVerified;
use highwater_base::Digest;
use highwater_client::{BackupClient, BackupRefused, Client, Options, Verb};
use highwater_disk::{Disk, OsDisk, SystemClock, SystemRandom, system};
use highwater_host::Secrets;
use highwater_node::backup::{self, AbsentGroup, BackupFault, BackupPlan, Copied, CopyError, Findings, Local};
use highwater_node::data_dir::cluster_file::{self, ClusterFile};
use highwater_node::data_dir::rehearsal;
use highwater_node::offsite::{
    Bucket, Error as OffsiteError, ManualBackup, Point, choose, line_changes, upload_manual,
};
use highwater_node::{ColdOptions, Config, Node, OpenError};
use highwater_server::serve::include_pds;
use highwater_sqlite::capture::quoted;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Creates, verifies or lists backups.
pub fn run(mut arguments: BackupArguments, server: &str) -> Result<()> {
    match &arguments.command {
        Some(BackupCommand::Verify { backup, point, json }) => return verify(backup, point, *json),
        Some(BackupCommand::TakeOver { target }) => return offsite::take_over::run(target),
        Some(BackupCommand::List { backup, key, json }) => {
            return offsite::list::run(backup, key.offsite_key_file.as_deref(), *json);
        }
        None => {}
    }
    if let [from, to] = &arguments.url_and_directory[..]
        && !addresses::is_server(from)
        && Path::new(from).exists()
    {
        let files = if Path::new(from).is_dir() { " --files" } else { "" };
        let path = quoted(from);
        let (key, caution) = match &arguments.key.offsite_key_file {
            Some(file) => (format!(" --key-file={}", quoted(file.display())), ""),
            None => (String::new(), " Nothing is encrypted unless you add --key-file."),
        };
        let from = path.clone() + &key + &crate::db::held_push::last_exclusions(from.as_ref());
        let to = if offsite::is_url(to) { quoted(to) } else { "URL".to_owned() };
        return Err(usage_error(format!(
            "this backs up a Highwater server. To store {path} once, run `highwater protect{files} {to} {from} -- true`, \
             and to keep it stored, put your program in place of `true`.{caution} A stopped server's directory needs --data"
        )));
    }
    let Some(to) = arguments.url_and_directory.last_mut().filter(|to| offsite::is_url(to)) else {
        return create(arguments, server, None);
    };
    let bucket =
        offsite::open_for_writing(to, arguments.key.offsite_key_file.as_deref(), arguments.offsite_unencrypted)?;
    // Fail before the copy if the bucket does not work.
    let points_before = bucket.points().map_err(offsite::failure)?;
    let temporary = temporary_directory()?;
    *to = temporary.path().join("backup").display().to_string();
    create(arguments, server, Some(&Destination { bucket, points_before }))
}

struct Destination {
    bucket: Bucket,
    points_before: Vec<Point>,
}

/// Where a backup is verified on its way to or from a bucket.
fn temporary_directory() -> Result<tempfile::TempDir> {
    tempfile::tempdir().context("cannot create a temporary directory; set TMPDIR")
}

/// Uploads a verified backup directory, and returns the ID of its restore point.
fn upload(destination: &Destination, folder: &Path, taken: &TakenBackup) -> Result<String> {
    let Destination { bucket, points_before } = destination;
    let faults = Vec::from_iter(taken.pds_error.clone().map(|why| AbsentGroup { group: "pds".to_owned(), why }));
    let cluster_id = &taken.copied.manifest.cluster_id;
    if rehearsal::is_backup_id(cluster_id)
        && let Err(OffsiteError::OtherCluster { url, owner }) = bucket.check_owner(Some(cluster_id))
    {
        let text = format!(
            "nothing was uploaded: the server is a rehearsal, and {url} holds the backups of cluster {owner}. Back up \
             production instead, or use another prefix"
        );
        return Err(usage_error(text));
    }
    let total = taken.copied.manifest.bytes();
    let mut progress = Progress::new("uploading");
    let mut report = |bytes| progress.set(bytes, total);
    let manual = ManualBackup {
        folder,
        faults: &faults,
        may_lack_jobs: taken.may_lack_jobs,
        points_before: Some(points_before),
    };
    let id =
        upload_manual(bucket, &OsDisk::new(), &manual, &mut SystemRandom, &mut report).map_err(offsite::failure)?;
    drop(progress);
    let points = bucket.points().unwrap_or_default();
    if points.iter().any(|point| point.id() == id && point.is_second()) {
        eprintln!(
            "highwater: the bucket's owner is another server, or has writes that this backup lacks. A restore takes this \
             backup only with --point {id}. If this is the real server, start it with `offsite` and run \
             `highwater backup take-over`"
        );
    } else if matches!(choose(&points, None), Err(OffsiteError::Ambiguous(_))) {
        eprintln!(
            "highwater: the bucket has writes that this backup lacks. Until a server adds a newer point, a restore asks \
             which one you mean; this one is --point {id}"
        );
    } else if let Some(left) = left_behind(bucket, &points, &id) {
        eprintln!(
            "highwater: warning: the newest backup does not continue the one before it. If its server is a copy, such as \
             staging, restore the original with --point {left} and give the copy another prefix. After a real rollback \
             or recovery, restores name that point until you delete it"
        );
    }
    Ok(id)
}

/// The point that the new point `id` does not continue, or that point itself if a later one does not continue it.
fn left_behind(bucket: &Bucket, points: &[Point], id: &str) -> Option<String> {
    let own = points.iter().find(|point| point.id() == id)?;
    let changes = line_changes(bucket, points, &choose(points, None).ok()?).ok()?;
    changes.iter().find(|change| change.at == own.time || change.last == *own).map(|change| change.last.id())
}

fn create(arguments: BackupArguments, server: &str, destination: Option<&Destination>) -> Result<()> {
    let BackupArguments { mut url_and_directory, data, object_store, since, except_damaged, json, .. } = arguments;
    if url_and_directory.last().is_some_and(|to| crate::values::url(to).contains("://")) {
        return Err(usage_error(
            "the last argument is a URL, but the backup directory belongs there: highwater backup URL TO",
        ));
    }
    if data.is_none() && url_and_directory.len() == 1 {
        url_and_directory.insert(0, server.to_owned());
    }
    let mut to = match (&data, &url_and_directory[..]) {
        (Some(_), [to]) | (None, [_, to]) => PathBuf::from(to),
        _ => {
            return Err(usage_error("--data takes exactly one destination: highwater backup --data DIR BACKUP_DIR"));
        }
    };
    let take = |since: Option<&Path>| {
        let taken = match &data {
            Some(data) => {
                let store = object_store.as_deref().map(object_store::open).transpose().map_err(exit::usage_error)?;
                of_directory(data, store.map(ColdOptions::new), &to, since, except_damaged)?
            }
            None => of_server(&url_and_directory[0], &to, since, except_damaged)?,
        };
        // Verify the copy, since a block that is corrupt on the server is corrupt in the backup too.
        let (verified, accounts) = check(&Source::directory(&to)?)?;
        anyhow::Ok((taken, verified, accounts))
    };
    let take_again = |why: &str| {
        eprintln!("highwater: {why}");
        empty(&to).with_context(|| format!("cannot delete the corrupt backup in {}", to.display()))?;
        take(None)
    };
    let (mut taken, mut verified, mut accounts) = take(since.as_deref())?;
    if !verified.faults.is_empty() && taken.copied.shared_bytes > 0 {
        (taken, verified, accounts) =
            take_again("the backup in --since may be corrupt; taking this one again without it")?;
    }
    if data.is_none() && replace_corrupt_leaders(&url_and_directory[0], &verified.faults) {
        (taken, verified, accounts) =
            take_again("a node had corrupt data; taking the backup again from other replicas")?;
    }
    let mut point = None;
    if let Some(destination) = destination {
        if !except_damaged || !verified.faults.iter().all(is_in_data_file) {
            ensure_intact(&to, &verified.faults).context("nothing was uploaded")?;
        }
        point = Some(upload(destination, &to, &taken)?);
        to = destination.bucket.url().into();
    }
    let TakenBackup { copied, pds_error, may_lack_jobs } = taken;
    let instead = pds_error.as_ref().map(|_| "back up the PDS separately with `highwater pds backup`");
    let Copied { manifest, copied_bytes, shared_bytes } = copied;
    if json {
        output::json(&json!({
            "backup": to,
            "point": point,
            "cluster_id": manifest.cluster_id,
            "files": manifest.files.len(),
            "bytes": manifest.bytes(),
            "copied_bytes": copied_bytes,
            "shared_bytes": shared_bytes,
            "streams": verified.streams,
            "absent": manifest.absent,
            "faults": verified.faults,
            "may_lack_jobs": may_lack_jobs,
            "pds_included": accounts,
            "pds_accounts": pds_error.is_none().then_some(0),
            "pds_instead": instead,
        }))?;
    } else {
        output::table(&[
            ("backup", to.display().to_string()),
            ("cluster", manifest.cluster_id.clone()),
            ("streams", verified.streams.to_string()),
            ("files", manifest.files.len().to_string()),
            ("copied", output::bytes(copied_bytes)),
            ("shared", output::bytes(shared_bytes)),
            ("PDS accounts", accounts.to_string()),
        ])?;
    }
    if rehearsal::is_backup_id(&manifest.cluster_id) {
        eprintln!("highwater: this is a backup of a rehearsal, and restores only as one");
    }
    if let Some(why) = &pds_error {
        eprintln!("highwater: PDS accounts are NOT in this backup: {why}");
    }
    if except_damaged {
        report_omissions(&to, &manifest.absent, &verified.faults)?;
    }
    ensure_intact(&to, &verified.faults)?;
    if may_lack_jobs {
        let text = "the backup may lack outbox jobs of its last commits, because the server's checkpoints took over 10 s; \
                    it is otherwise complete. Take another when the server is less busy";
        return Err(exit::with(Status::Partly, text));
    }
    instead.map_or(Ok(()), |instead| Err(exit::with(Status::Partly, instead)))
}

/// Asks the cluster to verify the replicated partitions that are corrupt in a backup. Returns whether any of them
/// has a new leader now.
fn replace_corrupt_leaders(url: &str, faults: &[BackupFault]) -> bool {
    let partitions = faults.iter().filter_map(|fault| fault.file.strip_prefix("store/")?.split('/').next());
    let target = Target { url: crate::values::url(url), key: None, json: false };
    let mut replaced = false;
    for partition in BTreeSet::from_iter(partitions) {
        let body = json!({ "partition": partition });
        let verified =
            Server::new(&target).and_then(|server| server.change(Verb::Post, "/v1/admin/cluster/verify", &body));
        match verified.and_then(|verified| response::parse::<LeaderVerified>(&verified)) {
            Ok(response) => replaced |= response.replaced,
            Err(error) => eprintln!("highwater: cannot look for an intact replica of {partition}: {error}"),
        }
    }
    replaced
}

/// Deletes what this command wrote. The directory itself may be a mount point.
fn empty(directory: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            std::fs::remove_dir_all(path)?;
        } else {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// A backup, and why it lacks the PDS if that failed.
struct TakenBackup {
    copied: Copied,
    pds_error: Option<String>,
    may_lack_jobs: bool,
}

fn usage_error(words: impl Into<String>) -> anyhow::Error {
    exit::with(Status::Wrong, words)
}

/// Copies from a running server.
fn of_server(url: &str, to: &Path, since: Option<&Path>, except_damaged: bool) -> Result<TakenBackup> {
    let url = &crate::values::url(url);
    if !url.starts_with("http://") && !url.starts_with("https://") {
        return Err(usage_error(format!("{url} is not a server URL; use a form such as http://127.0.0.1:4437")));
    }
    // The server makes checkpoints before it responds.
    let timeout = Duration::from_millis(backup::session::IDLE_MS_MAX);
    let client = Client::new(Options { patience: timeout, ..Options::from_environment() })
        .context("cannot set up the HTTP client")?;
    let client = BackupClient::new(client, url);
    let answer = client.begin(except_damaged).or_else(|refused| {
        setup::check(client.client(), url)?;
        Err(backup_error(url, &refused))
    })?;
    let mut plan: BackupPlan = serde_json::from_slice(&answer).context("the server sent an invalid backup manifest")?;
    // A rehearsal of an earlier release gives its backups production's cluster ID.
    let cluster_file =
        (!rehearsal::is_backup_id(&plan.cluster_id) && is_rehearsal(url)).then(|| backup::mark_as_rehearsal(&mut plan));
    let copied = copy(&plan, &Remote { client: &client, id: &plan.id, cluster_file }, to, since);
    if let Err(refused) = client.end(&plan.id) {
        eprintln!(
            "highwater: cannot release the backup on the server, so reclaiming space is delayed by a few minutes: \
             {refused}"
        );
    }
    copied
}

fn is_rehearsal(url: &str) -> bool {
    let status = Server::new(&Target { url: url.to_owned(), key: None, json: false })
        .and_then(|server| server.get("/v1/admin/status"));
    status.is_ok_and(|status| status["node"]["rehearsal"] == true)
}

/// Copies from a stopped server's directory, after the same recovery as at startup.
fn of_directory(
    data: &Path,
    cold: Option<ColdOptions>,
    to: &Path,
    since: Option<&Path>,
    except_damaged: bool,
) -> Result<TakenBackup> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::private_in(data));
    if ClusterFile::read(&*disk, data)?.is_none() {
        return Err(exit::with(Status::NotFound, format!("{} is not a data directory", data.display())));
    }
    crate::serve::data::check_single(data)?;
    // Disable offloading while the directory is open.
    let cold = cold.map(|cold| ColdOptions { local_bytes_max: u64::MAX, ..cold });
    let boot_id = system::boot_id_text(&*disk);
    let config = Config { scrub_bytes_per_second: 0, boot_id, cold, ..Config::new(data) };
    let opened = Node::open(config, Arc::clone(&disk), Arc::new(SystemClock::new()), Box::new(SystemRandom));
    let node = opened.map_err(|error| match error {
        OpenError::InUse(_) => exit::with(
            Status::Later,
            format!("a server is running on {}: give its URL instead of --data, or stop it", data.display()),
        ),
        other => anyhow::Error::new(other).context(format!("cannot open {}", data.display())),
    })?;
    let runtime = tokio::runtime::Runtime::new().context("cannot start the runtime")?;
    let handle = node.handle();
    include_pds(&handle, data, || None);
    let copied =
        runtime.block_on(handle.begin_backup(except_damaged)).context("no backup was taken").and_then(|plan| {
            // A stopped server receives no outbox jobs, so the backup cannot miss any.
            let plan = BackupPlan { may_lack_jobs: false, ..plan };
            let copied = copy(&plan, &Local { handle: &handle, id: &plan.id }, to, since);
            handle.end_backup(&plan.id);
            copied
        });
    node.shutdown().context("the directory was not closed cleanly")?;
    copied
}

fn copy(plan: &BackupPlan, source: &dyn backup::Source, to: &Path, since: Option<&Path>) -> Result<TakenBackup> {
    let plan = &mut plan.clone();
    // A failed PDS must not prevent a backup of the streams.
    let pds_error = backup::pds::extend(plan, source).err();
    let total = plan.files.iter().map(|file| file.bytes).sum();
    let mut progress = Progress::new("copying");
    let copied = backup::copy(plan, source, &OsDisk::private(), to, since, &mut |bytes| progress.set(bytes, total));
    copied.map(|copied| TakenBackup { copied, pds_error, may_lack_jobs: plan.may_lack_jobs }).map_err(|error| {
        match error {
            CopyError::NotEmpty(_) | CopyError::Since(_) => error.into(),
            other => {
                let folder = to.display();
                anyhow::Error::new(other)
                    .context(format!("backup failed; you can delete the partial files in {folder}"))
            }
        }
    })
}

/// A running server.
struct Remote<'a> {
    client: &'a BackupClient,
    id: &'a str,
    /// Replaces the server's.
    cluster_file: Option<Bytes>,
}

impl backup::Source for Remote<'_> {
    fn read(&self, path: &str, offset: u64, length: u64) -> Result<Bytes, String> {
        if let Some(bytes) = self.cluster_file.as_ref().filter(|_| path == cluster_file::NAME) {
            let rest = bytes.slice(bytes.len().min(offset as usize)..);
            return Ok(rest.slice(..rest.len().min(length as usize)));
        }
        self.client.read(self.id, path, offset, length).map_err(|refused| refused.to_string())
    }

    fn digest(&self, path: &str) -> Result<Digest, String> {
        if let Some(bytes) = self.cluster_file.as_ref().filter(|_| path == cluster_file::NAME) {
            return Ok(Digest::of(bytes));
        }
        let digest = self.client.digest(self.id, path).map_err(|refused| refused.to_string())?;
        Digest::parse(&digest).ok_or_else(|| format!("the server sent an invalid digest: {digest}"))
    }
}

fn backup_error(url: &str, refused: &BackupRefused) -> anyhow::Error {
    let (status, words) = match refused.status {
        0 => (Status::Later, format!("{url}: no response ({refused}); {}", setup::NO_RESPONSE)),
        429 | 503 => (Status::Later, format!("{url}: {refused}; no backup was taken")),
        status => (Status::Failed, format!("{url}: {refused}; no backup was taken{}", setup::advice(url, status))),
    };
    exit::with(status, words)
}

/// Verifies a backup, and counts its PDS accounts.
fn check(source: &Source) -> Result<(Findings, u64)> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::private());
    let temporary = source.point().map(|_| temporary_directory()).transpose()?;
    let scratch = temporary.as_ref().map(|temporary| temporary.path().join("backup")).unwrap_or_default();
    let contents = source.reader().describe();
    let total = 2 * contents.bytes();
    let mut progress = Progress::new("checking");
    let verified = backup::verify_from(source.reader(), &disk, &scratch, &mut |bytes| progress.set(bytes, total));
    let (found, folder) = verified.map_err(source::failure)?;
    Ok(if contents.has_pds() { check_pds(&folder, found) } else { (found, 0) })
}

fn check_pds(backup: &Path, mut verified: Findings) -> (Findings, u64) {
    let (accounts, faults) = match crate::pds::check(&backup.join(backup::pds::PREFIX), None) {
        Ok(found) => {
            if found.secrets == Secrets::Unchecked {
                eprintln!(
                    "highwater: the PDS keys are encrypted; a restore needs pds.encryption_file, which is not in the backup"
                );
            }
            (found.accounts, found.faults)
        }
        Err(error) => (0, vec![format!("{error:#}")]),
    };
    verified.faults.extend(faults.into_iter().map(|what| BackupFault { file: "pds".to_owned(), what, stream: None }));
    (verified, accounts)
}

fn verify(backup: &Path, point: &PointArguments, json: bool) -> Result<()> {
    let source = Source::open(backup, point, false)?;
    let manifest = source.reader().describe();
    let (Findings { streams, faults, losses, .. }, accounts) = check(&source)?;
    if json {
        output::json(&json!({
            "backup": backup,
            "point": source.point().map(|point| point.id()),
            "cluster_id": manifest.cluster_id,
            "began_ms": manifest.began_ms,
            "files": manifest.files.len(),
            "bytes": manifest.bytes(),
            "streams": streams,
            "pds_included": accounts,
            "absent": manifest.absent,
            "faults": faults,
            "lost": losses,
        }))?;
    } else {
        output::table(&[
            ("backup", backup.display().to_string()),
            ("cluster", manifest.cluster_id.clone()),
            ("streams", streams.to_string()),
            ("PDS accounts", accounts.to_string()),
            ("files", manifest.files.len().to_string()),
            ("bytes", output::bytes(manifest.bytes())),
            ("faults", faults.len().to_string()),
        ])?;
    }
    if !faults.is_empty() && !losses.is_empty() {
        eprintln!("highwater: a restore would lose:{}", source::list_losses(&losses));
    }
    ensure_intact(backup, &faults)?;
    source.incompleteness(backup).map_or(Ok(()), |what| Err(exit::with(Status::Partly, what)))
}

/// Fails with a list of the backup's corruption, if there is any.
fn ensure_intact(backup: &Path, faults: &[BackupFault]) -> Result<()> {
    if faults.is_empty() {
        return Ok(());
    }
    let words = format!("{} is corrupt in {} places:{}", backup.display(), faults.len(), list_faults(faults));
    Err(exit::with(Status::Differs, words))
}

fn is_in_data_file(fault: &BackupFault) -> bool {
    fault.file.starts_with("store/") && fault.file.contains("/data-")
}

/// Fails with a list of what a backup with `--except-damaged` lacks, if the rest of it can be restored.
fn report_omissions(backup: &Path, absent: &[AbsentGroup], faults: &[BackupFault]) -> Result<()> {
    if !faults.iter().all(is_in_data_file) {
        return Ok(());
    }
    let groups = source::describe_absent(backup, absent).map_or(Ok(()), |what| Err(exit::with(Status::Partly, what)));
    if faults.is_empty() {
        return groups;
    }
    let mut words =
        format!("{} omits damaged data in {} places:{}", backup.display(), faults.len(), list_faults(faults));
    words.push_str("\nThe rest can be restored");
    if let Err(groups) = groups {
        words.push_str(&format!("\n{groups}"));
    }
    Err(exit::with(Status::Partly, words))
}

fn list_faults(faults: &[BackupFault]) -> String {
    let mut words = String::new();
    for BackupFault { file, what, stream } in faults {
        let of = stream.as_ref().map_or(String::new(), |stream| format!(" (stream {stream})"));
        words.push_str(&format!("\n  {file}: {what}{of}"));
    }
    words
}
