//! The thread that runs checkpoints, which move data from the WAL into data files. It also deletes unused files and
//! updates the restore marker and the clock jump file.

use super::{PanicGuard, Shard, ShardMessage, Shared};
use crate::api::StorageFault;
use crate::data_dir::clock_jump::ClockJump;
use crate::data_dir::restore_marker::Mark;
use crate::shard::Input;
use highwater_base::GroupId;
use highwater_store::{Checkpoint, CheckpointError, Reclaim};
use highwater_wal::LogReader;
use std::io;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

/// Work that runs off the shard's thread.
pub(crate) enum Work {
    Checkpoint(GroupId, Checkpoint),
    Reclaim(Reclaim),
    /// Remove the restore marker.
    RemoveRestoreMarker,
    ClockJump(Option<ClockJump>),
}

/// Removes the restore marker. A leftover one is harmless, because its history is already recorded.
fn remove_restore_marker(shared: &Shared) {
    if let Err(error) = Mark::remove(shared.disk.as_ref(), &shared.data) {
        tracing::warn!(%error, "cannot remove the restore marker; the next start tries again");
    }
}

/// Records corruption that a checkpoint found.
fn record_corruption(shared: &Shared, group: GroupId, error: &CheckpointError) {
    if error.is_corruption() {
        let file = shared.data.join(if error.is_wal_corruption() { "wal" } else { "store" }).display().to_string();
        let what = error.fault.to_string();
        shared.storage.note(StorageFault {
            group: group.0,
            file,
            position: 0,
            what,
            stream: None,
            snapshot: false,
            from: None,
            to: None,
        });
    }
}

/// Starts the thread. It ends when the last sender of its work is gone.
pub(crate) fn checkpointer(
    log: LogReader,
    queue: mpsc::Receiver<Work>,
    shard: Arc<Shard>,
) -> io::Result<JoinHandle<()>> {
    let run = move || {
        let _guard = PanicGuard { shard: Arc::clone(&shard), name: "checkpointer" };
        while let Ok(work) = queue.recv() {
            match work {
                Work::Reclaim(reclaim) => drop(reclaim),
                Work::RemoveRestoreMarker => remove_restore_marker(shard.shared()),
                Work::ClockJump(jump) => ClockJump::store(jump, &*shard.shared().disk, &shard.shared().data),
                Work::Checkpoint(group, checkpoint) => {
                    let result = checkpoint.run(&log);
                    if let Err(error) = result.as_ref() {
                        record_corruption(shard.shared(), group, error);
                    }
                    shard.post(ShardMessage::Input(Input::Checkpointed { group, result }));
                }
            }
        }
    };
    std::thread::Builder::new().name("checkpointer".to_owned()).spawn(run)
}
