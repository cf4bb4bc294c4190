//! The public paths of the modules, which do not change with their layers.

#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub use crate::commands::{follow, promote, push, rejoin, rollback, verify};
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub use crate::formats::{batch, meta, record};
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub use crate::frontend::{functions, host, vfs};
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub use crate::local::{bind, engine, log, settings};
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub use crate::remote::{branch, catalog, handover, repair, replicator, restore, snapshot};
#[cfg_attr(not(feature = "full-docs"), doc(hidden))]
pub use crate::sys::{ffi, permissions, spawn};

#[doc(hidden)]
pub use crate::formats::{btree, journal_format, wal_format};
#[doc(hidden)]
pub use crate::frontend::capture;
#[doc(hidden)]
pub use crate::local::outbox;
#[doc(hidden)]
pub use crate::remote::pending;
