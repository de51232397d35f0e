//! The damage that this node has found in its applications' files.

use std::collections::VecDeque;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_core::apps::values::Name;
use quorate_core::replication::local::Seal;
use quorate_platform::fs;
use tokio::sync::watch;
use tracing::{info, warn};

/// Maximum number of findings that are kept. The oldest are dropped.
const MAX_FINDINGS: usize = 256;

/// A damaged or missing file of an application.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Damage {
    /// Counts the findings since the node started, from 1.
    pub id: u64,
    /// The application.
    pub app: Name,
    /// The file.
    pub file: PathBuf,
    /// A description of the damage.
    pub what: String,
    /// Whether it has been repaired since.
    pub is_repaired: bool,
    /// Whether the application was removed before that, or has left its replica on this node behind.
    pub is_abandoned: bool,
}

/// The latest findings, each with the directory of its [`DamageReporter`]. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct DamageLog(watch::Sender<VecDeque<(PathBuf, Damage)>>);

impl DamageLog {
    pub fn all(&self) -> Vec<Damage> {
        self.0.borrow().iter().map(|(_, damage)| damage.clone()).collect()
    }

    /// Ends the repairs in the directories that their applications no longer need.
    pub(crate) fn abandon(&self, is_needed: impl Fn(&Name, &Path) -> bool) {
        self.0.send_modify(|all| {
            for (folder, damage) in all.iter_mut().filter(|(_, it)| !it.is_repaired) {
                damage.is_abandoned |= !is_needed(&damage.app, folder);
            }
        });
    }

    /// Returns the reporter for the replica or history in `folder`.
    pub fn reporter(&self, app: &Name, folder: &Path) -> DamageReporter {
        DamageReporter { log: self.clone(), app: app.clone(), folder: folder.to_owned() }
    }
}

const AFTER_RESTORE: &str = "it was damaged after it had been restored";
const AFTER_MIGRATION: &str = "it was damaged after it had been migrated";

/// Describes the damage to a file that does not match its seal.
pub(super) fn broken_seal(seal: Seal) -> &'static str {
    if seal.is_migration { AFTER_MIGRATION } else { AFTER_RESTORE }
}

impl Damage {
    /// Returns what the operator must do, if no other replica has the file's contents yet.
    #[must_use]
    pub fn manual_remedy(&self) -> Option<String> {
        remedy(&self.what, &self.app)
    }
}

pub(super) fn remedy(what: &str, app: &Name) -> Option<String> {
    match what {
        AFTER_RESTORE => Some(format!("run `quorate app restore {app}` again")),
        AFTER_MIGRATION => Some(format!(
            "move it away, start `{app}` from another replica or a backup, and migrate it again"
        )),
        _ => None,
    }
}

/// Records the damage to files that are repaired together.
#[derive(Clone, Debug)]
pub struct DamageReporter {
    log: DamageLog,
    app: Name,
    folder: PathBuf,
}

impl DamageReporter {
    /// Records damage whose repair has begun.
    pub fn found(&self, file: &Path, what: &str) {
        if self.unrepaired().iter().all(|known| known.file != file) {
            self.add(file, what, false);
        }
    }

    /// Records damage that is already repaired.
    pub fn rewritten(&self, file: &Path) {
        self.add(file, "it was damaged or missing", true);
    }

    fn add(&self, file: &Path, what: &str, is_repaired: bool) {
        warn!(app = %self.app, file = %file.display(), what, is_repaired, "found a damaged file");
        self.log.0.send_modify(|all| {
            let id = all.back().map_or(0, |(_, last)| last.id) + 1;
            let app = self.app.clone();
            let file = file.to_owned();
            let what = what.to_owned();
            let damage = Damage { id, app, file, what, is_repaired, is_abandoned: false };
            all.push_back((self.folder.clone(), damage));
            if all.len() > MAX_FINDINGS {
                all.pop_front();
            }
        });
    }

    /// Returns the ID of the node's latest finding, or zero.
    pub fn last_id(&self) -> u64 {
        self.log.0.borrow().back().map_or(0, |(_, last)| last.id)
    }

    /// Returns the findings that are not repaired, or are later than `id`.
    pub fn since(&self, id: u64) -> Vec<Damage> {
        let all = self.log.0.borrow();
        let own = all.iter().filter(|(folder, _)| *folder == self.folder).map(|(_, it)| it);
        let own = own.filter(|damage| !damage.is_abandoned);
        own.filter(|damage| !damage.is_repaired || damage.id > id).cloned().collect()
    }

    pub fn unrepaired(&self) -> Vec<Damage> {
        self.since(u64::MAX)
    }

    /// Marks the findings up to `id` as repaired.
    pub fn repaired(&self, id: u64) {
        self.close(&|folder, damage| folder == self.folder && damage.id <= id);
    }

    /// Marks a file as repaired, regardless of which check found the damage.
    pub(crate) fn repaired_file(&self, file: &Path) {
        self.close(&|_, damage| damage.file == file);
    }

    fn close(&self, is_repaired: &dyn Fn(&Path, &Damage) -> bool) {
        self.log.0.send_modify(|all| {
            for (folder, damage) in all {
                if is_repaired(folder, damage) && !damage.is_repaired {
                    damage.is_repaired = true;
                    info!(app = %self.app, file = %damage.file.display(), "repaired a damaged file");
                }
            }
        });
    }
}

/// Returns whether a failure to read `path` is damage. A denied access is a matter of setup, unless
/// not even the file's owner may read it.
pub(super) fn is_damage(error: &io::Error, path: &Path) -> bool {
    let has_no_reader = || fs::metadata(path).is_ok_and(|file| file.mode() & 0o400 == 0);
    quorate_database::is_unreadable(error)
        || error.kind() == io::ErrorKind::PermissionDenied && has_no_reader()
}
