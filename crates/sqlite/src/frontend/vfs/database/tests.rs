//! The locks of two connections to one database.

use super::*;
use crate::local::engine::tests::host;

#[test]
fn reader_waits_for_the_recovery_of_a_background_connection() {
    let disk = host::disk(0);
    host::bind_new(&disk);
    let database = Database::new(host::dyn_disk(&disk), host::open(&disk).unwrap());
    let (background, application) = (database.connect(1), database.connect(2));
    let recovery = Slots::range(SLOT_RECOVER, 1).unwrap();
    database.lock_exclusive_in_background(background, recovery, Synchronous::Normal).unwrap();
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| database.lock_shared(application, recovery));
        std::thread::sleep(Duration::from_millis(20));
        database.release(background, recovery);
        assert!(reader.join().unwrap().is_ok());
    });
}
