//! What a leader knows about one follower.

use core::fmt;

use quorate_machine::{NodeId, Time};

use super::pipeline::Pipeline;
use super::timing::Timing;

/// The leader's replication state for one follower.
#[derive(Clone, Debug, Hash, serde::Serialize, serde::Deserialize)]
pub(super) struct Follower {
    pub(super) id: NodeId,
    pub(super) votes: bool,
    /// Whether the follower is a witness.
    pub(super) is_witness: bool,
    /// The index up to which the follower's durable log matches the leader's.
    pub(super) matched: u64,
    /// The index of the next entry to send.
    ///
    /// Invariant: `matched < next <= last + 1`, where `last` is the leader's last index.
    pub(super) next: u64,
    /// The index from which to resend after a loss. It is never lower than the follower has
    /// requested, because otherwise a returning node would be sent the whole log.
    pub(super) resend_from: u64,
    pub(super) pipeline: Pipeline,
    /// Whether the follower lags far behind or did not promise in the election. Replication to
    /// witnesses does not wait for it.
    pub(super) behind: bool,
    /// Send time of the last acknowledged append.
    pub(super) answered: Option<Time>,
    /// For how long the follower last said that it stays bound, and the lease that this supports.
    pub(super) bound_us: u64,
    pub(super) extended_until: Option<Time>,
    pub(super) is_repairing: bool,
    /// When a snapshot chunk was last sent to the follower.
    pub(super) chunk_sent_at: Option<Time>,
    /// The highest commit index sent to the follower, excluding heartbeats.
    pub(super) commit_sent: u64,
    /// The commit index for which a client of the follower waits.
    pub(super) awaited: u64,
}

impl Follower {
    pub(super) fn new(id: NodeId, next: u64, behind: bool) -> Follower {
        Follower {
            id,
            votes: false,
            is_witness: false,
            matched: 0,
            next,
            resend_from: next,
            pipeline: Pipeline::default(),
            behind,
            answered: None,
            bound_us: 0,
            extended_until: None,
            is_repairing: false,
            chunk_sent_at: None,
            commit_sent: 0,
            awaited: 0,
        }
    }

    /// Returns whether the follower has missed a heartbeat, but still supports the leader.
    pub(super) fn is_held_up(&self, base: Timing, now: Time) -> bool {
        let Some(sent) = self.answered else { return false };
        let supports = self.extended_until.max(Some(sent.after_us(base.lease_us()))) > Some(now);
        supports && now.since_us(sent) > base.heartbeat_us * 3 / 2
    }
}

/// Why a connected member cannot help its leader commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Stranded {
    /// It does not answer: it has halted, is suspended, or hangs.
    Silent,
    /// It lacks entries that the leader has compacted.
    NeedsSnapshot,
    /// It is fetching entries that it has lost.
    Repairing,
}

impl Stranded {
    /// Returns the name in JSON and metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Stranded::Silent => "silent",
            Stranded::NeedsSnapshot => "needs_snapshot",
            Stranded::Repairing => "repairing",
        }
    }
}

impl fmt::Display for Stranded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Stranded::Silent => "is connected but does not answer",
            Stranded::NeedsSnapshot => "is waiting for a snapshot",
            Stranded::Repairing => "is fetching records that it has lost",
        })
    }
}
