//! Tests `db exec --capture` on databases that stock SQLite writes.

mod advice;
mod buckets;
mod coverage;
mod deployments;
mod differential;
mod directories;
mod empty_starts;
mod everyday;
mod evidence;
mod forms;
mod gate;
mod harm;
mod histories;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod idle;
mod place;
mod programs;
mod protect;
mod rebuilds;
mod replacements;
mod running;
mod site;
mod starts;
mod stress;
