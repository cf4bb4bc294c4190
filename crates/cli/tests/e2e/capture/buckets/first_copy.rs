//! Until a database is copied, nothing of it is in its stream, so another machine could take that.

use super::*;
use crate::capture::site::compile_faults;
use std::time::Duration;

/// The path and the flags of each form of `protect`.
const FORMS: [&[&str]; 3] = [&["data/app.db"], &["data/"], &["data/", "--files"]];

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn program_waits_for_the_first_copy_of_a_large_database() {
    for form in FORMS {
        let machine = Machine::with_directory();
        fs::create_dir(machine.path("data")).unwrap();
        let sql = format!("{CREATE}; CREATE TABLE blobs AS SELECT zeroblob(17000000) AS b; PRAGMA journal_mode=WAL");
        stock_write(&machine.path("data/app.db"), &sql);
        fs::write(machine.path("stall"), "").unwrap();
        let faults = compile_faults(machine.path("faults.so"));
        let program = ["--", "sh", "-c", "test ! -e stall"];
        let mut command = machine.command(&[&["protect", "URL"], form, &program].concat());
        let mut running = Running::spawn(command.env("LD_PRELOAD", faults).env("COPY_FLAG", machine.path("stall")));
        std::thread::sleep(Duration::from_secs(1));
        running.assert_running();

        fs::remove_file(machine.path("stall")).unwrap();
        running.ends(0, "");
    }
}
