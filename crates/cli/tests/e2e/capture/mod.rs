//! Tests `db exec --capture` on databases that stock SQLite writes.

mod gate;
mod running;
mod site;
mod starts;
mod stress;
