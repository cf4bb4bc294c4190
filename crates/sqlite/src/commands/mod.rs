//! What `highwater db` does with a whole database.
//!
//! - `push`: sends pending commits and jobs
//! - `promote`: a standby becomes the writer
//! - `rollback`: an earlier state as a new commit
//! - `rejoin`: continues the stream after the server was restored
//! - `verify`: compares a database with its stream
//! - `follow`: keeps a plain file current

pub mod follow;
pub mod promote;
pub mod push;
pub mod rejoin;
pub mod rollback;
pub mod verify;
