//! Chooses which connection remains when two nodes dial each other simultaneously, or one dials the
//! other twice.
//!
//! Without a rule, each node would open streams on the connection that it dialled, and both
//! connections would last as long as those streams. Streams cannot move between connections, so
//! none is opened until the connection is known to remain:
//!
//! - The node with **the larger ID** uses a connection that it dialled only after the peer has sent
//!   a first frame on it.
//! - The node with **the smaller ID** sends that frame immediately, unless it is using a connection
//!   that it has just dialled itself. In that case it hangs up, and the peer uses the other
//!   connection. After sending the frame, it does not use any connection that it dialled in the
//!   meantime.
//! - Neither node opens a stream on an accepted connection before the dialler has opened one.
//!
//! The losing connection is thus never used, and closing it loses no data. The cost is one round
//! trip before the first stream to a node with a smaller ID.

use std::time::Duration;

use quorate_machine::bug;
use tokio::time::timeout;

use super::{Connection, ConnectionInfo, Connections, MuxStream, lock};
use crate::net::Liveness;

/// Two connections established within this interval may be a simultaneous dial. A peer that dials
/// later than that has lost the first connection.
const SIMULTANEOUS_DIAL_WINDOW: Duration = Duration::from_secs(10);
/// Time to wait for the other connection, which the peer is about to use.
const OTHER_CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);

impl Connections {
    /// Opens the first stream to a peer that this end has just dialled, either on `line` or on the
    /// other connection between the two nodes. Also returns the remote address. Returns `None` if
    /// the peer has hung up.
    pub(crate) async fn first_stream(
        &self,
        line: &Connection,
        pulse: Liveness,
    ) -> Option<(MuxStream, String)> {
        let ConnectionInfo { me, peer, .. } = line.0.ends;
        let goes_first = me < peer;
        bug!(both_hang_up => let goes_first = true);
        let may_use = goes_first || {
            self.until(|| line.state().is_answered || line.state().over).await;
            line.state().is_answered
        };
        let mut is_ours = false;
        let resolved = self.until(|| {
            is_ours = may_use && self.claim(line, pulse);
            is_ours || self.in_use(peer).any(|other| other.is_live(pulse))
        });
        let _ = timeout(OTHER_CONNECTION_TIMEOUT, resolved).await;
        if !is_ours && let Some(found) = self.reuse(peer, pulse) {
            line.give_up();
            return Some(found);
        }
        if !may_use {
            return None;
        }
        line.mark_in_use();
        Some((line.open()?, line.0.ends.at.clone()))
    }

    /// Replaces the relayed connections to a peer with the newly dialled `line`, after waiting for
    /// the peer's first frame if that is required. Streams on the relayed connections are closed
    /// with them. Returns false if `line` has closed.
    pub(crate) async fn replaces_relayed(&self, line: &Connection) -> bool {
        let ConnectionInfo { me, peer, .. } = line.0.ends;
        if me > peer {
            self.until(|| line.state().is_answered || line.state().over).await;
        }
        if line.state().over {
            return false;
        }
        line.mark_in_use();
        let others = self.in_use(peer).filter(|other| other.0.ends.relay.is_some());
        others.for_each(|other| other.give_up());
        true
    }

    /// Returns whether a newly accepted connection may be used. If so, sends the first frame when
    /// the peer is waiting for one.
    pub(crate) fn admit_inbound(&self, line: &Connection) -> bool {
        let ConnectionInfo { me, peer, .. } = line.0.ends;
        let peer_goes_first = me > peer;
        bug!(both_hang_up => let peer_goes_first = false);
        if peer_goes_first {
            return true;
        }
        // The lock serializes this with `claim`: a concurrent dial either sees the promise or is
        // seen here.
        let mut lines = lock(&self.0.lines);
        let all = lines.entry(peer).or_default();
        let crosses = |other: &Connection| {
            let state = other.state();
            other.0.ends.dialled
                && state.in_use
                && !state.over
                && state.began.elapsed() < SIMULTANEOUS_DIAL_WINDOW
        };
        if all.iter().any(crosses) {
            return false;
        }
        let mut state = line.state();
        state.is_promised = true;
        state.mux.keep_alive();
        drop(state);
        line.0.writable.notify_one();
        true
    }

    /// Marks a connection that this end dialled as in use, unless another one is in use or was
    /// promised to the peer. Returns whether it did.
    fn claim(&self, line: &Connection, pulse: Liveness) -> bool {
        let lines = lock(&self.0.lines);
        let goes_first = |other: &Connection| {
            let (is_live, state) = (other.is_live(pulse), other.state());
            !state.over && is_live && (state.in_use || state.is_promised)
        };
        let others = lines.get(&line.0.ends.peer).into_iter().flatten();
        let is_ours = !others.filter(|other| !other.is(line)).any(goes_first);
        line.state().in_use |= is_ours;
        is_ours
    }

    /// Waits until a condition on the connections is true.
    async fn until(&self, mut is_so: impl FnMut() -> bool) {
        loop {
            let news = self.0.changed.notified();
            if is_so() {
                return;
            }
            news.await;
        }
    }
}
