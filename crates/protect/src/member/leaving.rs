//! Ends the captures of members that the program has deleted, renamed or replaced.
//!
//! The driver does only the local part. Each member sends its last commits on a thread of its own, which can last as long
//! as an outage. Meanwhile other members leave and join, even under the same name.

use super::{Database, Launcher, Named, Registry, successors};
use crate::inventory::DirectoryRecord;
use crate::leftovers::is_surrounded_by_changes;
use crate::tree::classify::{CAPTURE_SUFFIX, SQLITE_SUFFIXES, is_database, is_gone, with_suffix};
use crate::tree::files::OsFiles;
use highwater_base::Lock as _;
use highwater_parallel::spawn_with;
use highwater_sqlite::capture::{Departure, key_flag, quoted};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

/// A program that moves or deletes a database does so file by file, and fails if capture removes one first.
const REMOVAL_PAUSE: Duration = Duration::from_millis(50);
/// It may also close the database only afterwards, as by starting itself again.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// A member that has left, and is not concluded.
pub(crate) struct Left {
    pub database: Arc<Database>,
    /// As it was when the member left. Its stream may have grown since.
    departure: Option<Departure>,
    /// The program was still changing the folder around it.
    was_busy: bool,
    /// The catalog records its deletion.
    is_in_catalog: bool,
    /// Its number in the order of uploads.
    place: u64,
    /// `false` until it has a thread.
    is_sending: bool,
}

/// What the thread of such a member needs.
struct Sending {
    database: Arc<Database>,
    place: u64,
    registry: Arc<Registry>,
    alarm: Sender<()>,
}

impl Sending {
    /// It gives up no request while the run goes on, because that could still take effect. It would then undo the record
    /// of a rename, or look to a successor like another machine's.
    fn run(self) {
        // A report that has listed this member must not follow its close.
        drop(self.registry.reporting.locked());
        self.database.capture.send_rest(&|| self.registry.is_closing.load(SeqCst));
        let Database { name, capture, .. } = &*self.database;
        self.registry.rotations.note_end(&name.relative, self.place, capture.is_file_replicated());
        // The run may have ended.
        _ = self.alarm.send(());
    }
}

impl Launcher {
    /// Whether a removal has just ended. The next one shares its pause and its record of the successors.
    fn is_in_batch(&self) -> bool {
        self.paused_at.is_some_and(|at| at.elapsed() < REMOVAL_PAUSE)
    }

    /// Whether its file has left in one more save, which has no further step.
    fn is_next_save(&self, database: &Database) -> bool {
        let mut names = [database.name.file.clone()].into_iter().chain(database.capture.last_path());
        may_be_save(database) && names.any(|name| self.saves.is_in_series(&name, Instant::now()))
    }

    /// Whether its capture can end while the program goes on.
    pub(super) fn await_removal(&mut self, database: &Database) -> bool {
        let capture = &database.capture;
        // What replaces a database that was lost while open must not replace its stream's too.
        if self.is_stopping || !database.name.is_in_directory() {
            return capture.is_deleted();
        }
        if capture.keeps_turn() && !self.registry.is_closing.load(SeqCst) {
            successors::record_all(&self.registry);
            return false;
        }
        let is_covered = |file: &Path| self.directory.as_ref().is_some_and(|directory| directory.covers(file));
        let has_successor = capture.hand_over_after_move(is_covered) || capture.await_overwriting();
        if !has_successor && (!capture.has_left() || (capture.lingers() && !capture.is_closed())) {
            return false;
        }
        if !self.is_in_batch() && !self.is_next_save(database) {
            std::thread::sleep(REMOVAL_PAUSE);
        }
        // Any connection is then to the new database. Its logs may have followed it only during the pause.
        if has_successor || capture.hand_over_after_move(is_covered) {
            return true;
        }
        let started = Instant::now();
        while !capture.is_closed() && !capture.lingers() && started.elapsed() < CLOSE_TIMEOUT {
            std::thread::sleep(REMOVAL_PAUSE);
        }
        capture.is_closed() || self.accept_replacement(database)
    }

