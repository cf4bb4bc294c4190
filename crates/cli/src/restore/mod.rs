//! `highwater restore`: restores a backup directory, or a restore point in a bucket, into a data directory.

use crate::exit::{self, Status};
use crate::offsite::arguments::PointArguments;
use crate::offsite::{self, Selected};
use crate::output::{self, Progress};
use anyhow::{Context as _, Result};
use highwater_disk::{Disk, OsDisk, SystemRandom};
use highwater_node::backup::{self, Manifest};
use highwater_node::offsite::{Error, Point};
use serde_json::json;
use std::path::Path;
use std::sync::Arc;

pub fn run(backup: &Path, data: &Path, point: &PointArguments, except_damaged: bool, json: bool) -> Result<()> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::private_in(data));
    if let Some(selected) = offsite::select(backup, point)? {
        return from_bucket(&selected, &disk, data, except_damaged, json);
    }
    let total = Manifest::read(&*disk, backup)?.bytes();
    let mut progress = Progress::new("restoring");
    let mut report_progress = |bytes| progress.set(bytes, total);
    let restored = backup::restore(&disk, backup, data, except_damaged, &mut SystemRandom, &mut report_progress)
        .with_context(|| format!("{} was not restored", data.display()))?;
    drop(progress);
    print(&restored.manifest, data, None, 0, json)?;
    crate::backup::report_absent(backup, &restored.manifest.absent)
}

fn from_bucket(selected: &Selected, disk: &Arc<dyn Disk>, data: &Path, except_damaged: bool, json: bool) -> Result<()> {
    let incompleteness = selected.incompleteness();
    if let Some(what) = incompleteness.as_ref().filter(|_| !except_damaged) {
        return Err(exit::with(
            Status::Failed,
            format!("{what}\nPass --except-damaged to accept that, or choose with --point"),
        ));
    }
    let contents = selected.backup.contents();
    let total = contents.bytes();
    let mut progress = Progress::new("restoring");
    let restored = selected.backup.restore(disk, data, &mut SystemRandom, &mut |bytes| progress.set(bytes, total));
    let resumed_bytes = restored.map_err(|error| {
        let advice = if matches!(error, Error::Bucket { .. }) { "; run the command again to continue" } else { "" };
        offsite::failure(error).context(format!("{} was not restored{advice}", data.display()))
    })?;
    drop(progress);
    print(&contents, data, Some(selected.point), resumed_bytes, json)?;
    eprintln!(
        "highwater: start the server and check `highwater status`. A database file that survived continues after `highwater db rejoin FILE`"
    );
    incompleteness.map_or(Ok(()), |what| Err(exit::with(Status::Partly, what)))
}

fn print(manifest: &Manifest, data: &Path, point: Option<Point>, resumed_bytes: u64, json: bool) -> Result<()> {
    if json {
        output::json(&json!({
            "data": data,
            "pds": manifest.has_pds(),
            "cluster_id": manifest.cluster_id,
            "began_ms": manifest.began_ms,
            "files": manifest.files.len(),
            "bytes": manifest.bytes(),
            "absent": manifest.absent,
            "point": point.map(|point| point.id()),
            "resumed_bytes": resumed_bytes,
        }))?;
    } else {
        let mut rows = vec![
            ("data", data.display().to_string()),
            ("cluster", manifest.cluster_id.clone()),
            ("files", manifest.files.len().to_string()),
            ("bytes", output::bytes(manifest.bytes())),
        ];
        rows.extend(point.map(|point| ("point", point.to_string())));
        output::table(&rows)?;
    }
    if manifest.has_pds() {
        eprintln!(
            "highwater: PDS accounts are restored: start the server, read the restore report, and run `highwater pds announce`"
        );
    } else if point.is_none() {
        eprintln!(
            "highwater: this backup holds no PDS accounts; if the server had any, run `highwater pds restore` before starting it"
        );
    }
    Ok(())
}
