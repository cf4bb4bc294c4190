//! The disk that holds local database files.

use highwater_disk::Disk;
use highwater_sqlite::permissions::DatabaseDisk;
use std::sync::Arc;

pub(super) fn disk() -> Arc<dyn Disk> {
    Arc::new(DatabaseDisk::default())
}
