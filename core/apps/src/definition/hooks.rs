//! Commands that run when a singleton moves. A failover never waits for one.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};
use serde::{Deserialize, Serialize};

use crate::values::{Mode, Span, ValidationError, check_command};

/// Delay before a failed `before_move` or `after_move` is run again, in milliseconds.
pub const RETRY_MS: u64 = 10_000;
/// How long the failure of `misplaced` is reported, in milliseconds.
const REPORT_MS: u64 = 600_000;

/// An application's hooks. Each is a command with its arguments, or empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(
    default,
    deny_unknown_fields,
    expecting = "a table, as in { before_move = [\"/opt/shop/is-idle\"] }"
)]
#[non_exhaustive]
pub struct Hooks {
    /// Runs on the old node before a planned move, which waits until it succeeds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub before_move: Vec<String>,
    /// Runs on the new node once the program is ready, also after a failover, until it succeeds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after_move: Vec<String>,
    /// Runs when the program's node is no longer eligible for it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub misplaced: Vec<String>,
    /// The timeout of each hook.
    pub within: Span,
}

impl Default for Hooks {
    fn default() -> Hooks {
        Hooks {
            before_move: Vec::new(),
            after_move: Vec::new(),
            misplaced: Vec::new(),
            within: Span(30_000),
        }
    }
}

/// The occasion for a hook. See [`Hooks`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(missing_docs, reason = "documented in `Hooks`")]
#[non_exhaustive]
pub enum Hook {
    BeforeMove,
    AfterMove,
    Misplaced,
}

impl Hook {
    /// Returns the hook's key in a definition.
    #[must_use]
    pub fn key(self) -> &'static str {
        match self {
            Hook::BeforeMove => "before_move",
            Hook::AfterMove => "after_move",
            Hook::Misplaced => "misplaced",
        }
    }
}

impl Hooks {
    /// Returns the command of a hook, which is empty if it has none.
    #[must_use]
    pub fn command(&self, hook: Hook) -> &[String] {
        match hook {
            Hook::BeforeMove => &self.before_move,
            Hook::AfterMove => &self.after_move,
            Hook::Misplaced => &self.misplaced,
        }
    }

    pub(crate) fn check(&self, mode: Mode) -> Result<(), ValidationError> {
        if mode != Mode::Singleton {
            return Err(ValidationError("`hooks` apply only to a singleton: remove them".into()));
        }
        for hook in [Hook::BeforeMove, Hook::AfterMove, Hook::Misplaced] {
            if !self.command(hook).is_empty() {
                check_command(&format!("hooks.{}", hook.key()), self.command(hook))?;
            }
        }
        self.within.check("hooks.within", 1..=3_600_000)
    }
}

/// A request to run a hook. It replaces any earlier run of the same hook.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Invocation {
    /// The hook to run.
    pub hook: Hook,
    /// The time of the request, which identifies it.
    pub at: Time,
    /// The node that the program leaves.
    pub from: NodeId,
    /// The node that the program moves to, if that is known.
    pub to: Option<NodeId>,
    /// Why the program is misplaced, or empty.
    pub reason: String,
}

/// What an instance knows when it polls its hooks.
pub(crate) struct Observation {
    pub(crate) me: NodeId,
    pub(crate) now: Time,
    /// Whether the program is ready on this node.
    pub(crate) is_up: bool,
    /// The fencing token and node of the newest instance that is ready elsewhere.
    pub(crate) elsewhere: Option<(u64, NodeId)>,
    /// This node's fencing token, or zero.
    pub(crate) token: u64,
    /// The target of a planned move.
    pub(crate) target: Option<NodeId>,
    /// Why this node is not eligible.
    pub(crate) misplaced: Option<String>,
}

/// Decides when one instance's hooks run.
#[derive(Clone, Debug, Default)]
pub(crate) struct HookRunner {
    /// The fencing token and node of the newest instance that was seen to be ready.
    last_ready: Option<(u64, NodeId)>,
    is_misplaced: bool,
    target: Option<NodeId>,
    consent: Consent,
    /// The node that the program came from, until `after_move` has succeeded.
    unannounced: Option<NodeId>,
    announcement: Consent,
    /// Each hook's last failure, and until when it is reported.
    failures: SortedMap<Hook, (String, Time)>,
}

/// The progress of a hook that is run until it succeeds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Consent {
    #[default]
    Unasked,
    AskedAt(Time),
    RefusedUntil(Time),
    Given,
}

