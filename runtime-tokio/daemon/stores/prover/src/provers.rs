//! The trees of a node's stores: their creation on demand, their use and their expiry.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_proof::{MAX_PROOF_BYTES, Proof, Query, Root, SignedRoot, Terminal};
use quorate_runtime_tokio::Node;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep};

use crate::budget::Budget;
use crate::error::ProverError;
use crate::items;
use crate::state::{State, blocking};

/// A tree is dropped when it has not been used for this long.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Time between checks for an unused tree or a closed store.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);
/// After exceeding the memory limit, a store refuses for this long without building a tree again.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(30);
/// Maximum number of attempts at a request that pruning interrupts.
const MAX_ATTEMPTS: usize = 3;
/// The encoded size of the signature that the caller adds to a proof.
const SIGNATURE_BYTES: usize = 32 + 8 + 64;

/// The trees of one node, by store directory. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Provers(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    budget: Budget,
    stores: Mutex<BTreeMap<PathBuf, Arc<Prover>>>,
}

#[derive(Debug)]
struct Prover {
    node: Node,
    state: Arc<tokio::sync::Mutex<Option<State>>>,
    /// Separate from `state`, so that a status request never waits for a build.
    summary: Mutex<Summary>,
}

#[derive(Debug)]
struct Summary {
    used_at: Instant,
    tree: Option<TreeStatus>,
    /// The time of the last refusal for lack of memory, and the limit.
    refused: Option<(Instant, u64)>,
}

/// A tree as of the last request that used it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TreeStatus {
    /// The tree's root.
    pub root: Root,
    /// The number of published signatures that match the root.
    pub published: usize,
    /// The tree's size in memory.
    pub memory_bytes: u64,
    /// Whether the store is unchanged since.
    pub is_current: bool,
    version: u64,
}

