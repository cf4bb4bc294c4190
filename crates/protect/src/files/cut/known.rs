//! The local paths as the cuts last saw them. Only a path that was seen can count as deleted.

use crate::files::entry::{Kind, Stamp, Stat};
use crate::files::name::Name;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Version {
    pub kind: Kind,
    pub stamp: Stamp,
    /// No event has followed its examination, so an equal stamp means equal contents.
    pub is_trusted: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Known {
    paths: BTreeMap<Name, Version>,
    by_inode: BTreeSet<(u64, Name)>,
}

impl Known {
    pub fn paths(&self) -> &BTreeMap<Name, Version> {
        &self.paths
    }

    pub fn insert(&mut self, name: &Name, stat: &Stat) {
        let name = self.paths.get_key_value(name).map_or(name, |(shared, _)| shared).clone();
        self.remove(&name);
        self.by_inode.insert((stat.stamp.inode, name.clone()));
        self.paths.insert(name, Version { kind: stat.kind, stamp: stat.stamp, is_trusted: true });
    }

    pub fn remove(&mut self, name: &Name) -> Option<Version> {
        let version = self.paths.remove(name)?;
        self.by_inode.remove(&(version.stamp.inode, name.clone()));
        Some(version)
    }

    pub fn distrust(&mut self, name: &Name) {
        if let Some(version) = self.paths.get_mut(name) {
            version.is_trusted = false;
        }
    }

    pub fn distrust_changed_since(&mut self, time_ms: u64) {
        for version in self.paths.values_mut().filter(|version| version.stamp.changed_ms() >= time_ms) {
            version.is_trusted = false;
        }
    }

    pub fn is_unchanged(&self, name: &Name, stat: &Stat) -> bool {
        self.paths.get(name).is_some_and(|version| version.is_trusted && version.stamp == stat.stamp)
    }

    pub fn has_inode(&self, name: &Name, inode: u64) -> bool {
        self.paths.get(name).is_some_and(|version| version.stamp.inode == inode)
    }

    pub fn is_directory(&self, name: &Name) -> bool {
        self.paths.get(name).is_some_and(|version| version.kind == Kind::Directory)
    }

    /// The hard links of a file.
    pub fn names_of(&self, inode: u64) -> impl Iterator<Item = &Name> {
        self.by_inode.range((inode, Name::root())..).take_while(move |(it, _)| *it == inode).map(|(_, name)| name)
    }
}