impl Consent {
    /// Returns whether the hook is due, and if so notes that it runs.
    fn ask(&mut self, now: Time) -> bool {
        let is_due = *self == Consent::Unasked || self.retry().is_some_and(|at| at <= now);
        if is_due {
            *self = Consent::AskedAt(now);
        }
        is_due
    }

    fn retry(self) -> Option<Time> {
        if let Consent::RefusedUntil(until) = self { Some(until) } else { None }
    }
}

impl HookRunner {
    /// Returns the hooks that are due.
    pub(crate) fn poll(&mut self, hooks: &Hooks, seen: Observation) -> Vec<Invocation> {
        let Observation { me, now, is_up, .. } = seen;
        let invoke = |hook, from, to, reason| Invocation { hook, at: now, from, to, reason };
        let mut due = Vec::new();
        self.failures.retain(|_, (_, until)| is_up && now < *until);
        if self.last_ready < seen.elsewhere || hooks.after_move.is_empty() {
            self.unannounced = None;
        }
        self.last_ready = self.last_ready.max(seen.elsewhere);
        if is_up
            && self.last_ready < Some((seen.token, me))
            && let Some((_, from)) =
                self.last_ready.replace((seen.token, me)).filter(|it| it.1 != me)
        {
            self.unannounced = Some(from);
        }
        match self.unannounced.filter(|_| is_up) {
            Some(from) if self.announcement.ask(now) => {
                due.push(invoke(Hook::AfterMove, from, Some(me), String::new()));
            }
            Some(_) => {}
            // Stopping the program cancels a running hook.
            None => {
                self.announcement = Consent::Unasked;
                self.failures.remove(&Hook::AfterMove);
            }
        }
        let misplaced = seen.misplaced.filter(|_| is_up);
        if !core::mem::replace(&mut self.is_misplaced, misplaced.is_some()) {
            due.extend(misplaced.map(|reason| invoke(Hook::Misplaced, me, None, reason)));
        }
        // A program that is not ready has no work to protect.
        let target = seen.target.filter(|_| is_up && !hooks.before_move.is_empty());
        if core::mem::replace(&mut self.target, target) != target {
            self.consent = Consent::Unasked;
            self.failures.remove(&Hook::BeforeMove);
        }
        if target.is_some() && self.consent.ask(now) {
            due.push(invoke(Hook::BeforeMove, me, target, String::new()));
        }
        due.retain(|it| !hooks.command(it.hook).is_empty());
        due
    }

    pub(crate) fn on_result(&mut self, now: Time, of: &Invocation, result: Result<(), String>) {
        let refusal = Consent::RefusedUntil(now.after_ms(RETRY_MS));
        let outcome = if result.is_ok() { Consent::Given } else { refusal };
        let asked = Consent::AskedAt(of.at);
        match of.hook {
            Hook::BeforeMove if self.consent == asked && self.target == of.to => {
                self.consent = outcome;
            }
            Hook::AfterMove if self.announcement == asked => {
                self.announcement = outcome;
                self.unannounced.take_if(|_| result.is_ok());
                bug!(failed_announcement_is_forgotten => self.unannounced = None);
            }
            Hook::BeforeMove | Hook::AfterMove => return,
            Hook::Misplaced => {}
        }
        match result {
            Ok(()) => self.failures.remove(&of.hook),
            Err(why) => self.failures.insert(of.hook, (why, now.after_ms(REPORT_MS))),
        };
    }

    pub(crate) fn blocks_move(&self) -> bool {
        self.target.is_some() && self.consent != Consent::Given
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let retries = [self.consent, self.announcement].into_iter().filter_map(Consent::retry);
        self.failures.values().map(|(_, until)| *until).chain(retries).min()
    }

    /// Returns a warning for the operator, or an empty string.
    pub(crate) fn warning(&self) -> String {
        match self.failures.first_key_value() {
            Some((Hook::BeforeMove, (why, _))) => format!(
                "`hooks.before_move` has refused the move, and is retried every {}: {why}. To move \
                 anyway, apply the definition without that hook",
                Span(RETRY_MS)
            ),
            _ if self.blocks_move() => "the move is waiting for `hooks.before_move`".into(),
            Some((Hook::AfterMove, (why, _))) => {
                format!(
                    "`hooks.after_move` has failed, and is retried every {}: {why}",
                    Span(RETRY_MS)
                )
            }
            Some((hook, (why, _))) => format!("`hooks.{}` has failed: {why}", hook.key()),
            None => String::new(),
        }
    }
}
