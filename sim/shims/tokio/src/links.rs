//! Network partitions.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::task::Waker;

thread_local! {
    static BLOCKED: RefCell<BTreeSet<(IpAddr, IpAddr)>> = RefCell::default();
    /// Tasks that wait for a link to be unblocked. Leaked, because they outlive the simulation.
    static WAITING: &'static RefCell<Vec<Waker>> = Box::leak(Box::default());
}

/// Replaces the set of directed links that deliver nothing.
pub fn block(links: BTreeSet<(IpAddr, IpAddr)>) {
    BLOCKED.set(links);
    WAITING.with(|waiting| waiting.take()).into_iter().for_each(Waker::wake);
}

/// Returns whether a link is blocked. If so, `waker` is woken when that may have changed.
pub(crate) fn is_blocked(from: IpAddr, to: IpAddr, waker: &Waker) -> bool {
    let blocked = BLOCKED.with_borrow(|blocked| blocked.contains(&(from, to)));
    WAITING.with(|waiting| {
        let mut waiting = waiting.borrow_mut();
        if blocked && !waiting.iter().any(|other| other.will_wake(waker)) {
            waiting.push(waker.clone());
        }
    });
    blocked
}
