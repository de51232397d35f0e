//! Where a file comes from that is in a database's place: from the program that wrote last, or from a person.
//!
//! A node that was killed finds what its program has left, and takes it for the newest there is. So it has to be the program's:
//! a backup that somebody has copied there meanwhile would take back what others were told is committed. It is compared with the
//! other copies like one that is damaged, and set aside. Who does want it says so, and it is put in place here.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use quorate_core::replication::{Command, History, Position, Stand};
use quorate_database::{Error, Reach, Replica, goes_on_from};

use super::{Done, Has, Keeper, Keeping, said};
use crate::databases::host::{CopyEdge, Lending, Order};
use crate::databases::mark::{self, Mark, Reset, is_unsynced};
use crate::databases::offline::{self, Change};
use crate::databases::{aside, ownership};

impl Keeping {
    /// Whether what is there may be what the program has left that wrote last.
    pub(super) fn is_the_programs(&self) -> Result<bool, String> {
        let keeper = &self.keeper;
        let look =
            |machine: &Lending, edge: &mut CopyEdge| (machine.copy.is_lost(), edge.known.clone());
        let (lost, known) = keeper.runtime.block_on(keeper.handle.query(look)).map_err(said)?;
        let is_another = offline::is_another_file(&keeper.folder, &keeper.path);
        if let Some(Change::Edited { base }) = offline::change(&keeper.folder).map_err(said)?
            && base.map_or(!is_another, |base| known.back() == Some(&base))
        {
            return Ok(true);
        }
        // A program that does not sync its commits may have made any number of them since, but only to the file that it was given. And where each commit is on this node alone,
        // nobody could say more.
        let knows = keeper.copies > 1 && (is_another || !is_unsynced(&keeper.folder));
        if lost || known.is_empty() || !knows {
            return Ok(true);
        }
        match goes_on_from(&keeper.path, &Vec::from(known)) {
            Err(error @ (Error::Locked { .. } | Error::Io { .. })) => Err(said(error)),
            Err(Error::NotADatabase(_)) => Ok(false),
            // Whoever takes it says what is wrong.
            Err(_) => Ok(true),
            Ok(goes_on) => Ok(goes_on),
        }
    }

    /// The file is not what it was, or is gone: this node does not go on with it before it was compared with another copy that
    /// counts, if there is one. What is there stays until then, and is set aside. That old tokens are refused stays too. What
    /// there is to say.
    pub(super) fn begin_anew(&self) -> Result<String, String> {
        self.reset(Reset::Lost)?;
        let path = self.keeper.path.display();
        Ok(match self.keeper.path.exists() {
            true => format!(
                "{path} was changed from outside or is damaged, and is compared with the other replicas"
            ),
            false => format!("{path} does not exist"),
        })
    }

    /// Takes the replica out of service, and has its log discarded when it is opened next. `how` gets the history that it had
    /// when it was last intact.
    fn reset(&self, how: impl FnOnce(Option<History>) -> Reset) -> Done {
        let Keeper { folder, .. } = &self.keeper;
        // First of all: after a crash, a history of an earlier loss must not be taken for this one's.
        let earlier = mark::take_history_before_loss(folder).map_err(said)?;
        self.keeper.order(Order::Lose)?;
        let look = |machine: &Lending| (machine.copy.promised(), machine.before_loss.clone());
        let (promised, before) = self.keeper.query(look)?;
        mark::reset(folder, promised, &how(before.or(earlier))).map_err(said)
    }

    /// Fails, to be opened again as intact, if a lost replica's file is exactly what it was before: the path was mistyped, or a
    /// volume was not mounted. A lost replica acknowledges nothing, so it has missed no commit while it was in the in-sync set.
    fn recover_if_back(&self, checksum: u64) -> Done {
        let is_it = |history: &History| history.stand().position.checksum == checksum;
        let before = mark::history_before_loss(&self.keeper.folder).map_err(said)?;
        if !before.as_ref().is_some_and(is_it) {
            return Ok(());
        }
        // Another replica's state may have arrived since.
        self.reset(|history| match history {
            Some(history) if is_it(&history) => Reset::Recovered(history),
            other => Reset::Lost(other),
        })?;
        self.keeper.resolve_edit()?;
        Err(format!("{} is back, and is opened again", self.keeper.path.display()))
    }