    /// Lets a new file take the name of a database that is still open. Returns whether it may.
    fn accept_replacement(&mut self, database: &Database) -> bool {
        let members = self.registry.databases.locked().clone();
        let has_others = members.iter().any(|member| !member.capture.has_left());
        // The loss of every database is more likely an accident, if the program has only created empty ones since.
        let is_intended = has_others || database.capture.has_supplied_successor();
        let Some(replaced) = database.capture.as_replaced().filter(|_| is_intended) else { return false };
        self.replaced.push(replaced);
        true
    }

    /// Frees its name, and has its last commits sent.
    pub(super) fn begin_end(&mut self, database: &Arc<Database>) {
        let Database { name, capture, .. } = &**database;
        // Before the end of its capture, which changes the folder too.
        let was_busy = is_surrounded_by_changes(&name.file);
        let has_paused = !self.is_next_save(database);
        if may_be_save(database) {
            self.saves.note_save(&name.file, Instant::now());
        } else {
            self.saves.end_series(&name.file);
        }
        if !self.is_in_batch() {
            successors::record_all(&self.registry);
        }
        successors::record_origin(&self.registry, database);
        capture.leave();
        let new = self.directory.as_ref().zip(capture.current_path()).and_then(|(it, path)| it.name(&path).ok());
        let place = self.registry.rotations.note_departure(&name.relative, new.map(|new| new.relative));
        let departure = capture.departure().filter(|_| name.is_in_directory());
        // A file that cannot be examined was not deleted.
        let is_in_catalog = self.registry.files.get().is_some()
            && name.is_in_directory()
            && name.file.symlink_metadata().err().is_none_or(|error| is_gone(&error));
        // In this order, so that the verdict always counts its unsent commits.
        let left = Left {
            database: database.clone(),
            departure: departure.clone(),
            was_busy,
            is_in_catalog,
            place,
            is_sending: false,
        };
        self.registry.left.locked().push(left);
        self.registry.remove(database);
        // Only now, because a file that a member still follows under its old name was not renamed.
        if is_in_catalog {
            self.registry.departed.locked().push(name.file.clone());
        } else {
            self.note_departure(name, departure);
            self.explain_departure(database);
        }
        self.start_sending(database);
        // Saves must not keep a batch open for good, or no other removal would get its pause.
        if has_paused {
            self.paused_at = Some(Instant::now());
        }
    }

    /// Without a thread, the next examination tries again, and the end of the run sends on its own thread.
    fn start_sending(&self, database: &Arc<Database>) {
        let mut all = self.registry.left.locked();
        let Some(left) = all.iter_mut().find(|it| Arc::ptr_eq(&it.database, database) && !it.is_sending) else {
            return;
        };
        let sending = Sending {
            database: database.clone(),
            place: left.place,
            registry: self.registry.clone(),
            alarm: self.alarm.clone(),
        };
        let unstarted = spawn_with("highwater-end", sending, Sending::run).err();
        let is_closing = self.registry.is_closing.load(SeqCst);
        left.is_sending = unstarted.is_none() || is_closing;
        drop(all);
        if let Some((_, sending)) = unstarted.filter(|_| is_closing) {
            sending.run();
        }
    }

    fn note_departure(&self, name: &Named, departure: Option<Departure>) {
        let Some(departure) = departure else { return };
        // Another machine gets no link, and so must say that it restores the old database.
        if !name.file.exists() || name.file.is_symlink() {
            self.registry.renames.note_vacancy(&name.relative, departure.end);
        }
        self.registry.renames.note_departure(&name.relative, departure);
    }

    fn explain_departure(&self, database: &Database) {
        let Named { url, file, .. } = &database.name;
        // A start that failed may have left a stream without a database.
        let is_blank = database.capture.has_freed_name() && file.metadata().is_ok_and(|it| it.len() == 0);
        if self.directory.as_ref().is_some_and(|directory| directory.is_alias(file)) {
            log!("warning: {} is now reached through a symbolic link, which another machine lacks", file.display());
        } else if database.capture.has_existed() && !is_blank && !is_database(&OsFiles::default(), file) {
            if file.is_file() {
                return log!("{} is no longer a complete database. Its stream keeps the last one", file.display());
            }
            log!(
                "{} was deleted or renamed. The next start restores it, unless it is replicated under a new name, or you \
                 run `highwater db delete {}{}`",
                file.display(),
                quoted(url),
                key_flag(url)
            );
        }
    }

