//! The state machine of a virtual IP: how long the address is assigned, when it is announced, and
//! when it is given up.
//!
//! Two machines with the same address are worse than none: clients are split between them, and each
//! believes that it is the only server. A node that is killed or hangs cannot remove the address,
//! so **the kernel removes it**. The address is assigned with a limited lifetime (`valid_lft`),
//! which is extended for as long as the lease of the application's lock is renewed. The watchdog
//! could be killed before it removes the address, and VRRP would be a second election, which could
//! disagree with the lock.
//!
//! **Lifetime.** The lifetime ends [`LATE_MS`] before the lease does, because the kernel checks its
//! addresses once a second and may be that late. The kernel also counts in whole seconds, so a
//! lifetime that is set at an arbitrary moment ends up to a second too early. The lifetime is
//! therefore set once more at the moment when a whole number of seconds remains. A long lifetime
//! needs a larger margin ([`late_ms`]).
//!
//! **Duplicate address detection.** Before taking the address, the node probes the link for it. A
//! machine answers if it was given the address manually, or if its kernel has not yet removed it.
//! The node takes the address once no machine answers.
//!
//! **Announcements.** Clients and switches cache an address's location for minutes, so the node
//! sends unsolicited announcements. Because these can be lost, it sends two at once and then more
//! at intervals of 1, 2, 4 and 8 seconds. The last interval repeats indefinitely: a partitioned
//! client may have learned of another holder, and the node cannot detect its return. The sequence
//! restarts when the address is restored, when the interface regains its link, and whenever another
//! machine claims the address.
//!
//! **Giving up.** A fault such as an unplugged cable may be brief, so it is reported as a failure
//! only after [`PATIENCE_MS`]. Another node can then try.

use alloc::format;
use alloc::string::String;

use quorate_machine::{Cx, Effects, Input, Machine, Never, Time, earliest};

/// Maximum delay with which the kernel removes an address with a short lifetime, in milliseconds.
pub const LATE_MS: u64 = 1_000;
/// The kernel's timer wheel rounds a delay up by as much as 8/63 of it, at every `HZ`. One seventh covers that.
const WHEEL_DIVISOR: u64 = 7;
/// Margin in milliseconds for two more delays: the kernel may round the expiry up by a quarter of a
/// second, and its work queue gets another quarter.
const ROUNDING_MS: u64 = 500;
/// How long a fault must persist before the virtual IP is reported as failed, in milliseconds.
pub const PATIENCE_MS: u64 = 2_000;
/// Assumed maximum lateness of the host's timers, in milliseconds.
const TIMER_MS: u64 = 50;
/// Interval between checks of the interface and the address, in milliseconds.
const POLL_INTERVAL_MS: u64 = 500;
/// How long to wait for an answer to a duplicate address probe, in milliseconds.
const PROBE_WAIT_MS: u64 = 50;
/// Number of unanswered duplicate address probes before the address is taken.
const PROBES: u32 = 2;
/// Initial and maximum interval between announcements, in milliseconds.
const ANNOUNCE_INTERVAL_MS: (u64, u64) = (1_000, 8_000);

/// Returns how late, in milliseconds, the kernel may remove an address whose lifetime is
/// `lifetime_s` seconds.
#[must_use]
pub fn late_ms(lifetime_s: u32) -> u64 {
    LATE_MS.max(ROUNDING_MS + u64::from(lifetime_s) * 1_000 / WHEEL_DIVISOR)
}

/// The state of a network interface, as observed by the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Seen {
    /// Whether the interface has a link.
    pub link: bool,
    /// Whether the address is assigned to the interface.
    pub there: bool,
}

/// A command from the host to the virtual IP state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// The lease is valid until this time unless it is renewed. The first such command starts
    /// acquiring the address.
    Until(Time),
    /// The result of the last request: the state of the interface, or an error with a suggested
    /// fix.
    Done(Result<Seen, String>),
    /// Another machine, identified by its hardware address, claims the virtual IP.
    Claimed(String),
    /// Releases the virtual IP.
    Leave,
}

