//! An external store that uses fencing tokens: it accepts a write whose token is at least the
//! newest that it has seen. Writes to it may be delayed for a long time.

use std::collections::BTreeMap;

use quorate_core::machine::sorted::SortedMap;
use quorate_sim::{SimTime, View};

use super::Coordination;
use super::checks::contenders;

/// The external store and the writes in flight to it.
#[derive(Clone, Debug, Default)]
pub(super) struct ExternalStore {
    coming: BTreeMap<(SimTime, u64), Use>,
    sent: u64,
    /// The newest fencing token of each lock, with its lease.
    newest: SortedMap<String, (u64, u64)>,
}

#[derive(Clone, Debug)]
struct Use {
    node: usize,
    name: String,
    token: u64,
    lease: u64,
}

impl ExternalStore {
    pub(super) fn send(&mut self, at: SimTime, node: usize, name: String, token: u64, lease: u64) {
        self.sent += 1;
        self.coming.insert((at, self.sent), Use { node, name, token, lease });
    }

    /// Accepts or rejects the writes that have arrived by now.
    pub(super) fn arrive(
        &mut self,
        view: &View<'_, Coordination>,
        true_clocks: bool,
    ) -> Result<(), String> {
        while let Some(first) = self.coming.first_entry().filter(|one| one.key().0 <= view.now()) {
            let Use { node, name, token, lease } = first.remove();
            let (newest, whose) = self.newest.get(&name).copied().unwrap_or_default();
            if token == newest && whose != lease {
                return Err(format!(
                    "a fencing token must belong to one lease: leases {whose} and {lease} both \
                     presented token {token} of lock {name}"
                ));
            }
            if token >= newest {
                self.newest.insert(name, (token, lease));
                continue;
            }
            view.mark("old token refused");
            let now = view.monotonic(node);
            let mut here = contenders(view).filter(|(of, _)| *of == node);
            if true_clocks && here.any(|(_, one)| one.holds(now) == Some((&name, token))) {
                return Err(format!(
                    "a valid holder's fencing token must be the newest: node {node} holds lock \
                     {name} with token {token}, but the external store has seen token {newest}"
                ));
            }
        }
        Ok(())
    }
}
