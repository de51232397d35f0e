//! Stores the [timelines](Timeline) of a node's histories.
//!
//! Each history has its own file, which a check rewrites unless it has found nothing new. Such a check only
//! yields an [`Extension`], and one write stores those of all histories. So an idle application writes nothing
//! of its own, and after a crash its idle time can still be restored.
//!
//! ```text
//! DATA/apps/NAME/past/DB/timeline   the periods for which a history's states are valid
//! DATA/apps/.extensions-{0,1}       the extensions of all timelines
//! ```
//!
//! The two files of extensions take turns, and are overwritten in place. Replacing a file would cost two
//! commits of the file system's journal.

use std::collections::BTreeMap;
use std::io;
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_core::machine::Time;
use quorate_core::replication::timeline::{Check, Extension, Timeline, next_check};
use quorate_platform::clock::boot_ns;
use quorate_platform::fs;
use quorate_runtime_tokio::task;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::warn;

use super::errors::Result;
use super::{blocking, mark};

const TIMELINE: &str = "timeline";
const TABLES: [&str; 2] = [".extensions-0", ".extensions-1"];
/// The number of components of `NAME/past/DB`.
const HISTORY_DEPTH: usize = 3;
/// Time for which an extension waits for the others of its round. A timeline covers a second more than the
/// period between two checks, so a restore does not miss it meanwhile.
const GATHER: Duration = Duration::from_millis(250);
/// Maximum number of extensions. Further histories write their own files.
const MAX_EXTENSIONS: usize = 4_096;

/// Reads the timeline in `folder`. If there is none, all states up to `legacy` are treated as
/// recorded by an earlier version of Quorate.
pub(super) fn read(folder: &Path, legacy: u64) -> Result<Timeline> {
    let mut timeline = read_own(folder, legacy)?;
    if let Some((apps, history)) = split(folder)
        && let Some(extension) = Table::read(apps).extensions.get(history)
    {
        timeline.extend(*extension);
    }
    Ok(timeline)
}

fn read_own(folder: &Path, legacy: u64) -> io::Result<Timeline> {
    let timeline = mark::read_json(folder, TIMELINE)?;
    // After damage, the periods of the earlier states are unknown.
    let legacy = || if folder.join(TIMELINE).exists() { 0 } else { legacy };
    Ok(timeline.unwrap_or_else(|| Timeline::new(legacy())))
}

pub(super) fn write(folder: &Path, timeline: &Timeline) -> io::Result<()> {
    mark::write_json(folder, TIMELINE, timeline)
}

/// Returns the directory of all applications, and a history's path in it.
fn split(folder: &Path) -> Option<(&Path, &Path)> {
    let apps = folder.ancestors().nth(HISTORY_DEPTH)?;
    Some((apps, folder.strip_prefix(apps).ok()?))
}