/// A request or notification for the host. The host performs `Ask`, `Look`, `Hold` and `Remove` at
/// once, and replies with [`Command::Done`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Probe the link for another machine that has the address.
    Ask,
    /// Read the state of the interface.
    Look,
    /// Assign the address, or renew it, with a lifetime that starts now.
    Hold {
        /// The lifetime in whole seconds.
        for_s: u32,
    },
    /// Remove the address from the interface.
    Remove,
    /// Announce to all machines on the link that the address is on this node.
    Announce,
    /// The address has been assigned to this node.
    Taken,
    /// The address could not be acquired or retained.
    Failed {
        /// The cause, with a suggested fix.
        why: String,
    },
    /// The address has been released for good.
    Gone,
}

/// The state machine for one virtual IP on one node. See the [module](self).
#[derive(Clone, Debug, Default)]
pub struct Holding {
    stage: AddressStage,
    /// When the lease expires.
    until: Time,
    /// The end of the lifetime given to the kernel, or `None` if the address was never assigned.
    lifetime_end: Option<Time>,
    /// The latest time at which the kernel will remove the address.
    expired: Time,
    /// Whether the address was assigned at the last check.
    is_assigned: bool,
    /// When the next action other than an announcement is due.
    next: Option<Time>,
    /// The time of the last announcement, and the interval until the next in milliseconds.
    last_announcement: (Time, u64),
    /// When the current fault began.
    fault_since: Option<Time>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum AddressStage {
    /// The lease's expiry is not known yet.
    #[default]
    Apart,
    /// Duplicate address detection is running, with this many probes left.
    Asking(u32),
    /// The address is being assigned for the first time.
    Taking,
    Here,
    /// The address could not be acquired.
    Barred,
    Leaving,
    Gone,
}

impl Holding {
    /// Returns when the address's lifetime must end if the lease is not renewed, leaving a margin
    /// for a late kernel.
    fn lifetime_limit(&self) -> Time {
        bug!(addresses_outlive_their_lease => return self.until);
        Time(self.until.0.saturating_sub(LATE_MS * 1_000))
    }

    /// Returns the longest lifetime, in seconds, that can safely be set now.
    fn safe_lifetime_s(&self, now: Time) -> u32 {
        let left_s = self.lifetime_limit().since_us(now) / 1_000_000;
        bug!(lapsed_leases_hold_addresses => return left_s.max(1) as u32);
        // The longest lifetime that, with `late_ms` added, ends within the lease.
        let usable_ms = (self.until.since_us(now) / 1_000).saturating_sub(ROUNDING_MS);
        let safe_s = usable_ms * WHEEL_DIVISOR / (WHEEL_DIVISOR + 1) / 1_000;
        bug!(long_loans_get_a_fixed_margin => let safe_s = left_s);
        bug!(addresses_outlive_their_lease => let safe_s = left_s);
        u32::try_from(left_s.min(safe_s)).unwrap_or(u32::MAX)
    }

    /// Extends the address's lifetime if possible, removes the address if the lease is over, and
    /// otherwise checks the interface.
    fn refresh(&mut self, now: Time, fx: &mut dyn Effects<Holding>) {
        let for_s = self.safe_lifetime_s(now);
        let until = now.after_ms(u64::from(for_s) * 1_000);
        if for_s > 0 && (!self.is_assigned || self.lifetime_end.is_none_or(|end| end < until)) {
            self.lifetime_end = Some(self.lifetime_end.map_or(until, |end| end.max(until)));
            self.expired = self.expired.max(until.after_ms(late_ms(for_s)));
            fx.emit(Event::Hold { for_s });
        } else if self.lifetime_limit() <= now {
            // Remove the address explicitly, because its lifetime does not elapse while the machine
            // is suspended.
            fx.emit(Event::Remove);
        } else {
            fx.emit(Event::Look);
        }
        let whole_us = u64::from(for_s) * 1_000_000 + TIMER_MS * 1_000;
        let whole = Time(self.lifetime_limit().0.saturating_sub(whole_us));
        let soon = now.after_ms(POLL_INTERVAL_MS);
        self.next = Some(if whole > now { whole.min(soon) } else { soon });
    }

