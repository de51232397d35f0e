//! Keeps a mirror's [trust and leases](quorate_mirror::grants) in its bucket, and follows the
//! admissions of the other mirrors there.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_mirror::grants::{Admissions, Leases};
use quorate_mirror::tokens::Tokens;
use quorate_mirror::{Command, Mirror as Machine};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::bucket::{Behind, Bucket};
use super::host::MirrorDelegate;
use super::tokens::TokenList;
use crate::host::handle::Handle;

/// Interval at which the other mirrors' admissions are read, and this one's are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Pause after an upload of the leases, for each store. One object has all of them, and each renewal
/// changes it.
const PAUSE_PER_STORE: Duration = Duration::from_millis(10);
/// Minimum pause between two rounds.
const MIN_PAUSE: Duration = Duration::from_millis(200);

/// Gives a mirror whose own records are empty the tokens, the trust and the leases from its bucket.
pub(super) async fn take_over(
    bucket: &Bucket,
    accounting: &Handle<MirrorDelegate>,
    tokens: &TokenList,
) -> io::Result<()> {
    if !accounting.query(|machine, _| machine.is_new()).await.map_err(io::Error::other)? {
        return Ok(());
    }
    let (admissions, leases) = bucket.own_grants().await?;
    // The revocations go first, because the next step is not repeated after a crash.
    if tokens.get().await == Tokens::default() && *admissions.tokens() != Tokens::default() {
        let restore = |own: &mut Tokens| {
            own.clone_from(admissions.tokens());
            true
        };
        tokens.change(accounting, restore).await.map_err(io::Error::other)?;
    }
    accounting
        .command(Command::TakeOver(Box::new((admissions, leases))))
        .await
        .map_err(io::Error::other)
}

/// The task that writes a mirror's grants, and reads those of the others.
pub(super) struct Sharing {
    bucket: Arc<Bucket>,
    accounting: Handle<MirrorDelegate>,
    /// What the bucket has.
    admissions: Option<Admissions>,
    leases: Option<Leases>,
    leases_due: Instant,
    others_due: Instant,
    behind: Option<Behind>,
}

impl Sharing {
    pub(super) fn new(bucket: Arc<Bucket>, accounting: Handle<MirrorDelegate>) -> Sharing {
        let now = Instant::now();
        Sharing {
            behind: Some(bucket.fall_behind()),
            bucket,
            accounting,
            admissions: None,
            leases: None,
            leases_due: now,
            others_due: now,
        }
    }

    /// `changed` is notified when the grants may have changed.
    pub(super) async fn run(mut self, changed: Arc<Notify>, stop: CancellationToken) {
        let rounds = async {
            loop {
                let next_change = changed.notified();
                if let Err(error) = self.round().await {
                    debug!(%error, "cannot exchange trust and leases with the bucket; will retry");
                }
                sleep(MIN_PAUSE).await;
                // A timeout only means that nothing was notified.
                let _ = timeout(POLL_INTERVAL, next_change).await;
            }
        };
        stop.run_until_cancelled(rounds).await;
        self.leases_due = Instant::now();
        if let Err(error) = self.upload().await {
            warn!(%error, "the bucket may lack this mirror's latest trust and leases: keep this disk");
        }
    }

    async fn round(&mut self) -> io::Result<()> {
        self.upload().await?;
        if self.others_due <= Instant::now() {
            let others = self.bucket.admissions_of_others().await?;
            self.accounting.command(Command::Shared(others)).await.map_err(io::Error::other)?;
            self.others_due = Instant::now() + POLL_INTERVAL;
        }
        Ok(())
    }

    async fn upload(&mut self) -> io::Result<()> {
        let is_due = self.leases_due <= Instant::now();
        let read = move |it: &Machine| (it.admissions(), is_due.then(|| it.leases()));
        let found = self.accounting.query(move |machine, _| read(machine)).await;
        let (admissions, leases) = found.map_err(io::Error::other)?;
        if self.admissions.as_ref() != Some(&admissions) {
            // If this fails, it is unknown what the bucket has.
            self.admissions = None;
            self.behind.get_or_insert_with(|| self.bucket.fall_behind());
            self.bucket.put_admissions(&admissions).await?;
            self.admissions = Some(admissions);
        }
        if let Some(leases) = leases {
            if self.leases.take().is_none_or(|uploaded| uploaded.differ_from(&leases)) {
                self.behind.get_or_insert_with(|| self.bucket.fall_behind());
                self.bucket.put_leases(&leases).await?;
            }
            self.leases_due = Instant::now() + PAUSE_PER_STORE * leases.store_count() as u32;
            self.leases = Some(leases);
        }
        self.behind = None;
        Ok(())
    }
}
