//! Notices that a path of the command line no longer leads to what the run captures, as after `ln -sfn`.
//!
//! The run goes on, because a program that has opened the old target may go on too. But nothing shows which of the two
//! the program writes, so the run is not protected.

use crate::config::Config;
use highwater_client::code::Code;
use highwater_sqlite::capture::Condition;
use highwater_sqlite::engine::Layout;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

/// The paths that lead through a symbolic link.
pub(crate) struct Links {
    /// Each as it was given, and with its target at the start.
    targets: Vec<(PathBuf, PathBuf)>,
    has_warned: AtomicBool,
}

impl Links {
    /// Must follow the creation of a missing directory.
    pub fn of(config: &Config) -> Self {
        let given = [&config.path].into_iter().chain(config.also.iter().map(|(_, path)| path));
        let absolute = given.filter_map(|path| std::path::absolute(path).ok());
        let mut targets = Vec::from_iter(absolute.map(|path| (path.clone(), Layout::of(&path).database)));
        targets.retain(|(path, target)| path != target);
        Self { targets, has_warned: AtomicBool::new(false) }
    }

    /// Why the run is not protected. The first such result is logged.
    pub fn check(&self) -> Option<Condition> {
        // A link that is missing for the moment takes no write.
        let condition = self.targets.iter().find_map(|(path, target)| {
            let now = path.canonicalize().ok().filter(|now| *now != Layout::of(target).database)?;
            let text = format!(
                "{} now leads to {}, but this run replicates {}. If the new one is to replace that, start again with --adopt",
                path.display(),
                now.display(),
                target.display()
            );
            Some(Condition::coded(Code::Uncovered, text))
        });
        let had_warned = self.has_warned.swap(condition.is_some(), Ordering::SeqCst);
        if let Some(condition) = condition.as_ref().filter(|_| !had_warned) {
            log!("warning: not protected: {}", condition.message);
        }
        condition
    }
}
