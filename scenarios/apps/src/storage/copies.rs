//! Nothing in a copied data directory is used as if it were current, wherever a process crashes.

use quorate_core::journal::DistrustReason;
use quorate_core::node::data_dir::{HomeOpening, Inheritance, Instance, Mismatch, Role, Step};
use quorate_core::node::secondary::{Directory, Facts, Opening};
use quorate_sim::{Rng, ensure, require};

use super::crash::{Crash, Lifetime};
use crate::fuzz::Mark;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum History {
    Original,
    /// The `instance` file was damaged, but not its spare.
    GarbledInstance,
    /// A backup was restored as new files.
    Copied,
    /// A backup without the spare was written over the files.
    Overwritten,
    /// The disk was rolled back, and the operator has deleted the node's `instance` file.
    RolledBack,
}

#[derive(Debug)]
struct Home {
    instance: Instance,
    has_original_seal: bool,
    journal: Option<DistrustReason>,
    are_replicas_marked: bool,
    is_restored: bool,
    /// Whether earlier backups would be detected if they were written over the files.
    are_copies_outdated: bool,
    store: Instance,
}

impl Home {
    fn after(history: History, rng: &mut Rng) -> Home {
        let mismatch = Mismatch {
            exists: history != History::RolledBack,
            is_garbled: history == History::GarbledInstance,
            has_sources: history != History::Overwritten && rng.one_in(2),
        };
        let has_original_spare = history != History::Copied;
        let instance = match history {
            History::Original => Instance::Trusted,
            _ if mismatch.defers_to_spare() && has_original_spare => Instance::Distrusted,
            _ => Instance::Other,
        };
        Home {
            instance,
            has_original_seal: !matches!(history, History::Copied | History::Overwritten),
            journal: None,
            are_replicas_marked: false,
            is_restored: false,
            are_copies_outdated: false,
            store: if history == History::Copied { Instance::Other } else { Instance::Trusted },
        }
    }

    /// Returns whether the store that was opened is suspect.
    fn open(&mut self, role: Role, lifetime: &mut Lifetime) -> Result<bool, Crash> {
        let found = if role == Role::Main { self.instance } else { self.store };
        for step in found.opening_steps(role) {
            lifetime.step()?;
            match step {
                Step::DistrustJournal => {
                    let reason = DistrustReason::of_old_directory(self.has_original_seal);
                    self.journal = self.journal.max(Some(reason));
                }
                Step::DistrustReplicas => self.are_replicas_marked = true,
                Step::NoteRestored => self.is_restored = true,
                Step::DistrustSecondaryStores => self.store = Instance::Other,
                Step::DistrustLog if role == Role::Main => self.instance = Instance::Distrusted,
                Step::DistrustLog => self.store = Instance::Distrusted,
                Step::OutdateCopies => self.are_copies_outdated |= role == Role::Main,
            }
        }
        Ok(found.is_suspect())
    }

    /// Runs a command that opens only the secondary store. Returns whether that is suspect.
    fn open_store(&mut self, rng: &mut Rng, mark: Mark<'_>) -> Result<bool, Crash> {
        let lifetime = &mut Lifetime::draw(rng, 7);
        if self.instance == Instance::Other {
            let opening = if rng.one_in(2) {
                self.open(Role::Main, lifetime).map(|_| HomeOpening::Opened)?
            } else {
                // This attempt fails at some step, or is another process's and has got that far.
                let _ = self.open(Role::Main, &mut Lifetime::draw(rng, 5));
                rng.any(&[HomeOpening::Failed, HomeOpening::Locked(self.instance)])
            };
            match opening.inheritance() {
                Inheritance::Proceed => {}
                Inheritance::DistrustStore => self.store = Instance::Other,
                Inheritance::Refuse => {
                    mark("store refused");
                    return Err(Crash);
                }
            }
        }
        self.open(Role::Secondary, lifetime)
    }
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let old = [History::Copied, History::Overwritten, History::RolledBack];
    let is_old = !rng.one_in(3);
    let history = if is_old {
        rng.any(&old)
    } else {
        rng.any(&[History::Original, History::GarbledInstance])
    };
    let mut home = Home::after(history, rng);
    let has_lost_records = rng.one_in(3);
    if has_lost_records {
        home.instance = home.instance.after_loss();
    }
    for _ in 0..6 {
        if rng.one_in(2) {
            if let Ok(is_suspect) = home.open_store(rng, mark) {
                require("a secondary store is fenced if the node is old", &is_old, &is_suspect)?;
            }
            continue;
        }
        let Ok(is_suspect) = home.open(Role::Main, &mut Lifetime::draw(rng, 5)) else { continue };
        let is_doubtful = history != History::Original || has_lost_records;
        require("a log that may lack entries is fenced", &is_doubtful, &is_suspect)?;
        require("only an old journal is suspended", &is_old, &home.journal.is_some())?;
        require("only old replicas are checked", &is_old, &home.are_replicas_marked)?;
        let missing = Facts {
            directory: Directory::Missing,
            is_founder: false,
            opened_before: false,
            node_restored: home.is_restored,
        };
        let is_recovered = missing.opening() == Opening::Recover;
        require("a store that is newer than the backup is fenced", &is_old, &is_recovered)?;
        // By now the node has written a seal of its own.
        let is_original = DistrustReason::is_original(home.journal, true);
        require("a copy never passes for the original", &home.has_original_seal, &is_original)?;
        let is_detectable = is_doubtful || home.are_copies_outdated;
        ensure(
            is_detectable,
            "earlier backups stay detectable",
            "a new `instance`",
            "the old one",
        )?;
    }
    Ok(())
}
