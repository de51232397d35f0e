//! Putting another database in the place of a program's: what it was at a time, or what is in a file.
//!
//! **While the program runs here**, the new database is prepared beside its own. The program is restarted, and in between the two
//! files change places (`file::origin`). The other replicas receive that like any change.
//!
//! **While it runs nowhere**, no replica need be left. This node takes the application's lock, closes its replica, puts the file in
//! place, and makes itself the only member of the in-sync set. The other replicas set aside what they have and copy the new one.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_core::apps::record::{Key, Synced, encode};
use quorate_core::apps::words::{Id, Name};
use quorate_database::{Folder, To, copy_backup};
use quorate_runtime_tokio::node::cluster::Given;
use quorate_runtime_tokio::node::leadership::{Campaign, Guard};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::job::Job;
use super::mark::{self, Reset};
use super::{Database, Which, aside, ask, blocking, offline, ownership, past, said, serve};

/// How long a replica may take to close. It may have to read a large database first.
const CLOSING: Duration = Duration::from_secs(120);

type Done = oneshot::Sender<Result<(), String>>;

/// A file that is to take a database's place, and who waits for that.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wish {
    pending: Arc<Mutex<Option<(PathBuf, Done)>>>,
    /// Held while the file is written or moved: all restores use the same name.
    busy: Arc<tokio::sync::Mutex<()>>,
}

impl Wish {
    fn replace(&self, wish: Option<(PathBuf, Done)>) -> Option<(PathBuf, Done)> {
        std::mem::replace(&mut *self.pending.lock().unwrap_or_else(PoisonError::into_inner), wish)
    }
}

/// What a database is to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// What it was then, in milliseconds since 1970.
    Time(u64),
    /// What is in this file on this machine.
    File(PathBuf),
}

/// Why it cannot be that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lacking {
    /// This node has no state for that time. The earliest that it has, in milliseconds since 1970, if it has any.
    Earlier(Option<u64>),
    /// Another reason.
    Other(String),
}

impl Database {
    /// What it is called.
    #[must_use]
    pub fn name(&self) -> &Name {
        &self.which.name
    }

    /// The time of what there is for `at_ms`: the last look at the database until then.
    ///
    /// # Errors
    ///
    /// Nothing is kept of that time.
    pub async fn kept_at(&self, at_ms: u64) -> Result<u64, Lacking> {
        let path = self.which.past.clone();
        let look = move || {
            let earliest = Folder::beside_its_writer(&path).earliest().map_err(said)?;
            Ok(state_at(&path, at_ms)?.map(|(_, taken_ms)| taken_ms).ok_or(earliest))
        };
        blocking(look).await.map_err(Lacking::Other)?.map_err(Lacking::Earlier)
    }

    /// The closest times before and after `at_ms` to which this node can restore.
    pub async fn kept_around(&self, at_ms: u64) -> (Option<u64>, Option<u64>) {
        let path = self.which.past.clone();
        blocking(move || Ok(past::timeline(&path, 0)?.around(at_ms))).await.unwrap_or_default()
    }

    /// Makes it ready, and has it take the database's place when the program is started next. Who waits hears what came of it.
    ///
    /// # Errors
    ///
    /// Why there is no such database.
    pub async fn wish(
        &self,
        source: Source,
    ) -> Result<oneshot::Receiver<Result<(), String>>, String> {
        let _busy = self.wish.busy.lock().await;
        self.forget_wish();
        let which = Arc::clone(&self.which);
        let to = blocking(move || prepare(&which, &source)).await?;
        let (done, ended) = oneshot::channel();
        self.wish.replace(Some((to, done)));
        Ok(ended)
    }

    /// Restores the database while the application runs nowhere, and makes this node its only in-sync replica. Waits up to
    /// `patience` for a program that is stopping.
    ///
    /// # Errors
    ///
    /// What failed, and whether the database was changed.
    pub async fn restore_offline(&self, source: Source, patience: Duration) -> Result<(), String> {
        let (database, (done, result)) = (self.clone(), oneshot::channel());
        // It is finished even if the caller goes away.
        tokio::spawn(async move {
            let (app, name) = (&database.which.app, &database.which.name);
            let campaign =
                Campaign { priority: u8::MAX, ..Campaign::new(Key::App(app.clone()).text()) };
            let cluster = database.house.node.cluster();
            let lock =
                async { cluster.campaign(campaign).await?.wait_for_leadership(patience).await };
            let restored = match lock.await {
                Ok(guard) => {
                    let restored = database.take_over(source, &guard).await;
                    // Otherwise it ends with its lease.
                    let _ = guard.release().await;
                    restored
                }
                Err(error) => Err(format!(
                    "`{name}` is unchanged: this node did not get the lock of `{app}` ({error}). If the application has \
                     started meanwhile, run the command again on its node"
                )),
            };
            let _ = done.send(restored);
        });
        result.await.map_err(said)?
    }

