//! What cannot be protected in the directories. Each kind has its own table and its own line in the
//! status, so that none hides another.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use quorate_replication::files::{Path, below};

/// Maximum number of entries with one kind of warning.
const MAX_ENTRIES: usize = 1_000;
/// How long a capture that did not settle is reported.
const UNSETTLED_FOR: Duration = Duration::from_secs(10);
/// How long a slow fsync is reported, or a synchronous write to a file that is gone.
const RECENT_FOR: Duration = Duration::from_secs(600);
/// An fsync is slow if it reads this many bytes that have not changed. A segment of PostgreSQL's WAL has
/// half as many.
pub(crate) const SLOW_FSYNC_BYTES: usize = 32 << 20;
/// The number of slow fsyncs from which a file is reported. An upload has one or two.
const SLOW_FSYNCS: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Warning {
    Unsettled,
    Unreadable,
    Leaves,
    /// A database whose commits may pass no gate.
    Undeclared,
    /// One whose commits certainly do not.
    UnsafeDatabase,
    ExcludedWal,
    WriteThrough,
    Attributes,
    Acl,
    NoOwner,
    Suspect,
    SlowFsync,
    /// A call of the program has failed, because it asked for this.
    Refused(&'static str),
}

impl Warning {
    /// Returns whether each read of an entry finds out if this still holds.
    fn is_found_by_reading(self) -> bool {
        use Warning::{Acl, Attributes, Leaves, NoOwner, Suspect, Unreadable};
        matches!(self, Unreadable | Leaves | Attributes | Acl | NoOwner | Suspect)
    }

    fn lifetime(self) -> Option<Duration> {
        match self {
            Warning::Unsettled => Some(UNSETTLED_FOR),
            Warning::WriteThrough | Warning::SlowFsync | Warning::Refused(_) => Some(RECENT_FOR),
            _ => None,
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Warning::Refused(what) => {
                return write!(
                    f,
                    "was refused {what}, which `files` cannot replicate: use a `volume`, or `exclude` the file"
                );
            }
            Warning::Unsettled => {
                "keeps changing, so `files` cannot read the directory at one instant: use a `volume`, or `exclude` it"
            }
            Warning::Unreadable => "is not replicated, because the node's user may not read it: change its mode, or `exclude` it",
            Warning::Leaves => {
                "is a symbolic link that leaves the directory: its target is not replicated. Move the \
                 target into `files`, or `exclude` the link"
            }
            Warning::Undeclared | Warning::UnsafeDatabase => {
                "is an SQLite database that is not declared, and whose last commits a failover can \
                 lose: declare it as a `database`, use a `volume` or WAL mode with pages of 4096 bytes, or `exclude` it"
            }
            Warning::ExcludedWal => {
                "is an SQLite database whose `-wal` file is excluded, so a failover loses its commits: \
                 remove that pattern from `exclude`"
            }
            Warning::WriteThrough => {
                "is written with O_SYNC, O_DSYNC or RWF_DSYNC, which does not wait for the replicas, so \
                 a failover can lose the writes since the file's last fsync, such as LMDB's last commit. \
                 A planned move loses none. If the program can use fsync or fdatasync instead, configure that"
            }
            Warning::Attributes => {
                "has extended attributes, which are not replicated, so a move, a failover or a restore \
                 loses them: use a `volume`, remove them, or `exclude` it"
            }
            Warning::Acl => {
                "has an ACL, which is not replicated, so after a move, a failover or a restore only its \
                 owner, group and mode decide who has access: remove it, or use a `volume`"
            }
            Warning::NoOwner => {
                "belongs to a user or group that this machine lacks, and has the node's instead: create \
                 the account, and restart the application"
            }
            Warning::Suspect => {
                "was moved, and has other contents but the same modification time: unless the program \
                 has changed it, it is damaged, and `quorate app restore NAME --at TIME` has the earlier version"
            }
            Warning::SlowFsync => {
                "has over 32 MiB, which each fsync reads again while all commits wait: configure the \
                 program to use smaller files, or declare it if it is an SQLite database"
            }
        })
    }
}

#[derive(Debug, Default)]
struct Noted {
    times: u32,
    until: Option<Instant>,
}

impl Noted {
    fn holds(&self, now: Instant) -> bool {
        self.until.is_none_or(|until| now < until)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Warnings(BTreeMap<Warning, BTreeMap<Path, Noted>>);

impl Warnings {
    pub(crate) fn add(&mut self, path: &[u8], warning: Warning) {
        let now = Instant::now();
        let entries = self.0.entry(warning).or_default();
        if warning.lifetime().is_some() {
            entries.retain(|_, noted| noted.holds(now));
        }
        if entries.len() < MAX_ENTRIES || entries.contains_key(path) {
            let noted = entries.entry(path.to_vec()).or_default();
            noted.times = noted.times.saturating_add(1);
            noted.until = warning.lifetime().map(|it| now + it);
        }
    }

    pub(crate) fn remove(&mut self, path: &[u8], warning: Warning) {
        self.0.get_mut(&warning).map(|entries| entries.remove(path));
    }

    pub(crate) fn all(&self, warning: Warning) -> impl Iterator<Item = &Path> {
        self.0.get(&warning).into_iter().flat_map(BTreeMap::keys)
    }

    pub(crate) fn is_at_or_below(&self, path: &[u8], warning: Warning) -> bool {
        let entries = self.0.get(&warning);
        entries.is_some_and(|it| it.contains_key(path) || it.range(below(path)).next().is_some())
    }

    /// Drops what the read of `path` that follows will find again if it still holds.
    pub(crate) fn before_read(&mut self, path: &[u8]) {
        for (warning, entries) in &mut self.0 {
            if warning.is_found_by_reading() {
                entries.remove(path);
            } else if let (Warning::WriteThrough, Some(noted)) = (warning, entries.get_mut(path)) {
                noted.until = None;
            }
        }
    }

    /// Drops the warnings at and below a path that is gone.
    pub(crate) fn forget(&mut self, path: &[u8]) {
        for (warning, entries) in &mut self.0 {
            match warning {
                Warning::Unsettled | Warning::Refused(_) => {}
                // The program may write each file under a temporary name.
                Warning::WriteThrough => {
                    let until = Instant::now() + RECENT_FOR;
                    entries.range_mut(below(path)).for_each(|(_, it)| it.until = Some(until));
                    entries.get_mut(path).into_iter().for_each(|it| it.until = Some(until));
                }
                _ => {
                    entries.extract_if(below(path), |_, _| true).for_each(drop);
                    entries.remove(path);
                }
            }
        }
    }

    /// Returns one sentence for each kind. `real` returns the path of an entry on this machine.
    pub(crate) fn describe(&self, real: impl Fn(&[u8]) -> PathBuf) -> Vec<String> {
        let now = Instant::now();
        let describe = |(warning, entries): (&Warning, &BTreeMap<Path, Noted>)| {
            let least = if *warning == Warning::SlowFsync { SLOW_FSYNCS } else { 1 };
            let mut due = entries.iter().filter(|(_, it)| it.holds(now) && it.times >= least);
            let first = real(due.next()?.0);
            let more = match due.count() {
                0 => String::new(),
                more if entries.len() == MAX_ENTRIES => format!(" (and at least {more} more)"),
                more => format!(" (and {more} more)"),
            };
            Some(format!("{} {warning}{more}", first.display()))
        };
        self.0.iter().filter_map(describe).collect()
    }
}