    fn announce(&mut self, now: Time, fx: &mut dyn Effects<Holding>) {
        self.announce_once(now, fx);
        self.announce_once(now, fx);
        self.last_announcement = (now, ANNOUNCE_INTERVAL_MS.0);
    }

    /// Announces the address, unless the lease is over. A node that wakes up late would otherwise
    /// draw clients away from the new holder.
    fn announce_once(&self, now: Time, fx: &mut dyn Effects<Holding>) {
        if now < self.lifetime_limit() {
            fx.emit(Event::Announce);
        }
    }

    /// Records a fault, and reports a failure if it has persisted for `PATIENCE_MS`.
    fn record_fault(&mut self, now: Time, why: String, fx: &mut dyn Effects<Holding>) {
        let since = *self.fault_since.get_or_insert(now);
        if now.since_us(since) >= PATIENCE_MS * 1_000 {
            self.fault_since = Some(now);
            fx.emit(Event::Failed { why });
        }
    }

    fn fail(&mut self, why: String, fx: &mut dyn Effects<Holding>) {
        (self.stage, self.next) = (AddressStage::Barred, None);
        fx.emit(Event::Failed { why });
    }

    fn on_done(&mut self, now: Time, result: Result<Seen, String>, fx: &mut dyn Effects<Holding>) {
        match (self.stage, result) {
            (AddressStage::Apart | AddressStage::Barred | AddressStage::Gone, _) => {}
            (AddressStage::Leaving, result) => {
                let is_off = result.is_ok_and(|seen| !seen.there);
                if is_off || self.expired <= now {
                    self.finish(fx);
                } else {
                    self.next = Some(now.after_ms(PROBE_WAIT_MS));
                }
            }
            // While acquiring the address, an error such as a missing interface fails at once.
            (AddressStage::Asking(_) | AddressStage::Taking, Err(why)) => self.fail(why, fx),
            (AddressStage::Here, Err(why)) => self.record_fault(now, why, fx),
            (AddressStage::Asking(_), Ok(Seen { there: true, .. }))
                if self.lifetime_end.is_none() =>
            {
                let why = "the address is already assigned to this machine or to another application: choose an unused address";
                self.fail(why.into(), fx);
            }
            (stage, Ok(seen)) => self.on_interface_state(now, stage, seen, fx),
        }
    }

    fn on_interface_state(
        &mut self,
        now: Time,
        stage: AddressStage,
        seen: Seen,
        fx: &mut dyn Effects<Holding>,
    ) {
        let was_there = core::mem::replace(&mut self.is_assigned, seen.there);
        if !seen.link {
            if stage != AddressStage::Here {
                self.stage = AddressStage::Asking(PROBES);
            }
            let why =
                "the interface has no link: check the cable, and that `ip link` shows it as `UP`";
            return self.record_fault(now, why.into(), fx);
        }
        if let AddressStage::Asking(_) = stage {
            return;
        }
        if stage == AddressStage::Taking {
            self.stage = AddressStage::Here;
            fx.emit(Event::Taken);
        }
        let hindered = self.fault_since.take();
        bug!(short_outages_add_up => self.fault_since = hindered);
        if hindered.is_some() || (!was_there && seen.there) {
            self.announce(now, fx);
        }
        if !seen.there && self.safe_lifetime_s(now) > 0 {
            // The address was removed externally, so assign it again at once.
            self.next = Some(now);
        }
    }

    fn finish(&mut self, fx: &mut dyn Effects<Holding>) {
        (self.stage, self.next) = (AddressStage::Gone, None);
        fx.emit(Event::Gone);
    }

