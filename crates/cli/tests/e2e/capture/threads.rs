//! Commands in a process that can start no thread.

use super::gate::{Gated, assert_silent, line, respond};
use super::place::{Kind, Place};
use super::site::{CREATE, Running, compile_faults, insert};
use crate::content::stock_write;
use crate::fixture::{ProcessOutput, wait_for};
use std::fs;

/// No address space holds a stack of this size. Unlike a limit on tasks, this also restricts root.
const STACK_BYTES: usize = usize::MAX / 4;

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commands_succeed_or_fail_cleanly_without_threads() {
    for kind in [Kind::S3, Kind::Folder, Kind::Server] {
        let place = Place::new(kind);
        place.sql("URL data/ --files", "data/app.db", CREATE).ok();
        let run = |line: &str| {
            let mut command = place.command(line);
            // An address would need no lookup.
            let endpoint = command.get_envs().find(|(name, _)| *name == "AWS_ENDPOINT_URL_S3").and_then(|it| it.1);
            if let Some(endpoint) = endpoint.map(|it| it.to_string_lossy().replace("127.0.0.1", "localhost")) {
                command.env("AWS_ENDPOINT_URL_S3", endpoint);
            }
            ProcessOutput::of(command.env("RUST_MIN_STACK", STACK_BYTES.to_string()), b"")
        };
        assert!(run("db list URL/").ok().contains("app.db"));
        for line in ["db status URL", "db verify URL", "db restore URL new/", "protect URL data/ -- true"] {
            let output = run(line);
            assert!(output.status <= 1 && !output.stderr.contains("panicked"), "{line}: {}", output.stderr);
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn run_outlasts_a_shortage_of_threads_and_is_not_protected_meanwhile() {
    let place = Place::new(Kind::Folder);
    place.sql("URL data/", "data/app.db", CREATE).ok();
    let (library, flag) = (compile_faults(place.path("faults.so")), place.path("no-threads"));
    let mut gated = Gated::of(|gate| {
        Running::ready(
            place.command("protect URL data/").args(gate).env("LD_PRELOAD", &library).env("THREAD_FLAG", &flag),
        )
    });
    wait_for("the database to sleep", || {
        let threads = fs::read_dir(format!("/proc/{}/task", gated.capture.process.id())).unwrap().flatten();
        let mut names = threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());
        (!names.any(|name| name.starts_with("highwater-capt"))).then_some(())
    });
    fs::write(&flag, "").unwrap();
    stock_write(&place.path("data/app.db"), &insert(2));
    stock_write(&place.path("data/new.db"), CREATE);
    let client = respond(&gated);
    gated.capture.wait_for("new.db is not captured until a thread can be started");
    place.run("db status --check data").fails(5, &["not protected"]);
    assert_silent(&client);

    fs::remove_file(&flag).unwrap();
    assert_eq!(line(&client).unwrap(), "saved\n");
    assert_eq!(["URL/app.db", "URL/new.db"].map(|url| place.restored(url)), ["1,2", "1"]);
    wait_for("protection", || (place.run("db status --check data").status == 0).then_some(()));
    gated.capture.stop();
}
