//! The Nostr transport of a node: passes events from the relays to the state machine, and publishes
//! its reports to them.

use std::sync::Arc;

use quorate_quorum::Command;
use quorate_quorum::nostr::{PublicKey, SecretKey};
use quorate_quorum::report::Publication;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::backlog::{BacklogTracker, Transport};
use super::host::RolloutDelegate;
use super::publisher::{for_relays, next};
use super::relay::{Incoming, Outcome, Pool, Published};
use crate::host::handle::{Handle, Stopped};
use crate::host::wall;

/// Capacity of the queue of events from the relays to the state machine.
pub(super) const MAX_INCOMING: usize = 256;

/// The task that connects the relay pool to the state machine.
#[derive(Debug)]
pub(super) struct Relays {
    /// The only long-lived strong reference to the pool. Status readers hold weak ones.
    pub(super) pool: Arc<Pool>,
    pub(super) incoming: mpsc::Receiver<Incoming>,
    /// The key that signs the events containing this node's reports.
    pub(super) key: SecretKey,
    pub(super) reports: watch::Receiver<Option<Publication>>,
    /// Changes when reports should be requested again, or when the set of maintainers may have
    /// changed.
    pub(super) ask_again: watch::Receiver<u64>,
    pub(super) handle: Handle<RolloutDelegate>,
    pub(super) backlog: BacklogTracker,
    pub(super) stop: CancellationToken,
}

impl Relays {
    /// Runs the transport until a stop is requested, then closes the connections.
    pub(super) async fn serve(self) {
        let Relays { pool, incoming, key, mut reports, mut ask_again, handle, backlog, stop } =
            self;
        let bring = async {
            // This fails only when the state machine has stopped.
            let _ = forward_events(&pool, incoming, &handle, &backlog).await;
        };
        let publish = async {
            while let Some(publication) = next(&mut reports).await {
                let event = for_relays(&publication, &key, wall().0 / 1_000);
                pool.publish(&event).await.iter().for_each(log_outcome);
            }
        };
        let refresh = async {
            while ask_again.changed().await.is_ok() {
                let Ok(followed) = followed(&handle).await else { return };
                pool.follow(followed);
                pool.reports_again();
            }
        };
        let all = async { tokio::join!(bring, publish, refresh) };
        stop.run_until_cancelled(all).await;
        // A status reader may briefly hold a reference. The pool is then dropped when that reader
        // is done.
        if let Some(pool) = Arc::into_inner(pool) {
            pool.shutdown().await;
        }
    }
}

/// Passes events to the state machine, and reports when all reachable relays have delivered their
/// backlog.
async fn forward_events(
    pool: &Pool,
    mut incoming: mpsc::Receiver<Incoming>,
    handle: &Handle<RolloutDelegate>,
    backlog: &BacklogTracker,
) -> Result<(), Stopped> {
    let mut unheard = pool.pending_backlogs();
    // The relays may have delivered their backlog already.
    unheard.mark_changed();
    loop {
        tokio::select! {
            biased;
            changed = unheard.changed() => {
                changed.map_err(|_| Stopped)?;
                backlog.more(Transport::Relays).await?;
                let all = unheard.borrow_and_update().is_empty();
                // A relay leaves the set only after queuing its last event, so drain the queue
                // first.
                while let Ok(Incoming { event, .. }) = incoming.try_recv() {
                    handle.command(Command::Carried(event)).await?;
                }
                if all {
                    backlog.caught_up(Transport::Relays).await?;
                }
            }
            event = incoming.recv() => {
                let Some(Incoming { event, .. }) = event else { return Ok(()) };
                handle.command(Command::Carried(event)).await?;
            }
        }
    }
}

/// Returns the keys of the state machine's current maintainers.
pub(super) async fn followed(handle: &Handle<RolloutDelegate>) -> Result<Vec<PublicKey>, Stopped> {
    let keys = handle.query(|machine, _| machine.kept().maintainers().keys().clone()).await?;
    Ok(keys.into_iter().collect())
}

fn log_outcome(published: &Published) {
    let Published { relay, outcome } = published;
    match outcome {
        Outcome::Accepted(_) => info!(%relay, "the relay accepted the report"),
        Outcome::Refused(reason) => warn!(%relay, reason, "the relay rejected the report"),
        // The state machine will request publication again.
        other => info!(%relay, ?other, "the relay does not have the report yet"),
    }
}