    fn on_claimed(&mut self, now: Time, by: &str, fx: &mut dyn Effects<Holding>) {
        match self.stage {
            AddressStage::Asking(_) => {
                self.stage = AddressStage::Asking(PROBES);
                let why = format!(
                    "the address is in use by another machine, with hardware address {by}: remove \
                     it there, or choose an unused address"
                );
                self.record_fault(now, why, fx);
            }
            // Rate-limit the response, or two machines that both defend the address would trigger
            // each other endlessly.
            AddressStage::Here
                if now.since_us(self.last_announcement.0) < ANNOUNCE_INTERVAL_MS.0 * 1_000 =>
            {
                self.last_announcement.1 = ANNOUNCE_INTERVAL_MS.0;
            }
            AddressStage::Here => self.announce(now, fx),
            _ => {}
        }
    }

    fn on_leave(&mut self, fx: &mut dyn Effects<Holding>) {
        match self.stage {
            AddressStage::Leaving | AddressStage::Gone => {}
            _ if self.lifetime_end.is_none() => self.finish(fx),
            _ => {
                (self.stage, self.next) = (AddressStage::Leaving, None);
                fx.emit(Event::Remove);
            }
        }
    }

    fn until(&mut self, now: Time, until: Time) {
        let is_news = core::mem::replace(&mut self.until, until) != until;
        match self.stage {
            AddressStage::Apart => {
                (self.stage, self.next) = (AddressStage::Asking(PROBES), Some(now));
            }
            AddressStage::Here if is_news => self.next = Some(now),
            _ => {}
        }
    }

    /// Performs the actions that are due.
    fn run_timers(&mut self, now: Time, fx: &mut dyn Effects<Holding>) {
        if self.next_announcement().is_some_and(|at| at <= now) {
            self.announce_once(now, fx);
            let interval_ms = (self.last_announcement.1 * 2).min(ANNOUNCE_INTERVAL_MS.1);
            self.last_announcement = (now, interval_ms);
        }
        if self.next.is_none_or(|next| next > now) {
            return;
        }
        self.next = None;
        match self.stage {
            AddressStage::Asking(0) if self.safe_lifetime_s(now) > 0 => {
                self.stage = AddressStage::Taking;
                self.refresh(now, fx);
            }
            AddressStage::Asking(times) => {
                self.stage = AddressStage::Asking(times.saturating_sub(1));
                self.next = Some(now.after_ms(PROBE_WAIT_MS));
                fx.emit(Event::Ask);
            }
            AddressStage::Here => self.refresh(now, fx),
            AddressStage::Leaving => fx.emit(Event::Remove),
            AddressStage::Apart
            | AddressStage::Taking
            | AddressStage::Barred
            | AddressStage::Gone => {}
        }
    }

    /// Returns when the next announcement is due.
    fn next_announcement(&self) -> Option<Time> {
        let (last, pause_ms) = self.last_announcement;
        (self.stage == AddressStage::Here && self.is_assigned).then(|| last.after_ms(pause_ms))
    }
}

impl Machine for Holding {
    type Message = Never;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let now = cx.now;
        match input {
            Input::Command(Command::Until(until)) => self.until(now, until),
            Input::Command(Command::Done(result)) => return self.on_done(now, result, fx),
            Input::Command(Command::Claimed(by)) => self.on_claimed(now, &by, fx),
            Input::Command(Command::Leave) => return self.on_leave(fx),
            Input::Message { message, .. } => match message {},
            Input::Start | Input::Tick | Input::Link { .. } => {}
        }
        self.run_timers(now, fx);
    }

    fn deadline(&self) -> Option<Time> {
        earliest(self.next, self.next_announcement())
    }

    fn check(&self) {
        assert!(
            self.stage != AddressStage::Here || self.lifetime_end.is_some(),
            "an assigned address must have a lifetime"
        );
    }
}

#[cfg(test)]
mod tests;