    /// Waits for the end of every member that has left. The run must be closing.
    pub fn conclude_all(&mut self) {
        for database in self.registry.list_left() {
            self.conclude_within(&database, Duration::MAX);
        }
        self.setup.close_spare_mirrors();
        self.leftovers.remove_all();
    }

    /// Returns `false` if it is still sending after `timeout` without progress.
    pub(super) fn conclude_within(&mut self, database: &Arc<Database>, timeout: Duration) -> bool {
        let Database { name, capture, .. } = &**database;
        self.start_sending(database);
        let has_ended = capture.await_end(timeout);
        // Not sooner, because the program may be deleting the old folder, and fails if a file appears there.
        let is_stuck = has_ended || capture.health().cause.is_some();
        if is_stuck && self.is_renamed(database) {
            capture.set_unsent_commits_aside();
        }
        if !has_ended {
            return false;
        }
        let left = self.registry.left.locked().extract_if(.., |it| Arc::ptr_eq(&it.database, database)).next();
        let Some(left) = left else { return true };
        let has_successor = self.registry.databases.locked().iter().any(|it| it.name.file == name.file);
        if !has_successor {
            self.setup.close_spare_mirror(&name.file);
        }
        if let Some(folder) = capture.conclude().filter(|_| !has_successor) {
            self.leftovers.add(&name.file, folder);
            if !left.was_busy {
                self.leftovers.remove_now(&name.file);
            }
        }
        if left.is_in_catalog {
            explain_restore(database);
        } else if name.is_in_directory() {
            self.note_final_end(left, has_successor);
        }
        true
    }

    /// Whether its name is vacant, and its file is captured under another.
    pub(super) fn is_renamed(&self, Database { name, capture, .. }: &Database) -> bool {
        let is_covered = |path: PathBuf| self.directory.as_ref().is_some_and(|directory| directory.covers(&path));
        name.is_in_directory()
            && !name.file.exists()
            && capture.departure().is_some_and(|departure| departure.may_be_rename())
            && capture.current_path().is_some_and(is_covered)
    }

    /// A start honors a rename or a deletion only at the exact end of the old stream, which the last commits have moved.
    fn note_final_end(&self, left: Left, has_successor: bool) {
        let Database { name, capture, .. } = &*left.database;
        let Some(last) = capture.departure() else { return };
        let departure = match left.departure {
            Some(first) if first.end == last.end => return,
            Some(mut first) => {
                first.end = last.end;
                first
            }
            None => last,
        };
        if let Some(new) = capture.current_path().filter(|new| *new != name.file && departure.leads_to(new)) {
            DirectoryRecord::add_old_names(&new, [(name.relative.clone(), departure.end)].into());
        }
        if has_successor {
            self.registry.renames.note_final_end(&name.relative, departure.end);
        } else {
            self.note_departure(name, Some(departure));
        }
    }
}

/// Whether a file without logs was replaced or renamed, and its capture folder was left alone.
fn may_be_save(Database { name: Named { file, .. }, capture, .. }: &Database) -> bool {
    let has = |suffix: &str| with_suffix(file, suffix).exists();
    let is_deleted = !file.exists() && capture.last_path().as_ref() == Some(file);
    !is_deleted && !SQLITE_SUFFIXES.into_iter().any(has) && has(CAPTURE_SUFFIX) && !capture.has_lost_mirror()
}

fn explain_restore(database: &Database) {
    let (file, commit) = (&database.name.file, database.capture.acknowledged_commit());
    if commit > 0 && !file.exists() {
        let command = database.restore_command(commit);
        log!("{} was deleted or renamed. Within the retention window, `{command}` restores it", file.display());
    }
}
