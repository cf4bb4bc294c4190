//! Commands in a process that can start no thread.

use super::place::{Kind, Place};
use super::site::CREATE;
use crate::fixture::ProcessOutput;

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