    async fn take_over(&self, source: Source, guard: &Guard) -> Result<(), String> {
        let (which, token) = (Arc::clone(&self.which), guard.token());
        let unchanged = |why: String| format!("`{}` is unchanged: {why}", self.which.name);
        let _paused = Paused::new(&self.paused);
        let closed = timeout(CLOSING, serve::lock(&which.folder)).await;
        let closed = closed.map_err(|_| unchanged("its replica is still in use".to_owned()))?;
        let _closed = closed.map_err(|error| unchanged(said(error)))?;
        let from = source.clone();
        let prepared = blocking(move || prepare(&which, &from)).await.map_err(unchanged)?;
        if guard.check().is_err() {
            remove(&prepared);
            return Err(unchanged("this node has lost the application's lock".to_owned()));
        }
        let unfinished = |why: String| {
            format!(
                "the restore of `{}` is not complete ({why}): run the command again",
                self.which.name
            )
        };
        // The file comes first. Until the registry follows, this replica counts as lost and the others are untouched.
        let which = Arc::clone(&self.which);
        let install = move || install(&which, &prepared, &source, token).map_err(said);
        blocking(install).await.map_err(unfinished)?;
        let (cluster, me) = (self.house.node.cluster(), Id(self.house.node.id()));
        let synced = Synced { token, primary: me, members: [me].into() };
        let given = Given { fence: Some(guard.fence()), ..Given::default() };
        let written = cluster.put(self.which.key(), encode(&synced), given).await;
        written.map(drop).map_err(|error| unfinished(said(error)))
    }

    /// Nobody waits for it any more.
    pub fn forget_wish(&self) {
        if let Some((file, _)) = self.wish.replace(None) {
            remove(&file);
        }
    }

    /// Does what somebody wished for, while no program has the database.
    pub(super) async fn fulfil(&self, jobs: &Sender<Job>) {
        let busy = Arc::clone(&self.wish.busy).lock_owned().await;
        let Some((file, done)) = self.wish.replace(None) else { return };
        let jobs = jobs.clone();
        // A start may be broken off here and begun anew, and the files change places all the same: whoever waits is told that.
        let putting = tokio::spawn(async move {
            let put = ask(&jobs, |reply| Job::Put(file, reply)).await;
            drop(busy);
            // Who has gone sees it in the data.
            let _ = done.send(put);
        });
        let _ = putting.await;
    }
}

/// Keeps a replica closed until it is dropped.
struct Paused<'a>(&'a watch::Sender<usize>);

impl Paused<'_> {
    fn new(pauses: &watch::Sender<usize>) -> Paused<'_> {
        pauses.send_modify(|pauses| *pauses += 1);
        Paused(pauses)
    }
}

impl Drop for Paused<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|pauses| *pauses -= 1);
    }
}

/// The number and the time of the state that the database was in at `at_ms`, if this node knows.
fn state_at(folder: &Path, at_ms: u64) -> Result<Option<(u64, u64)>, String> {
    let states = Folder::beside_its_writer(folder).states().map_err(said)?;
    Ok(past::timeline(folder, u64::MAX)?.state_at(&states, at_ms))
}

/// Writes the database that was asked for beside the current one, and returns its path.
fn prepare(which: &Which, source: &Source) -> Result<PathBuf, String> {
    ownership::create_directories(&which.folder, &which.path).map_err(said)?;
    let file = aside::with(&which.path, ".restoring");
    match source {
        Source::Time(at_ms) => {
            // What an earlier try has left.
            remove(&file);
            let state = state_at(&which.past, *at_ms)?;
            let (state, _) = state.ok_or("this node no longer has the state at that time")?;
            Folder::beside_its_writer(&which.past).restore(To::Txid(state), &file).map_err(said)?;
        }
        Source::File(from) => copy_backup(from, &file).map_err(said)?,
    }
    Ok(file)
}

/// Puts the prepared file in the place of a closed replica, which starts over with it.
fn install(which: &Which, prepared: &Path, source: &Source, token: u64) -> std::io::Result<()> {
    let Which { folder, path, .. } = which;
    match source {
        _ if path.exists() => ownership::copy(path, prepared)?,
        Source::File(from) => {
            ownership::copy(from, prepared)?;
            // Backups are often read-only.
            let mode = std::fs::metadata(prepared)?.permissions().mode() | 0o600;
            std::fs::set_permissions(prepared, Permissions::from_mode(mode))?;
        }
        Source::Time(_) => {}
    }
    mark::reset(folder, token, &Reset::Lost(None))?;
    offline::resolve(folder)?;
    aside::replace(path, prepared)?;
    aside::keep_few(path);
    ownership::apply_remembered(folder, path);
    Ok(())
}

fn remove(file: &Path) {
    for end in ["", "-wal", "-shm"] {
        let _ = std::fs::remove_file(aside::with(file, end));
    }
}
