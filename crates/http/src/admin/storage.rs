//! Renders the metrics of disk use per group and spool, of the scrub (the background check for corruption), and of the
//! object store, which holds "cold" data files.

use crate::core::metrics::{family, label, number};
use highwater_node::{ColdStatus, GroupStatus, Status};

/// Extracts one value from a group's status.
type Number = fn(&GroupStatus) -> u64;

const BY_GROUP: [(&str, &str, &str, Number); 12] = [
    ("highwater_store_file_bytes", "gauge", "Bytes of the group's data files.", |group| group.storage.files),
    ("highwater_store_cold_bytes", "gauge", "Bytes of the group's data files in the object store.", |group| {
        group.storage.cold
    }),
    ("highwater_store_live_bytes", "gauge", "Bytes of streams or messages in the data files.", |group| {
        group.storage.live
    }),
    ("highwater_store_dead_bytes", "gauge", "Reclaimable bytes in data files.", |group| group.storage.dead),
    ("highwater_store_index_bytes", "gauge", "Bytes of the group's index.", |group| group.storage.index),
    ("highwater_store_log_bytes", "gauge", "WAL bytes that the group's next checkpoint frees.", |group| {
        group.storage.log
    }),
    ("highwater_compacted_bytes", "counter", "Bytes copied by compaction.", |group| group.storage.compacted),
    ("highwater_hot_streams", "gauge", "Streams with metadata in memory.", |group| group.hot.streams),
    ("highwater_hot_bytes", "gauge", "Approximate memory used by stream metadata.", |group| group.hot.bytes),
    ("highwater_hot_loads", "counter", "Metadata loads from the index.", |group| group.hot.loads),
    ("highwater_hot_loads_microseconds", "counter", "Microseconds spent loading metadata.", |group| group.hot.loads_us),
    ("highwater_hot_evictions", "counter", "Streams evicted from memory.", |group| group.hot.evictions),
];

/// Appends all storage metrics.
pub(crate) fn render(status: &Status, spools: &[GroupStatus], out: &mut String) {
    for (name, kind, help, of) in BY_GROUP {
        let groups = status.groups.iter().chain(spools);
        family(out, name, kind, help, groups.map(|group| (label("group", group.id), of(group))));
    }
    if let Some(free) = status.disk_free_bytes {
        number(out, "highwater_disk_free_bytes", "gauge", "Free bytes on the data disk.", free);
    }
    let scrub = &status.scrub;
    number(out, "highwater_scrub_bytes", "counter", "Bytes that the scrub has read.", scrub.bytes);
    if let Some(ended_ms) = scrub.last.and_then(|pass| pass.ended_ms) {
        number(
            out,
            "highwater_scrub_ended_seconds",
            "gauge",
            "When the last scrub ended, since the Unix epoch.",
            ended_ms / 1_000,
        );
    }
    let faults = scrub.faults.len() as u64 + scrub.faults_unlisted;
    number(out, "highwater_storage_faults", "gauge", "Known corrupt locations on disk.", faults);
    if let Some(offsite) = &status.offsite {
        super::offsite::render(offsite, out);
    }
    if let Some(cold) = &status.object_store {
        render_cold(cold, out);
    }
}

/// Appends the object store metrics.
fn render_cold(cold: &ColdStatus, out: &mut String) {
    let families: [(&str, &str, &str, u64); 8] = [
        ("highwater_cold_files", "gauge", "Data files in the object store at the last check.", cold.files),
        ("highwater_cold_moved_files", "counter", "Data files that moved to the object store.", cold.moved_files),
        ("highwater_cold_moved_bytes", "counter", "Bytes moved to the object store.", cold.moved_bytes),
        ("highwater_cold_recalled_files", "counter", "Files downloaded for compaction.", cold.recalled_files),
        ("highwater_cold_erased_objects", "counter", "Unused objects deleted.", cold.erased_objects),
        ("highwater_cold_reads_failed", "counter", "Failed object store reads.", cold.reads_failed),
        ("highwater_cold_moves_failed", "counter", "Moves, recalls and deletions that failed.", cold.moves_failed),
        (
            "highwater_cold_failing",
            "gauge",
            "1 while the object store cannot be read or written, else 0.",
            u64::from(cold.failing_since_ms.is_some() || cold.reads_failing),
        ),
    ];
    for (name, kind, help, value) in families {
        number(out, name, kind, help, value);
    }
}
