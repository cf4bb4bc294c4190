//! Performs the outputs of the state machine. Production and the simulation differ only in their files and their host.

use crate::config::DATABASES_MAX;
use crate::error::{Error, Result};
use crate::machine::{Decision, Input, Machine, Member, Origin, Output, Removal};
use crate::tree::Tree;
use crate::tree::files::Files;
use highwater_client::code::{Code, Coded as _};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Runs the captures and the program.
pub(crate) trait Host {
    type Handle: Clone;

    /// Gets the [sequence](crate::machine::Changes::sequence) of each examination.
    fn note_sequence(&mut self, _files: &[PathBuf]) {}
    /// Lets the program finish copying or unpacking the folders of these new databases.
    fn await_folders(&mut self, _files: &BTreeSet<PathBuf>) {}
    /// Captures a database that the program has created. It waits for no request. `None` if the file is gone, or
    /// may be a member that has just moved.
    fn start(&mut self, file: &Path) -> Result<Option<Self::Handle>>;
    fn wake(&mut self, member: &Self::Handle);
    /// Returns whether the stream has all its commits, and it now sleeps.
    fn try_sleep(&mut self, member: &Self::Handle) -> bool;
    /// It could not sleep, so one that was started without threads may need them.
    fn keep_awake(&mut self, _member: &Self::Handle, _is_watched: bool) {}
    /// Returns whether it may go on sleeping.
    fn check_sleep(&mut self, member: &Self::Handle) -> bool;
    /// Begins the end of its capture if its file has left its name, and is closed. Returns whether it did. It waits for
    /// no request.
    fn remove_if_deleted(&mut self, member: &Self::Handle) -> bool;
    /// Whether its file was deleted while it was open, and has had no commit that its capture lacks.
    fn lingers(&self, member: &Self::Handle) -> bool;
    /// Fails if a removed member that is still open has had a commit.
    fn check_replaced(&mut self) -> Result<()> {
        Ok(())
    }
    /// Whether there is such a member, whose commits cause no event.
    fn has_replaced(&self) -> bool {
        false
    }
    /// Completes that end, unless it is still sending. Returns whether it is complete.
    fn conclude(&mut self, member: &Self::Handle) -> bool;
    /// Whether its stream has a state of its file.
    fn is_stored(&self, member: &Self::Handle) -> bool;
    /// Where the file of this removed member is, or was when it was deleted. `None` if it may be anywhere.
    fn last_path(&self, member: &Self::Handle) -> Option<PathBuf>;
    /// Whether even an empty file under the name of this removed member continues its stream.
    fn has_freed_name(&self, _member: &Self::Handle) -> bool {
        false
    }
    /// Whether a start would restore the name of this removed member, unless the URL's record has its rename.
    fn awaits_record_of_rename(&self, _member: &Self::Handle) -> bool {
        false
    }
    /// It never waits, and is `false` if in doubt.
    fn has_nothing_pending(&self, member: &Self::Handle) -> bool;
    fn stop_program(&mut self);
}

pub(crate) struct Driver<F, H: Host> {
    pub machine: Machine<H::Handle>,
    pub tree: Option<Tree<F>>,
    pub host: H,
    /// The members that this step has removed, and where their files had gone.
    moved: Vec<(H::Handle, PathBuf)>,
}

impl<F: Files, H: Host> Driver<F, H> {
    pub fn new(tree: Option<Tree<F>>, host: H) -> Self {
        Self { machine: Machine::new(tree.is_some()), tree, host, moved: Vec::new() }
    }

    /// Whether a round would be released without a wait.
    pub fn has_nothing_pending(&self) -> bool {
        self.machine.may_release_at_once()
            && !self.host.has_replaced()
            && self.tree.as_ref().is_none_or(Tree::is_unchanged)
            && self.machine.awake().all(|member| self.host.has_nothing_pending(&member.handle))
    }

    /// Performs all that follows from `input`. If that is a round's, the result is its next step.
    ///
    /// Nothing else runs meanwhile, so no round passes a member whose event was read but not yet acted on.
    pub fn step(&mut self, now_ms: u64, input: Input<H::Handle>) -> Decision<H::Handle> {
        let decision = self.perform_all(now_ms, input);
        self.moved.clear();
        decision
    }

    fn perform_all(&mut self, now_ms: u64, input: Input<H::Handle>) -> Decision<H::Handle> {
        let mut outputs = self.step_machine(now_ms, input);
        outputs.reverse();
        while let Some(output) = outputs.pop() {
            let result = match output {
                Output::Decide(decision) => return decision,
                output => self.perform(output),
            };
            let input = match result {
                Ok(None) => continue,
                Ok(Some(input)) => input,
                Err(error) => {
                    outputs.clear();
                    Input::Failed(error)
                }
            };
            outputs.extend(self.step_machine(now_ms, input).into_iter().rev());
        }
        // A round that fails in any way confirms nothing.
        Decision::Reset
    }

