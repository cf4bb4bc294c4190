//! `highwater mark-restored`: declares that a data directory was restored from a backup.

use crate::arguments::MarkRestoredArguments;
use crate::exit::{self, Status};
use crate::output;
use crate::pds;
use crate::serve;
use anyhow::Result;
use highwater_disk::{OsDisk, SystemRandom};
use highwater_host::layout::Paths;
use highwater_node::data_dir::restore_marker::{self, Marked, RestoredError};
use serde::Serialize;

/// What `--json` prints.
#[derive(Serialize)]
struct Report {
    data: String,
    cluster_id: String,
    groups: u32,
    history_pending: bool,
    replaced: bool,
    /// The PDS restore ID, if the directory has a PDS.
    pds: Option<String>,
}

/// Marks the directory as restored, or records that it was moved.
pub fn run(arguments: &MarkRestoredArguments) -> Result<()> {
    let data = arguments.data.as_path();
    let disk = OsDisk::private_in(data);
    let report = |cluster_id, groups, history_pending, replaced| Report {
        data: data.display().to_string(),
        cluster_id,
        groups,
        history_pending,
        replaced,
        pds: None,
    };
    let mut report = if arguments.moved {
        let cluster = restore_marker::moved(&disk, data).map_err(of)?;
        report(cluster.cluster_id, cluster.groups, false, false)
    } else {
        let Marked { cluster_id, groups, again } = restore_marker::mark(&disk, data, &mut SystemRandom).map_err(of)?;
        report(cluster_id, groups, !serve::data::is_member(data), again)
    };
    let accounts = data.join(serve::pds::DIRECTORY);
    if !arguments.moved && Paths::new(&accounts).layout().is_file() {
        // The PDS has its own directory and marker. One command marks both.
        let (id, _) = pds::mark_restored(&accounts, &pds::Lost::default())?;
        report.pds = Some(format!("{id:016x}"));
    }
    if arguments.json {
        return output::json(&report);
    }
    if arguments.moved {
        println!("{}: new location recorded; nothing else changes", report.data);
        return Ok(());
    }
    let earlier = if report.replaced { " (replacing a pending marker)" } else { "" };
    if report.history_pending {
        println!(
            "{}: marked as restored{earlier}. At the next start, every stream in its {} groups gets a new incarnation \
         ID.\nEvery replicated database stops with `history`, even if it lost nothing; see docs/operations/restore.md.",
            report.data, report.groups
        );
    } else {
        println!(
            "{}: marked as restored{earlier}. At the next start this member discards its votes and is rebuilt from the \
             other nodes, which must have a majority without it.",
            report.data
        );
    }
    if report.pds.is_some() && !report.history_pending {
        println!("A replicated PDS is rebuilt too, and announces nothing.");
    } else if report.pds.is_some() {
        println!(
            "The PDS is also marked and will announce every account again. After starting, run: highwater pds \
             announce"
        );
    }
    Ok(())
}

/// Marks a copy as a rehearsal. That of a member could serve only with the original's peers.
pub fn rehearsal(data: &std::path::Path) -> Result<()> {
    if serve::data::is_member(data) {
        return Err(exit::with(
            Status::Wrong,
            "a cluster member's directory cannot be a rehearsal; use `highwater restore --rehearsal`",
        ));
    }
    restore_marker::mark_rehearsal(&OsDisk::private_in(data), data).map_err(of)
}

fn of(error: RestoredError) -> anyhow::Error {
    let status = match &error {
        RestoredError::NoDataDirectory(_) => Status::NotFound,
        RestoredError::InUse(_) => Status::Later,
        RestoredError::ClusterFile(_) | RestoredError::Mark { .. } | RestoredError::Io { .. } => Status::Failed,
    };
    exit::with(status, error.to_string())
}