    /// Forgets that the file was written to by hand if its contents are the same.
    pub(super) fn resolve_if_unchanged(&self) -> Done {
        if !self.keeper.found.borrow().edited {
            return Ok(());
        }
        let is_known = |it: &Lending| !it.copy.is_lost() && it.copy.stand().token != 0;
        if self.keeper.query(is_known)? { self.keeper.resolve_edit() } else { Ok(()) }
    }

    /// Takes the file from whoever wrote to it last. What was not known of it becomes a change.
    pub(super) fn take_back(&mut self) -> Done {
        let (stand, lost) = self.keeper.query(|it| (it.copy.stand(), it.copy.is_lost()))?;
        let (taken, why) = match Replica::take(&self.keeper.path) {
            Err(error) if !lost || matches!(error, Error::Locked { .. }) => {
                return Err(said(error));
            }
            // Another replica takes its place, if there is one.
            Err(error) => {
                if matches!(error, Error::NotADatabase(_) | Error::Damaged { .. }) {
                    self.keeper.resolve_edit()?;
                }
                (None, said(error))
            }
            Ok(None) => {
                self.keeper.resolve_edit()?;
                (None, String::new())
            }
            Ok(taken) => (taken, String::new()),
        };
        self.keeper.found.send_if_modified(|found| {
            let before = std::mem::replace(&mut found.why, why);
            before != found.why
        });
        match taken {
            None if stand == Stand::default() => {}
            None => return Err(self.begin_anew()?),
            Some(replica) => {
                let checksum = replica.checksum();
                if lost {
                    self.recover_if_back(checksum)?;
                }
                if checksum != stand.position.checksum {
                    let position = Position { txid: stand.position.txid + 1, checksum };
                    self.own.push_back(position);
                    let body = Bytes::new();
                    self.keeper.order(Order::Copy(Command::Changed { position, body }))?;
                }
                self.has = Has::Copy(replica);
                self.applied = self.keeper.stand()?.1;
                self.unsettled = true;
                self.settle()?;
                self.resolve_if_unchanged()?;
                self.keeper.is_there();
            }
        }
        self.keeper.order(Order::Back)
    }

    /// Takes the file from a program that has ended.
    pub(super) fn back_to_copy(&mut self) -> Done {
        self.read_along(Reach::Committed)?;
        // Its locks go.
        self.has = Has::Nothing;
        self.take_back()
    }

    /// The log that is there belongs to what was there before.
    pub(super) fn keep_its_log_apart(&self) -> Done {
        let path = &self.keeper.path;
        match fs::rename(aside::with(path, "-wal"), aside::with(path, ".log-of-before")) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(said(error)),
            _ => {}
        }
        let _ = fs::remove_file(aside::with(path, "-shm"));
        Ok(())
    }

    /// Puts another database in the place of this one, which is set aside. No program has it, and it is a change like any other: all
    /// copies follow.
    pub(super) fn put(&mut self, other: &Path) -> Result<Done, String> {
        if let Has::Program(_) = &self.has {
            self.back_to_copy()?;
        }
        let Has::Copy(_) = &self.has else {
            return Ok(Err("there is no database yet in whose place it could be put".to_owned()));
        };
        // From now on it counts as a program's.
        Mark::remove(&self.keeper.folder).map_err(said)?;
        self.has = Has::Nothing;
        let path = &self.keeper.path;
        let done = ownership::copy(path, other).and_then(|()| aside::replace(path, other));
        if let Ok(Some(aside)) = &done {
            self.was_set_aside(aside.clone());
        }
        self.take_back()?;
        Ok(done.map(drop).map_err(said))
    }
}