    fn step_machine(&mut self, now_ms: u64, input: Input<H::Handle>) -> Vec<Output<H::Handle>> {
        if let (Input::Joined(file, Origin::Found | Origin::Created, _), Some(tree)) = (&input, &mut self.tree) {
            tree.follow_links_to(file);
        }
        self.machine.step(now_ms, input)
    }

    fn perform(&mut self, output: Output<H::Handle>) -> Result<Option<Input<H::Handle>>> {
        let Self { machine, tree, host, moved } = self;
        Ok(match (output, tree) {
            (Output::StopProgram, _) => {
                host.stop_program();
                None
            }
            (Output::Decide(_), _) | (_, None) => unreachable!("only a directory's members change"),
            (Output::Examine { purpose, rechecks }, Some(tree)) => {
                host.check_replaced()?;
                let mut changes = tree.changes(machine.members())?;
                host.note_sequence(&changes.sequence);
                if rechecks {
                    changes.created.extend(tree.recheck(machine.members())?);
                }
                Some(Input::Examined(purpose, changes))
            }
            (Output::Wake(member), _) => {
                host.wake(&member.handle);
                None
            }
            (Output::RemoveIfDeleted(member), Some(tree)) => {
                let is_removed = host.remove_if_deleted(&member.handle);
                if !is_removed && host.lingers(&member.handle) {
                    return Ok(Some(Input::Lingers(member.file)));
                }
                // Another file may have its name, and no further event would show that.
                if is_removed {
                    tree.revisited.insert(member.file.clone());
                }
                if is_removed && host.has_freed_name(&member.handle) {
                    tree.freed.insert(member.file.clone());
                } else {
                    tree.freed.remove(&member.file);
                }
                // A response confirms that its old name is gone, and so must wait until that is recorded.
                let is_renamed = is_removed && host.awaits_record_of_rename(&member.handle);
                if is_renamed {
                    tree.renamed.insert(member.file.clone());
                } else {
                    tree.renamed.remove(&member.file);
                }
                is_removed.then(|| {
                    let last_path = host.last_path(&member.handle);
                    moved.extend(last_path.clone().filter(|path| *path != member.file).map(|to| (member.handle, to)));
                    Input::Removed(Removal { file: member.file, last_path, is_rename: is_renamed })
                })
            }
            (Output::Conclude(Member { id, handle, .. }), _) => {
                host.conclude(&handle).then(|| Input::Concluded { id, is_stored: host.is_stored(&handle) })
            }
            (Output::AwaitFolders(files), _) => {
                host.await_folders(&files);
                None
            }
            (Output::Start(_), Some(tree)) if !machine.has_room() => return Err(too_many_databases(&tree.root)),
            (Output::Start(file), Some(tree)) => {
                let unstarted = match host.start(&file) {
                    Ok(Some(handle)) => return Ok(Some(Input::Joined(file, Origin::Created, handle))),
                    Ok(None) => Input::Vanished,
                    // The program may free space itself, and a member rides out a full disk too.
                    Err(error) if error.kind() == Code::DiskFull => Input::Postponed(file.clone(), error),
                    Err(error) if error.kind() == Code::BoundElsewhere => {
                        log!("warning: {error}. Move it away or exclude it, or the next start may fail");
                        tree.bound.insert(file.clone());
                        Input::Vanished
                    }
                    Err(error) => return Err(error),
                };
                tree.revisited.insert(file);
                Some(unstarted)
            }
            (Output::Verify, Some(tree)) => {
                let moved_again = moved.extract_if(.., |(member, to)| host.last_path(member).as_ref() != Some(to));
                let names = BTreeSet::from_iter(moved_again.map(|(_, to)| to));
                (tree.is_outrun() || !names.is_empty()).then_some(Input::Outrun(names))
            }
            (Output::Settle(purpose), _) => Some(Input::Settled(purpose)),
            // The watch precedes the capture's last look at its files. So each commit is either in the stream by then,
            // or wakes the member before a response can follow it.
            (Output::TrySleep(member), Some(tree)) => {
                let is_watched = tree.watch_member(&member.file);
                let is_asleep = is_watched && host.try_sleep(&member.handle);
                if !is_asleep {
                    host.keep_awake(&member.handle, is_watched);
                }
                is_asleep.then_some(Input::Slept(member.file))
            }
            (Output::CheckSleep(member), _) => {
                let is_settled = host.check_sleep(&member.handle);
                (!is_settled).then_some(Input::Unsettled(member.file))
            }
        })
    }
}

pub(crate) fn too_many_databases(root: &Path) -> Error {
    let advice = "protect its subdirectories apart, or use --exclude";
    Error::Other(format!("{} has more than {DATABASES_MAX} databases; {advice}", root.display()))
}
