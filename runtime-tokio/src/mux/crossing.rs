//! Which connection stays where two nodes dial each other at the same time, or one dials the other twice.
//!
//! Each would put streams on the one that it has made, and both would stay for as long as those last. What is on a
//! connection cannot be moved; so nothing is put on one before it is clear that it stays:
//!
//! - Whoever has **the larger id** uses a connection that it has dialled once the other end has said a word on it.
//! - Whoever has **the smaller id** says that word at once, unless it uses a connection that it has just dialled itself:
//!   then it hangs up, and the other finds that one. If it has given its word, it does not use what it dials meanwhile.
//! - Nobody opens a stream on a connection that it has accepted before the other end has.
//!
//! So the loser goes unused, and nothing is lost with it. The price is a round trip before the first stream to a
//! smaller id.

use std::time::Duration;

use quorate_core::machine::bug;
use tokio::time::timeout;

use super::{Ends, Line, Lines, MuxStream, lock};
use crate::net::Pulse;

/// Two connections that are made within so long of each other may have crossed. After that, whoever dials again has
/// lost the first.
const CROSSING: Duration = Duration::from_secs(10);
/// How long a connection is waited for that the other end is about to use.
const OTHER: Duration = Duration::from_secs(2);

impl Lines {
    /// A stream to whom this end has just dialled, on that connection or on the one that the two have besides; and
    /// where that leads. `None` if the other end has hung up.
    pub(crate) async fn first_stream(
        &self,
        line: &Line,
        pulse: Pulse,
    ) -> Option<(MuxStream, String)> {
        let Ends { me, peer, .. } = line.0.ends;
        let may_use = me < peer || bug!(both_hang_up) || {
            self.until(|| line.state().is_answered || line.state().over).await;
            line.state().is_answered
        };
        let mut is_ours = false;
        let settled = self.until(|| {
            is_ours = may_use && self.claim(line, pulse);
            is_ours || self.in_use(peer).any(|other| other.is_live(pulse))
        });
        let _ = timeout(OTHER, settled).await;
        if !is_ours && let Some(found) = self.reuse(peer, pulse) {
            line.give_up();
            return Some(found);
        }
        if !may_use {
            return None;
        }
        line.is_used();
        Some((line.open()?, line.0.ends.at.clone()))
    }

    /// Uses a connection that this end has just dialled in place of those that need a relay, once the other end has said a
    /// word on it where that is needed. What is on the others ends with them.
    pub(crate) async fn replaces_relayed(&self, line: &Line) -> bool {
        let Ends { me, peer, .. } = line.0.ends;
        if me > peer {
            self.until(|| line.state().is_answered || line.state().over).await;
        }
        if line.state().over {
            return false;
        }
        line.is_used();
        let others = self.in_use(peer).filter(|other| other.0.ends.relay.is_some());
        others.for_each(|other| other.give_up());
        true
    }

    /// Whether a connection may be used that was just accepted. If so, its other end is told where it waits for that.
    pub(crate) fn welcome(&self, line: &Line) -> bool {
        let Ends { me, peer, .. } = line.0.ends;
        if me > peer && !bug!(both_hang_up) {
            return true;
        }
        // One after the other: what is dialled meanwhile sees the promise, or is seen here.
        let mut lines = lock(&self.0.lines);
        let all = lines.entry(peer).or_default();
        let crosses = |other: &Line| {
            let state = other.state();
            other.0.ends.dialled && state.in_use && !state.over && state.began.elapsed() < CROSSING
        };
        if all.iter().any(crosses) {
            return false;
        }
        let mut state = line.state();
        state.is_promised = true;
        state.mux.keep_alive();
        drop(state);
        line.0.bell.notify_one();
        true
    }

    /// Uses a connection that this end has dialled, unless another is used, or was promised to the other end.
    fn claim(&self, line: &Line, pulse: Pulse) -> bool {
        let lines = lock(&self.0.lines);
        let goes_first = |other: &Line| {
            let (is_live, state) = (other.is_live(pulse), other.state());
            !state.over && is_live && (state.in_use || state.is_promised)
        };
        let others = lines.get(&line.0.ends.peer).into_iter().flatten();
        let is_ours = !others.filter(|other| !other.is(line)).any(goes_first);
        line.state().in_use |= is_ours;
        is_ours
    }

    /// Waits until something is so of the connections.
    async fn until(&self, mut is_so: impl FnMut() -> bool) {
        loop {
            let news = self.0.news.notified();
            if is_so() {
                return;
            }
            news.await;
        }
    }
}
