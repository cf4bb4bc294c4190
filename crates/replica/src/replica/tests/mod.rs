//! The model checks every order of events in a small spool. The other tests cover time, sizes and status.

mod follower;
mod lost_writes;
mod model;
mod node;
mod primary;