/// Returns the time until a replica's next check.
pub(super) fn pause(is_idle: bool) -> Duration {
    let now = Time(boot_ns() / 1_000);
    Duration::from_micros(next_check(now, is_idle).since_us(now))
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Table {
    /// Counts the writes, and selects the file.
    serial: u64,
    extensions: BTreeMap<PathBuf, Extension>,
}

impl Table {
    /// Without a table, a timeline only ends earlier. So one that cannot be read counts as empty.
    fn read(apps: &Path) -> Table {
        let tables = TABLES.iter().filter_map(|name| mark::read_json(apps, name).ok().flatten());
        tables.max_by_key(|table: &Table| table.serial).unwrap_or_default()
    }
}

/// Adds checks to the timelines of a node. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Timelines(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    apps: PathBuf,
    state: Mutex<State>,
    /// Held while a table is written, so that the files take turns.
    writing: Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    /// It is read when it is first needed. Its serial is that of the last successful write.
    table: Option<Table>,
    /// Whether an extension has been added since the last write began.
    is_due: bool,
    /// Whether a task is about to begin a write. On a disk that hangs, tasks must not pile up.
    is_scheduled: bool,
    /// Whether the last write has failed. Histories then write their own files too, and report their errors.
    has_failed: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl State {
    fn table(&mut self, apps: &Path) -> &mut Table {
        self.table.get_or_insert_with(|| Table::read(apps))
    }
}

impl Timelines {
    /// `apps` is the directory that contains all applications' directories.
    #[must_use]
    pub fn new(apps: PathBuf) -> Timelines {
        Timelines(Arc::new(Shared { apps, state: Mutex::default(), writing: Mutex::default() }))
    }

    /// Adds a check to the timeline in `folder`. Returns whether the replica was idle, in which case the check
    /// is durable only a moment later, or after [`flush`](Self::flush).
    pub(super) async fn observe(
        &self,
        folder: &Path,
        check: Check,
        is_stopped: bool,
    ) -> Result<bool> {
        let (shared, folder) = (Arc::clone(&self.0), folder.to_owned());
        let is_idle = blocking(move || Ok(shared.observe(&folder, check, is_stopped)?)).await?;
        if is_idle && !mem::replace(&mut lock(&self.0.state).is_scheduled, true) {
            let timelines = self.clone();
            task::spawn(async move {
                sleep(GATHER).await;
                if let Err(error) = timelines.flush().await {
                    warn!(%error, "cannot record the idle time of the histories: check the disk");
                }
            });
        }
        Ok(is_idle)
    }

    /// Makes all checks so far durable.
    pub(super) async fn flush(&self) -> Result<()> {
        let shared = Arc::clone(&self.0);
        blocking(move || Ok(shared.flush()?)).await
    }
}

impl Shared {
    fn observe(&self, folder: &Path, check: Check, is_stopped: bool) -> io::Result<bool> {
        let history = folder.strip_prefix(&self.apps).map_err(io::Error::other)?;
        let mut timeline = read_own(folder, 0)?;
        if let Some(earlier) = lock(&self.state).table(&self.apps).extensions.get(history) {
            timeline.extend(*earlier);
        }

        let extension = timeline.observe(check).filter(|_| !is_stopped);
        if is_stopped {
            timeline.note_stop();
        }

        let is_shared = extension.is_some_and(|extension| self.add(history, extension));
        if !is_shared {
            write(folder, &timeline)?;
        }
        Ok(extension.is_some())
    }

    /// Returns whether the next write can be relied on to store the extension.
    fn add(&self, history: &Path, extension: Extension) -> bool {
        let mut state = lock(&self.state);
        let extensions = &mut state.table(&self.apps).extensions;
        if extensions.len() >= MAX_EXTENSIONS && !extensions.contains_key(history) {
            return false;
        }

        extensions.insert(history.to_owned(), extension);
        state.is_due = true;
        !state.has_failed
    }

    fn flush(&self) -> io::Result<()> {
        let _writing = lock(&self.writing);
        let mut table = {
            let mut state = lock(&self.state);
            state.is_scheduled = false;
            if !mem::take(&mut state.is_due) {
                return Ok(());
            }
            state.table(&self.apps).clone()
        };

        let is_deleted = |history: &Path| matches!(fs::lookup(self.apps.join(history)), Ok(None));
        let deleted: Vec<_> = table.extensions.extract_if(.., |it, _| is_deleted(it)).collect();
        table.serial += 1;
        let name = TABLES[table.serial as usize % TABLES.len()];
        let written = mark::overwrite_json(&self.apps, name, &table);

        let mut state = lock(&self.state);
        let had_failed = mem::replace(&mut state.has_failed, written.is_err());
        if written.is_err() {
            state.is_due = true;
            // Since the first failure, the checks have been stored in their own files.
            return if had_failed { Ok(()) } else { written };
        }

        let current = state.table(&self.apps);
        current.serial = table.serial;
        // A history of the same name may have been created meanwhile.
        current.extensions.retain(|history, it| !deleted.contains(&(history.clone(), *it)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::machine::WallTime;
    use quorate_core::replication::Position;
    use quorate_core::replication::timeline::Recorder;

    use super::*;

    struct History {
        folder: PathBuf,
        recorder: Recorder,
    }

    impl History {
        fn new(apps: &Path, name: &str) -> History {
            let folder = apps.join(name).join("past/main");
            fs::create_dir_all(&folder).unwrap();
            History { folder, recorder: Recorder::default() }
        }

        /// Returns whether the replica was idle.
        fn check(&mut self, node: &Timelines, at_s: u64, state: u64) -> bool {
            let position = Position { txid: state, checksum: state };
            let (now, wall) = (Time(at_s * 1_000_000), WallTime(at_s * 1_000));
            let check = self.recorder.check(now, wall, state, position);
            node.0.observe(&self.folder, check, false).unwrap()
        }

        /// Returns the last time before `at_s` that the disk covers, in seconds.
        fn end_before(&self, at_s: u64) -> u64 {
            read(&self.folder, 0).unwrap().around(at_s * 1_000).0.unwrap() / 1_000
        }
    }

    fn idle_until(node: &Timelines, history: &mut History, end_s: u64) {
        assert!(!history.check(node, 100, 1));
        for at_s in (110..=end_s).step_by(10) {
            assert!(history.check(node, at_s, 1));
            node.0.flush().unwrap();
        }
    }

    #[test]
    fn idle_time_outlasts_a_crash_without_a_write_of_its_own() {
        let apps = tempfile::tempdir().unwrap();
        let mut shop = History::new(apps.path(), "shop");
        idle_until(&Timelines::new(apps.path().to_owned()), &mut shop, 200);
        assert_eq!(read_own(&shop.folder, 0).unwrap().around(900_000).0, Some(100_000));
        assert_eq!(shop.end_before(900), 200);

        // Another history is written first, and this one has missed commits.
        let node = Timelines::new(apps.path().to_owned());
        idle_until(&node, &mut History::new(apps.path(), "blog"), 120);
        shop.recorder = Recorder::default();
        assert!(!shop.check(&node, 500, 2));
        assert_eq!((shop.end_before(400), shop.end_before(900)), (200, 500));
    }

    #[test]
    fn a_torn_write_loses_only_its_own_round() {
        let apps = tempfile::tempdir().unwrap();
        let mut shop = History::new(apps.path(), "shop");
        idle_until(&Timelines::new(apps.path().to_owned()), &mut shop, 130);
        fs::write(apps.path().join(TABLES[1]), "{\"serial\":3,\n").unwrap();
        assert_eq!(shop.end_before(900), 120);

        // The next write must spare the only intact file.
        let intact = fs::read(apps.path().join(TABLES[0])).unwrap();
        let node = Timelines::new(apps.path().to_owned());
        idle_until(&node, &mut History::new(apps.path(), "blog"), 110);
        assert_eq!(fs::read(apps.path().join(TABLES[0])).unwrap(), intact);
        assert_eq!(shop.end_before(900), 120);
    }

    #[test]
    fn histories_write_their_own_files_while_the_table_cannot_be_written() {
        let apps = tempfile::tempdir().unwrap();
        let node = Timelines::new(apps.path().to_owned());
        let mut shop = History::new(apps.path(), "shop");
        fs::create_dir_all(apps.path().join(TABLES[1])).unwrap();

        shop.check(&node, 100, 1);
        shop.check(&node, 110, 1);
        assert!(node.0.flush().is_err());
        shop.check(&node, 120, 1);
        assert_eq!(shop.end_before(900), 120);
    }

    #[test]
    fn a_deleted_history_leaves_the_table() {
        let apps = tempfile::tempdir().unwrap();
        let node = Timelines::new(apps.path().to_owned());
        idle_until(&node, &mut History::new(apps.path(), "shop"), 110);
        fs::remove_dir_all(apps.path().join("shop")).unwrap();

        idle_until(&node, &mut History::new(apps.path(), "blog"), 120);
        let histories = Vec::from_iter(Table::read(apps.path()).extensions.into_keys());
        assert_eq!(histories, [Path::new("blog/past/main")]);
    }
}
