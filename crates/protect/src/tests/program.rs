//! A program that creates, writes, copies, renames, damages and deletes its files.

use super::disk::{Content, Disk, Inode, ROOT};
use crate::tree::classify::with_suffix;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use std::path::{Path, PathBuf};

pub(super) const EXCLUDED: &str = "cache";
/// Another protected directory has the URL of this folder.
pub(super) const NESTED: &str = "staging";
const FOLDERS: [&str; 6] = ["", "", "tenants/eu", "screen-capture", "flood-highwater", EXCLUDED];
const ENDINGS: [&str; 5] = [".db", "", "-journal", "-capture", "\n.db"];

pub(super) struct Program {
    pub random: SplitMix,
    /// It also does what `protect` may stop it for.
    pub is_rough: bool,
    /// Makes names and rows unique.
    count: u64,
}

impl Program {
    pub fn install(seed: u64, disk: &mut Disk) -> Self {
        let mut program = Self { random: SplitMix::new(seed), is_rough: seed % 2 == 1, count: 0 };
        let root = Path::new(ROOT);
        disk.create(&root.join("screen-capture/state.json"), Content::Text);
        disk.create(&root.join(NESTED).join("old.db"), Content::Database(vec![0]));
        for _ in 0..program.random.below(8) {
            program.act(disk);
        }
        program
    }

    pub fn chance(&mut self, percent: u64) -> bool {
        self.random.below(100) < percent
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize].clone()
    }

    fn next(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    fn new_path(&mut self) -> PathBuf {
        if self.is_rough && self.chance(8) {
            return Path::new(ROOT).join(self.pick(&["reused.db", "reused.db", "reused.db", "staging/new.db"]));
        }
        let name = format!("{}{}", self.next(), self.pick(&ENDINGS));
        Path::new(ROOT).join(self.pick(&FOLDERS)).join(name)
    }

    /// Does one thing, and returns its name.
    pub fn act(&mut self, disk: &mut Disk) -> &'static str {
        let is_own = |path: &&PathBuf| disk.inodes[disk.files[*path]].content != Content::Private;
        let is_fixed = |path: &&PathBuf| path.ends_with("state.json") || (path.ends_with("old.db") && !self.is_rough);
        let paths = Vec::from_iter(disk.files.keys().filter(|path| is_own(path) && !is_fixed(path)).cloned());
        if paths.len() < 3 || self.chance(10) {
            let row = self.next();
            let content = self.pick(&[Content::Empty, Content::Text, Content::Database(vec![row])]);
            let inode = disk.create(&self.new_path(), content);
            if self.chance(15) {
                disk.late_rename = Some((inode, self.new_path()));
                return "create and rename";
            }
            return "create";
        }
        let is_deleted = |inode: &usize| disk.inodes[*inode].is_open && disk.path_of(*inode).is_none();
        if let Some(inode) = (0..disk.inodes.len()).find(is_deleted).filter(|_| self.chance(15)) {
            return self.use_deleted(&mut disk.inodes[inode]);
        }
        let path = self.pick(&paths);
        let inode = disk.files[&path];
        let may_move = self.is_rough || !disk.inodes[inode].is_open;
        // Its last commits are still in the old name's `-wal`, so opening it now stops the program.
        let has_wal = |name: &PathBuf| *name != path && disk.files.contains_key(&with_suffix(name, "-wal"));
        let is_just_renamed = disk.inodes[inode].names.iter().any(has_wal);
        match (self.random.below(20), disk.rows(inode).cloned()) {
            (0, Some(_)) if self.chance(50) => {
                let target = self.new_path();
                let download = disk.create(&target, Content::Database(Vec::new()));
                disk.notify(&target, true);
                disk.inodes[download].is_unfinished = true;
                disk.inodes[download].has_copier = self.chance(50);
                "download"
            }
            (14..17, Some(rows)) if rows.is_empty() => self.finish_download(disk, &path),
            (0, Some(rows)) => {
                disk.create(&self.new_path(), Content::Partial(rows));
                "copy"
            }
            (1..4, _) if may_move => {
                self.rename(disk, &path);
                "rename"
            }
            (4..6, _) if may_move => {
                disk.unlink(&path);
                "delete"
            }
            (6, Some(_)) if self.is_rough => {
                disk.inodes[inode].content = Content::Text;
                disk.notify(&path, true);
                "damage"
            }
            (7..12, _) => {
                disk.inodes[inode].is_open = false;
                disk.inodes[inode].has_copier = false;
                disk.notify(&path, false);
                "close"
            }
            (12..14, _) => {
                disk.open(&path);
                "read"
            }
            _ if is_just_renamed && !self.is_rough => "wait",
            _ => self.commit(disk, &path),
        }
    }

    fn finish_download(&mut self, disk: &mut Disk, path: &Path) -> &'static str {
        let is_member = disk.files.contains_key(&with_suffix(path, "-wal"));
        let inode = &mut disk.inodes[disk.files[path]];
        inode.content = Content::Database(vec![self.next()]);
        inode.is_unfinished = false;
        if inode.has_copier && !is_member {
            return "finish through a mapping";
        }
        disk.notify(path, true);
        "finish a download"
    }

    /// Neither causes an event.
    fn use_deleted(&mut self, inode: &mut Inode) -> &'static str {
        match &mut inode.content {
            Content::Database(rows) if self.chance(50) => {
                rows.push(self.next());
                "commit after a deletion"
            }
            _ => {
                inode.is_open = false;
                "close after a deletion"
            }
        }
    }

    pub fn rename(&mut self, disk: &mut Disk, path: &Path) {
        if let Some(inode) = disk.unlink(path) {
            disk.link(&self.new_path(), inode);
        }
    }

    /// Renames a database, and gives its name to a new one.
    pub fn rotate(&mut self, disk: &mut Disk, path: &Path) {
        self.rename(disk, path);
        disk.create(path, Content::Database(vec![self.next()]));
    }

    /// Any file can become a database. It keeps no journal, and stays open, so that only the write itself shows.
    /// An unfinished download stays unfinished, and its journal comes and goes.
    fn commit(&mut self, disk: &mut Disk, path: &Path) -> &'static str {
        let inode = &mut disk.inodes[disk.files[path]];
        let mut rows = match &inode.content {
            Content::Database(rows) | Content::Partial(rows) => rows.clone(),
            _ => Vec::new(),
        };
        rows.push(self.next());
        inode.content = Content::Database(rows);
        inode.is_open = true;
        inode.has_copier = false;
        let is_unfinished = inode.is_unfinished;
        let wal = with_suffix(path, "-wal");
        disk.notify(if disk.files.contains_key(&wal) { &wal } else { path }, true);
        if is_unfinished {
            disk.notify(&with_suffix(path, "-journal"), false);
            return "commit to a download";
        }
        "commit"
    }
}
