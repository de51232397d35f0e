//! A volume's share of its disks: exchanges the offers with the other replicas, and has them take effect.

use std::sync::Mutex;
use std::time::Duration;

use quorate_volume::account::Decision;
use quorate_volume::promise::{Local, Mounted, Rounds, Terms, inviting_notes};
use quorate_volume::retention::Reach;
use quorate_volume_host::Failure;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::ledger::{Entry, Record};
use super::{OpenVolume, Result, blocking, lock};

/// Interval at which the disk is measured and the offers are exchanged.
const INTERVAL: Duration = Duration::from_millis(500);
/// The interval of the measurements while the disk is nearly full.
const TIGHT_INTERVAL: Duration = Duration::from_millis(200);
/// Time that other volumes get to give up a share for one that is opened. It gets the rest later.
const SHARE_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of a replica's share.
#[derive(Debug)]
pub(super) struct Share {
    pub(super) entry: Entry,
    terms: watch::Sender<Terms>,
    /// Its receivers are notified whenever the file system has been limited.
    rounds: watch::Sender<Rounds>,
    /// Locked during an exchange, so that offers are sent in order.
    exchanging: tokio::sync::Mutex<()>,
    pub(super) reach: Mutex<Reach>,
    /// What has been written since the replica was opened. The first write creates the file while there is space.
    recorded: Mutex<Option<Record>>,
}

impl Share {
    pub(super) fn new(entry: Entry, record: Record) -> Share {
        Share {
            entry,
            terms: watch::Sender::default(),
            rounds: watch::Sender::default(),
            exchanging: <_>::default(),
            reach: Mutex::new(Reach { oldest_ms: None, cut_ms: record.cut_ms }),
            recorded: Mutex::default(),
        }
    }

    /// Returns a receiver that is notified when the file system must be adjusted.
    pub(super) fn subscribe(&self) -> watch::Receiver<Terms> {
        self.terms.subscribe()
    }

    /// Calls `apply` with the number of bytes to which it must limit the file system.
    pub(super) fn withhold(&self, apply: impl FnOnce(u64) -> Result<()>) -> Result<()> {
        self.change_rounds(Rounds::on_limiting);
        let terms = *self.terms.borrow();
        apply(terms.allowed)?;
        self.rounds.send_modify(|rounds| rounds.on_limited(&terms));
        Ok(())
    }

    pub(super) fn on_unmounted(&self) {
        self.change_rounds(Rounds::on_unmounted);
    }

    /// Notifies no receiver.
    fn change_rounds(&self, change: impl FnOnce(&mut Rounds)) {
        self.rounds.send_if_modified(|rounds| {
            change(rounds);
            false
        });
    }

    /// Returns how long the disk may go unmeasured.
    pub(super) fn interval(&self) -> Duration {
        if self.entry.decision().is_tight { TIGHT_INTERVAL } else { INTERVAL }
    }
}

impl OpenVolume {
    /// Returns the account's decision, from a recent measurement.
    pub(super) async fn decision(&self) -> Result<Decision> {
        // A little less, so that a caller's own last measurement is never recent enough.
        self.refresh(self.share.interval() * 4 / 5).await?;
        Ok(self.share.entry.decision())
    }

    async fn refresh(&self, max_age: Duration) -> Result<()> {
        self.share.entry.refresh(&self.node_context.folder, max_age).await
    }

    /// Enters the replica in its disk's account, and waits for its share, so that no program starts without.
    pub(super) async fn claim_share(&self) -> Result<()> {
        let began = Instant::now();
        self.share.entry.open();
        self.refresh(Duration::ZERO).await?;
        self.measure_space().await?;

        while self.share.entry.decision().is_waiting && began.elapsed() < SHARE_TIMEOUT {
            sleep(TIGHT_INTERVAL).await;
            self.measure_space().await?;
        }
        Ok(())
    }

    /// Measures this node's disk, and exchanges the result with the other replicas.
    pub(super) async fn measure_space(&self) -> Result<()> {
        let _turn = self.share.exchanging.lock().await;
        let Decision { offer, room, allocated, holding, .. } = self.decision().await?;
        let files = self.volume.files().clone();
        let mut space = blocking(move || Ok(files.space().map_err(Failure::from)?)).await?;
        space.history = holding.history;

        let (latest, mut round) = (*self.share.terms.borrow(), 0);
        self.share.change_rounds(|rounds| round = rounds.last_completed(&latest));
        let size = self.definition().and_then(|it| it.volume_bytes());
        let used = self.mounts.latest.borrow().as_ref().map(|it| it.usage().used);
        let mounted = used.map(|allocated| Mounted { allocated, size });
        let local = Local { offer, round, mounted };

        let (room, terms) = self
            .call(move |replica, io| {
                let room =
                    replica.share_room(io, inviting_notes(room), used.unwrap_or(allocated))?;
                Ok((room, replica.exchange(io, local, room)))
            })
            .await?;
        self.share.entry.on_terms(&terms);
        // The lowest bit is the invitation.
        self.space.send_replace((space, room & !1));
        self.share.terms.send_if_modified(|known| std::mem::replace(known, terms) != terms);
        Ok(())
    }

    /// Runs until the replica fails. The parts are separate, because each may wait for long.
    pub(super) async fn keep_share(&self) -> Result<()> {
        let measure = async {
            loop {
                sleep(INTERVAL).await;
                self.measure_space().await?;
            }
        };

        let record = async {
            loop {
                sleep(2 * INTERVAL).await;
                self.record_space().await;
            }
        };

        tokio::select! {
            ended = measure => ended,
            ended = record => ended,
            ended = self.complete_rounds() => ended,
        }
    }

    /// Measures the file system after it has been limited, whenever a replica asks for that.
    async fn complete_rounds(&self) -> Result<()> {
        let mut rounds = self.share.rounds.subscribe();
        while rounds.changed().await.is_ok() {
            let Some(round) = rounds.borrow_and_update().awaiting_measurement() else { continue };
            // A mount withholds regularly, so a failure is tried again.
            let Some(barrier) = self.mounts.barrier() else { continue };
            if barrier.sync().await.is_ok() {
                self.share.change_rounds(|rounds| rounds.on_measured(round));
                self.measure_space().await?;
            }
        }
        Ok(())
    }

    /// Stores the replica's [`Record`], if that has changed.
    pub(super) async fn record_space(&self) {
        let allocated = self.share.entry.decision().to_record;
        let record = Record { allocated, cut_ms: lock(&self.share.reach).cut_ms };
        if Some(record) == *lock(&self.share.recorded) {
            return;
        }

        // The replica must stay open even if the file cannot be created, and the next call tries again.
        let folder = self.spec.folder.clone();
        if blocking(move || record.write(&folder)).await.is_ok() {
            *lock(&self.share.recorded) = Some(record);
        }
    }
}
