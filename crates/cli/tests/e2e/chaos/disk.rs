//! A file system that can be made full without root: a tmpfs in a user namespace, reached through `/proc/PID/root`.

use crate::fixture::{folder, program, text};
use std::io::{Read as _, Write as _};
use std::path::PathBuf;
use std::process::{Child, Stdio};

/// Mounts, and then resizes for each line of input. Prints one byte after each step.
const SCRIPT: &str = r#"mount -t tmpfs tmpfs "$0" && echo && while read -r size; do
    mount --options-mode ignore -o "remount,size=$size" "$0" 2>/dev/null; printf %.1s $?; done"#;

pub struct Disk {
    pub path: PathBuf,
    holder: Child,
    _mount_point: tempfile::TempDir,
}

impl Disk {
    /// `None` if the system forbids user namespaces.
    pub fn mount() -> Option<Self> {
        let (point, mut command) = (folder(), program("unshare"));
        command.args(["--map-root-user", "--mount", "sh", "-c", SCRIPT]).arg(point.path());
        let holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().ok()?;
        let path = format!("/proc/{}/root{}", holder.id(), text(&point.path().canonicalize().ok()?)).into();
        let mut disk = Self { path, holder, _mount_point: point };
        disk.result().map(|_| disk)
    }

    /// Shrinks the file system to what it holds and `free_bytes` more.
    pub fn fill(&mut self, free_bytes: u64) {
        // Shrinking fails if the node allocated more in the meantime.
        crate::fixture::wait_for("the disk to shrink", || {
            let space = rustix::fs::statvfs(&self.path).expect("it is mounted");
            self.resize(&((space.f_blocks - space.f_bfree) * space.f_frsize + free_bytes).to_string())
        });
    }

    pub fn free(&mut self) {
        self.resize("50%").expect("the disk grows");
    }

    fn resize(&mut self, size: &str) -> Option<()> {
        writeln!(self.holder.stdin.as_mut()?, "{size}").ok()?;
        (self.result()? == b'0').then_some(())
    }

    fn result(&mut self) -> Option<u8> {
        let mut byte = [0];
        self.holder.stdout.as_mut()?.read_exact(&mut byte).ok().map(|()| byte[0])
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        drop((self.holder.kill(), self.holder.wait()));
    }
}
