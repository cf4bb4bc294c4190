//! Tests `db exec --capture` on databases that stock SQLite writes.

mod advice;
#[cfg(target_os = "linux")]
mod bad_blocks;
#[cfg(target_os = "linux")]
mod blank_frames;
mod bucket_disks;
mod buckets;
#[cfg(target_os = "linux")]
mod closing;
#[cfg(target_os = "linux")]
mod containers;
mod coverage;
mod deleted_streams;
mod deployments;
mod differential;
mod directories;
mod divergence;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod downloads;
mod empty_starts;
mod everyday;
mod evidence;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod files;
#[cfg(target_os = "linux")]
mod first_transactions;
mod forms;
mod full_disks;
mod gate;
mod harm;
mod held_responses;
mod hidden_logs;
mod histories;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod idle;
mod leftover_logs;
#[cfg(target_os = "linux")]
mod lost_logs;
#[cfg(target_os = "linux")]
mod mounts;
mod moved_folders;
#[cfg(target_os = "linux")]
mod moves;
mod open_deletions;
mod open_renames;
mod other_keys;
mod outages;
mod overlaps;
#[cfg(target_os = "linux")]
mod pauses;
mod place;
#[cfg(target_os = "linux")]
mod private_folder;
mod programs;
mod protect;
mod rebuilds;
#[cfg(target_os = "linux")]
mod repeated_replacements;
mod replacements;
#[cfg(target_os = "linux")]
mod restores_beside_writer;
mod running;
mod site;
mod starts;
mod stress;
#[cfg(target_os = "linux")]
mod successors;
mod threads;
#[cfg(target_os = "linux")]
mod unsent_removals;
#[cfg(target_os = "linux")]
mod unsent_renames;
mod unsent_rotations;
#[cfg(target_os = "linux")]
mod vacated;
#[cfg(target_os = "linux")]
mod vacated_earlier;
