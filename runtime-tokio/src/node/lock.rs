//! Distributed locks, and fencing tokens for external stores.
//!
//! A lock uses the same mechanism as an election, and its holder has a [`Guard`].
//!
//! **Fencing tokens.** No distributed lock can prevent a holder that was paused, or whose packets
//! were delayed, from acting after its lease has expired. The system that receives the operation
//! must reject it. The registry does that for a write with a [fence](super::cluster::WriteOptions). An
//! external store keeps a [`Watermark`] for each lock: the highest token that it has seen.
//! (Kleppmann, *How to do distributed locking*, 2016.)

use std::time::Duration;

use bytes::Bytes;

use super::cluster::{Cluster, ClusterError};
use super::leadership::{Campaign, Guard, WITHDRAW_TIMEOUT};

impl Cluster {
    /// Acquires the lock `name` with a lease of `ttl`, waiting at most `wait`.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::TimedOut`] if others held the lock for the whole time, or the
    /// cluster's error.
    pub async fn lock(
        &self,
        name: impl Into<Bytes>,
        ttl: Duration,
        wait: Duration,
    ) -> Result<Guard, ClusterError> {
        let campaign = Campaign { ttl, ..Campaign::new(name) };
        // Shorten the request timeout, so that an unavailable cluster is reported not much later
        // than `wait`.
        let hurried = self.clone().with_timeout(self.timeout().min(wait.max(WITHDRAW_TIMEOUT)));
        hurried.campaign(campaign).await?.wait_for_leadership(wait).await
    }
}

/// The highest fencing token that an external store has seen for one lock. It must be persisted in
/// the same transaction as the data that it protects.
///
/// ```
/// use quorate_runtime_tokio::node::lock::Watermark;
///
/// let mut seen = Watermark::default();
/// assert!(seen.admit(7).is_ok());
/// assert!(seen.admit(7).is_ok(), "the same holder again");
/// assert!(seen.admit(9).is_ok());
/// assert_eq!(seen.admit(7).unwrap_err().seen, 9);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Watermark(pub u64);

/// The error for a fencing token that is lower than one already seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the fencing token {token} is stale: {seen} has already been seen")]
pub struct Stale {
    /// The token that was presented.
    pub token: u64,
    /// The highest token seen so far.
    pub seen: u64,
}

impl Watermark {
    /// Accepts `token`, and rejects all lower tokens from now on.
    ///
    /// # Errors
    ///
    /// Fails if a higher token has already been seen. The operation must then not be performed.
    pub fn admit(&mut self, token: u64) -> Result<(), Stale> {
        if token < self.0 {
            return Err(Stale { token, seen: self.0 });
        }
        self.0 = token;
        Ok(())
    }
}
