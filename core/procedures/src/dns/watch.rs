//! Decides from the pulses which servers serve, without following every brief change.

use alloc::collections::BTreeMap;

use quorate_apps::values::Id;

use super::Records;
use super::ledger::{Ledger, Standing};

/// The rounds without a pulse after which a node counts as dead. A restart takes fewer.
const SILENT_ROUNDS: u32 = 4;
/// The pulses after which a withdrawn server serves again. They double with each further departure.
const RETURN_PULSES: u32 = 6;
const LAST_DOUBLING: u32 = 5;
/// The pulses after which a server's departures are forgotten: those of about an hour.
const STEADY_PULSES: u32 = 720;

/// One node's pulses.
#[derive(Clone, Copy, Debug, Default)]
struct Watched {
    revision: u64,
    can_run: bool,
    /// The rounds since its last pulse as a possible runner.
    silent: u32,
    /// The rounds since its last pulse as a fit server.
    unfit: u32,
    /// The number of such pulses since the last long gap.
    steady: u32,
}

#[derive(Debug, Default)]
pub(super) struct Watch(BTreeMap<Id, Watched>);

impl Watch {
    /// Counts one round. `records` must be from a linearizable read.
    pub(super) fn note(&mut self, records: &Records) {
        let Records { ledger, pulses, .. } = records;
        let nodes = ledger.servers.keys().chain(&ledger.runner).chain(pulses.keys());
        let watched = nodes.map(|node| {
            let pulse = pulses.get(node).copied().unwrap_or_default();
            let mut now =
                Watched { revision: pulse.revision, can_run: pulse.can_run, ..Watched::default() };
            // The first pulse that this node sees may be old.
            let Some(before) = self.0.get(node) else { return (*node, now) };

            let is_new = pulse.revision > before.revision;
            now.silent = if is_new && pulse.can_run { 0 } else { before.silent.saturating_add(1) };
            if is_new && pulse.is_fit {
                now.steady = before.steady.saturating_add(1);
            } else {
                now.unfit = before.unfit.saturating_add(1);
                now.steady = if now.unfit < SILENT_ROUNDS { before.steady } else { 0 };
            }
            (*node, now)
        });
        self.0 = watched.collect();
    }

    /// Forgets the silences. What has kept this node from the registry may have kept the others too.
    pub(super) fn excuse(&mut self) {
        for watched in self.0.values_mut() {
            watched.silent = 0;
            watched.unfit = 0;
        }
    }

    /// Returns whether a runner is dead, or can no longer publish.
    pub(super) fn has_given_up(&self, node: Id) -> bool {
        self.0.get(&node).is_some_and(|it| it.silent >= SILENT_ROUNDS)
    }

    /// Returns the next node after `node` that can be the runner, so that each gets its turn.
    pub(super) fn successor(&self, node: Id) -> Option<Id> {
        let able = self.0.iter().filter(|(_, it)| it.can_run && it.silent < SILENT_ROUNDS);
        able.map(|(other, _)| *other).min_by_key(|other| (*other <= node, *other))
    }

    /// Updates the servers' standings.
    pub(super) fn review(&self, ledger: &mut Ledger) {
        self.review_each(ledger, false);
        // A server that may fail again is better than none.
        if ledger.serving().is_empty() {
            self.review_each(ledger, true);
        }
    }

    fn review_each(&self, ledger: &mut Ledger, is_urgent: bool) {
        for (node, server) in &mut ledger.servers {
            let Watched { unfit, steady, .. } = self.0.get(node).copied().unwrap_or_default();
            let needed = match server.standing {
                Standing::Withdrawn if !is_urgent => {
                    RETURN_PULSES << server.departures.saturating_sub(1).min(LAST_DOUBLING)
                }
                _ => 1,
            };
            bug!(returning_server_is_not_held_back => let needed = 1);

            if unfit >= SILENT_ROUNDS {
                let departs = server.standing == Standing::Serving;
                server.departures = server.departures.saturating_add(u32::from(departs));
                server.standing = Standing::Withdrawn;
            } else if unfit == 0 && steady >= needed {
                server.standing = Standing::Serving;
            }
            if steady >= STEADY_PULSES {
                server.departures = 0;
            }
        }
    }
}
