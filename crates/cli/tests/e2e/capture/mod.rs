//! Tests `db exec --capture` on databases that stock SQLite writes.

mod advice;
mod buckets;
mod directories;
mod evidence;
mod gate;
mod harm;
mod histories;
mod protect;
mod rebuilds;
mod running;
mod site;
mod starts;
mod stress;