type StateGuard = OwnedMutexGuard<Option<State>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Provers {
    /// Limits the memory of all trees together. The default is an eighth of the machine's memory.
    #[must_use]
    pub fn with_memory_limit(bytes: u64) -> Provers {
        Provers(Arc::new(Shared { budget: Budget::new(bytes), stores: Mutex::default() }))
    }

    /// Describes the tree of the store in `dir`, if it has one. Never builds or updates a tree.
    #[must_use]
    pub fn status(&self, dir: &Path) -> Option<TreeStatus> {
        let stores = lock(&self.0.stores);
        let prover = stores.get(dir).filter(|prover| !prover.node.has_stopped())?;
        let tree = lock(&prover.summary).tree?;
        Some(TreeStatus { is_current: tree.version == prover.node.moves(), ..tree })
    }

    /// Returns the current root of the store that `node` serves from `dir`, with the published
    /// signatures that match it.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read completely, or its tree exceeds the memory limit.
    pub async fn root(&self, dir: &Path, node: &Node) -> Result<SignedRoot, ProverError> {
        let guard = self.current(&self.prover(dir, node)).await?;
        Ok(guard.as_ref().ok_or(ProverError::Internal)?.root.clone())
    }

    /// Returns a proof for `query` in the current state, with the published signatures that match
    /// it. The proof has space for one more signature.
    ///
    /// # Errors
    ///
    /// Fails like [`root`](Self::root), or if the query is invalid or its answer too large.
    pub async fn prove(
        &self,
        dir: &Path,
        node: &Node,
        query: &Query,
    ) -> Result<Proof, ProverError> {
        query.validate().map_err(ProverError::Query)?;
        let prover = self.prover(dir, node);
        let mut attempts = 1;
        loop {
            match self.prove_once(&prover, query).await {
                Err(error) if error.is_pruned() && attempts < MAX_ATTEMPTS => attempts += 1,
                result => return result,
            }
        }
    }

    async fn prove_once(&self, prover: &Arc<Prover>, query: &Query) -> Result<Proof, ProverError> {
        let mut guard = self.current(prover).await?;
        let state = guard.as_mut().ok_or(ProverError::Internal)?;
        let (path, terminal) = state.tree.prove(query);
        let (root, snapshot) = (state.root.clone(), Arc::clone(&state.snapshot));
        // Other requests need not wait while the values are read.
        drop(guard);
        let terminal = match terminal {
            Some(terminal) => terminal,
            None => Terminal::Items(items::read(&snapshot.snapshot, query).await?),
        };
        let proof = Proof { root, query: query.clone(), path, terminal };
        let checked = blocking(move || {
            if proof.encode().len() + SIGNATURE_BYTES > MAX_PROOF_BYTES {
                return Err(ProverError::TooLarge);
            }
            proof.check_path().map(|()| proof).map_err(|_| ProverError::Internal)
        });
        let checked = checked.await?;
        if matches!(checked, Err(ProverError::Internal)) {
            *prover.state.lock().await = None;
            lock(&prover.summary).tree = None;
        }
        checked
    }

    /// Locks the store's state, after including every write that was acknowledged before the call.
    async fn current(&self, prover: &Arc<Prover>) -> Result<StateGuard, ProverError> {
        prover.node.caught_up().await?;
        let version = prover.node.moves();
        let mut guard = Arc::clone(&prover.state).lock_owned().await;
        if guard.as_ref().is_some_and(|state| state.snapshot.version >= version) {
            return Ok(guard);
        }
        // A separate task, so that a client that times out does not waste a long build.
        let (shared, prover) = (Arc::clone(&self.0), Arc::clone(prover));
        let task = tokio::spawn(async move {
            let mut attempts = 1;
            let result = loop {
                match prover.refresh(&mut guard, &shared.budget).await {
                    Err(error) if error.is_pruned() && attempts < MAX_ATTEMPTS => attempts += 1,
                    result => break result,
                }
            };
            prover.summarize((*guard).as_ref());
            result.map(|()| guard)
        });
        task.await.map_err(|_| ProverError::Internal)?
    }

    fn prover(&self, dir: &Path, node: &Node) -> Arc<Prover> {
        let mut stores = lock(&self.0.stores);
        // A store that was closed and reopened has a new node, whose snapshots are unrelated.
        if let Some(prover) = stores.get(dir).filter(|prover| !prover.node.has_stopped()) {
            lock(&prover.summary).used_at = Instant::now();
            return Arc::clone(prover);
        }
        let summary = Mutex::new(Summary { used_at: Instant::now(), tree: None, refused: None });
        let prover = Arc::new(Prover { node: node.clone(), state: Arc::default(), summary });
        stores.insert(dir.to_owned(), Arc::clone(&prover));
        drop(tokio::spawn(self.clone().expire(Arc::clone(&prover))));
        prover
    }

    /// Drops the tree once it is unused or its store is closed.
    async fn expire(self, prover: Arc<Prover>) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            let mut stores = lock(&self.0.stores);
            let is_idle = lock(&prover.summary).used_at.elapsed() >= IDLE_TIMEOUT;
            if prover.node.has_stopped() || (is_idle && prover.state.try_lock().is_ok()) {
                stores.retain(|_, other| !Arc::ptr_eq(other, &prover));
                break;
            }
        }
        // Freeing a large tree takes a while.
        let _ = blocking(move || drop(prover)).await;
    }
}

impl Prover {
    async fn refresh(&self, state: &mut Option<State>, budget: &Budget) -> Result<(), ProverError> {
        let refused = lock(&self.summary).refused;
        if let Some((_, limit_bytes)) = refused.filter(|(at, _)| at.elapsed() < REFUSAL_BACKOFF) {
            return Err(ProverError::MemoryLimit { limit_bytes });
        }
        let snapshot = self.node.versioned_snapshot().await?.ok_or(ProverError::NoStore)?;
        if !snapshot.is_complete {
            return Err(ProverError::Incomplete);
        }
        let advanced = State::advance(state.take(), snapshot, budget).await;
        if let Err(ProverError::MemoryLimit { limit_bytes }) = &advanced {
            lock(&self.summary).refused = Some((Instant::now(), *limit_bytes));
        }
        *state = Some(advanced?);
        Ok(())
    }

    fn summarize(&self, state: Option<&State>) {
        let mut summary = lock(&self.summary);
        summary.used_at = Instant::now();
        summary.tree = state.map(|state| TreeStatus {
            root: state.root.root,
            published: state.root.signatures.len(),
            memory_bytes: state.tree.memory_bytes(),
            is_current: true,
            version: state.snapshot.version,
        });
    }
}
