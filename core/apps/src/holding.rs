//! Holding an address that moves with a program: how long the system is lent it, when others are told, when it is given up.
//!
//! Two machines with one address are worse than none: some clients reach the one, some the other, and each believes that
//! it serves. A node can be killed, though, or hang, and then nobody is there to take the address off. So **the system
//! itself takes it back**: it is lent the address for a time (`valid_lft`), and again as long as the lease of the
//! application's name is renewed.
//!
//! **How long.** Until [`LATE_MS`] before the lease is over, for so late the system may be: it looks at its addresses a
//! second apart. It also counts in whole seconds, so a loan that is given at any moment ends up to a second too soon. One
//! more is given just when whole seconds are left. A long lifetime needs a larger margin ([`late_ms`]).
//!
//! **Who else has it.** Before it is taken, all machines on the link are asked. One that was given the address by hand
//! answers, and so does one whose system has not taken it back yet. It is taken once nobody answers.
//!
//! **Telling others.** Clients and switches remember for minutes where an address was. So they are told unasked: twice at
//! once, then after pauses of 1, 2, 4 and 8 seconds, since such words get lost. The last pause goes on for good: whoever
//! was cut off may have heard of another holder, and nothing here shows that they are back. It begins anew when the
//! address is back, when the interface has a link again, and whenever another machine says that it has the address.
//!
//! **Giving up.** A cable may be put back, so what hinders it counts after [`PATIENCE_MS`]. Then another node may do
//! better.

use alloc::format;
use alloc::string::String;

use quorate_machine::{Cx, Effects, Input, Machine, Never, Time, earliest};

/// The kernel removes an address with a short lifetime at most this late.
pub const LATE_MS: u64 = 1_000;
/// The kernel's timer wheel rounds a delay up by as much as 8/63 of it, at every `HZ`. One seventh covers that.
const WHEEL_DIVISOR: u64 = 7;
/// Before that, the kernel may round the expiry up by a quarter of a second; its work queue gets another quarter.
const ROUNDING_MS: u64 = 500;
/// What hinders it for so long is given up.
pub const PATIENCE_MS: u64 = 2_000;
/// A host's timers are no later than this.
const TIMER_MS: u64 = 50;
/// So often it is seen to that all is as it should be.
const LOOK_MS: u64 = 500;
/// Whoever has an address says so within this time,
const ANSWER_MS: u64 = 50;
/// and is asked so often.
const ASKED: u32 = 2;
/// The first pause between two announcements, and the longest.
const PAUSE_MS: (u64, u64) = (1_000, 8_000);

/// How late the kernel may remove an address whose lifetime is `lifetime_s` seconds.
#[must_use]
pub fn late_ms(lifetime_s: u32) -> u64 {
    LATE_MS.max(ROUNDING_MS + u64::from(lifetime_s) * 1_000 / WHEEL_DIVISOR)
}

/// What a host sees of an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Seen {
    /// Whether it has a link.
    pub link: bool,
    /// Whether it has the address.
    pub there: bool,
}

/// What a host tells the machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// The lease lasts until then, if nothing more is heard of it. The first of these has the address taken.
    Until(Time),
    /// What was asked for is done, and how it is now; or why it cannot be done, and what helps.
    Done(Result<Seen, String>),
    /// Another machine says that it has the address: the one with this hardware address.
    Claimed(String),
    /// Give it up.
    Leave,
}

/// What is asked of the host. It does the first four at once, and says [`Command::Done`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Ask all machines on the link whether they have it.
    Ask,
    /// Look how it is.
    Look,
    /// Have the system hold it for so many seconds from now on.
    Hold {
        /// Whole seconds.
        for_s: u32,
    },
    /// Take it off.
    Remove,
    /// Tell all machines on the link that it is here.
    Announce,
    /// It is here.
    Taken,
    /// It cannot be had, or not be kept.
    Failed {
        /// Why, and what helps.
        why: String,
    },
    /// It is not here any more, and will not be.
    Gone,
}

/// An address on one node. See the [module](self).
#[derive(Clone, Debug, Default)]
pub struct Holding {
    stage: Stage,
    /// When the lease is over.
    until: Time,
    /// The system may have it until then; nothing if it never had.
    lent: Option<Time>,
    /// When the kernel has removed it at the latest.
    expired: Time,
    /// Whether it was there when that was last looked at.
    there: bool,
    /// When there is something to do, besides telling others.
    next: Option<Time>,
    /// When others were told last, and the pause until they are told again.
    told: (Time, u64),
    /// Since when something hinders it.
    hindered: Option<Time>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The lease is not known yet.
    #[default]
    Apart,
    /// Others are asked so many times more.
    Asking(u32),
    /// It is lent for the first time.
    Taking,
    Here,
    /// It cannot be had.
    Barred,
    Leaving,
    Gone,
}

impl Holding {
    /// When it has to be gone if the lease is not renewed, as far as the system is on time.
    fn ends(&self) -> Time {
        let margin_ms = if bug!(addresses_outlive_their_lease) { 0 } else { LATE_MS };
        Time(self.until.0.saturating_sub(margin_ms * 1_000))
    }

    /// For how many seconds it can be lent.
    fn loan_s(&self, now: Time) -> u32 {
        let left_s = self.ends().since_us(now) / 1_000_000;
        bug!(lapsed_leases_hold_addresses => return left_s.max(1) as u32);
        // The longest lifetime that, with `late_ms` added, ends within the lease.
        let usable_ms = (self.until.since_us(now) / 1_000).saturating_sub(ROUNDING_MS);
        let safe_s = usable_ms * WHEEL_DIVISOR / (WHEEL_DIVISOR + 1) / 1_000;
        let is_fixed = bug!(long_loans_get_a_fixed_margin) || bug!(addresses_outlive_their_lease);
        u32::try_from(if is_fixed { left_s } else { left_s.min(safe_s) }).unwrap_or(u32::MAX)
    }

    /// Lends it for longer where that is possible, takes it off where it is over, and looks at it otherwise.
    fn keep(&mut self, now: Time, fx: &mut dyn Effects<Holding>) {
        let for_s = self.loan_s(now);
        let until = now.after_ms(u64::from(for_s) * 1_000);
        if for_s > 0 && (!self.there || self.lent.is_none_or(|lent| lent < until)) {
            self.lent = Some(self.lent.map_or(until, |lent| lent.max(until)));
            self.expired = self.expired.max(until.after_ms(late_ms(for_s)));
            fx.emit(Event::Hold { for_s });
        } else if self.ends() <= now {
            // The clock of such loans stands still while the machine sleeps.
            fx.emit(Event::Remove);
        } else {
            fx.emit(Event::Look);
        }
        let whole_us = u64::from(for_s) * 1_000_000 + TIMER_MS * 1_000;
        let whole = Time(self.ends().0.saturating_sub(whole_us));
        let soon = now.after_ms(LOOK_MS);
        self.next = Some(if whole > now { whole.min(soon) } else { soon });
    }

    fn announce(&mut self, now: Time, fx: &mut dyn Effects<Holding>) {
        self.tell(now, fx);
        self.tell(now, fx);
        self.told = (now, PAUSE_MS.0);
    }

    /// Who wakes after its lease is over would draw the clients away from whoever has the address by now.
    fn tell(&self, now: Time, fx: &mut dyn Effects<Holding>) {
        if now < self.ends() || bug!(lapsed_holders_announce) {
            fx.emit(Event::Announce);
        }
    }

    /// Gives up if something has hindered it for too long.
    fn is_hindered(&mut self, now: Time, why: String, fx: &mut dyn Effects<Holding>) {
        let since = *self.hindered.get_or_insert(now);
        if now.since_us(since) >= PATIENCE_MS * 1_000 {
            self.hindered = Some(now);
            fx.emit(Event::Failed { why });
        }
    }

    fn is_barred(&mut self, why: String, fx: &mut dyn Effects<Holding>) {
        (self.stage, self.next) = (Stage::Barred, None);
        fx.emit(Event::Failed { why });
    }

    fn done(&mut self, now: Time, result: Result<Seen, String>, fx: &mut dyn Effects<Holding>) {
        match (self.stage, result) {
            (Stage::Apart | Stage::Barred | Stage::Gone, _) => {}
            (Stage::Leaving, result) => {
                let is_off =
                    result.is_ok_and(|seen| !seen.there) || bug!(one_try_takes_the_address_off);
                if is_off || self.expired <= now {
                    self.is_gone(fx);
                } else {
                    self.next = Some(now.after_ms(ANSWER_MS));
                }
            }
            // On the way up nobody waits for an interface that is not there.
            (Stage::Asking(_) | Stage::Taking, Err(why)) => self.is_barred(why, fx),
            (Stage::Here, Err(why)) => self.is_hindered(now, why, fx),
            (Stage::Asking(_), Ok(Seen { there: true, .. })) if self.lent.is_none() => {
                let why = "it is this machine's own already, or another application's: choose one that is free";
                self.is_barred(why.into(), fx);
            }
            (stage, Ok(seen)) => self.seen(now, stage, seen, fx),
        }
    }

    fn seen(&mut self, now: Time, stage: Stage, seen: Seen, fx: &mut dyn Effects<Holding>) {
        let was_there = core::mem::replace(&mut self.there, seen.there);
        if !seen.link {
            if stage != Stage::Here {
                self.stage = Stage::Asking(ASKED);
            }
            let why = "its interface has no link: look at the cable, and whether `ip link` shows it as `UP`";
            return self.is_hindered(now, why.into(), fx);
        }
        if let Stage::Asking(_) = stage {
            return;
        }
        if stage == Stage::Taking {
            self.stage = Stage::Here;
            fx.emit(Event::Taken);
        }
        let hindered =
            if bug!(short_outages_add_up) { self.hindered } else { self.hindered.take() };
        if hindered.is_some() || (!was_there && seen.there) {
            self.announce(now, fx);
        }
        if !seen.there && self.loan_s(now) > 0 {
            // Somebody took it off.
            self.next = Some(now);
        }
    }

    fn is_gone(&mut self, fx: &mut dyn Effects<Holding>) {
        (self.stage, self.next) = (Stage::Gone, None);
        fx.emit(Event::Gone);
    }

    fn claimed(&mut self, now: Time, by: &str, fx: &mut dyn Effects<Holding>) {
        match self.stage {
            Stage::Asking(_) => {
                if !bug!(claimed_addresses_are_taken) {
                    self.stage = Stage::Asking(ASKED);
                }
                let why = format!(
                    "another machine has it, whose hardware address is {by}: take it off there, or choose one that is free"
                );
                self.is_hindered(now, why, fx);
            }
            // Two that hold on to it would else tell each other without end.
            Stage::Here if now.since_us(self.told.0) < PAUSE_MS.0 * 1_000 => {
                self.told.1 = PAUSE_MS.0;
            }
            Stage::Here => self.announce(now, fx),
            _ => {}
        }
    }

    fn leave(&mut self, fx: &mut dyn Effects<Holding>) {
        match self.stage {
            Stage::Leaving | Stage::Gone => {}
            _ if self.lent.is_none() => self.is_gone(fx),
            _ => {
                (self.stage, self.next) = (Stage::Leaving, None);
                fx.emit(Event::Remove);
            }
        }
    }

    fn until(&mut self, now: Time, until: Time) {
        let is_news = core::mem::replace(&mut self.until, until) != until;
        match self.stage {
            Stage::Apart => (self.stage, self.next) = (Stage::Asking(ASKED), Some(now)),
            Stage::Here if is_news => self.next = Some(now),
            _ => {}
        }
    }

    /// Does what is due.
    fn go_on(&mut self, now: Time, fx: &mut dyn Effects<Holding>) {
        if self.telling().is_some_and(|at| at <= now) {
            self.tell(now, fx);
            let most_ms = if bug!(announcements_grow_ever_rarer) { u64::MAX } else { PAUSE_MS.1 };
            self.told = (now, (self.told.1 * 2).min(most_ms));
        }
        if self.next.is_none_or(|next| next > now) {
            return;
        }
        self.next = None;
        match self.stage {
            Stage::Asking(0) if self.loan_s(now) > 0 => {
                self.stage = Stage::Taking;
                self.keep(now, fx);
            }
            Stage::Asking(times) => {
                self.stage = Stage::Asking(times.saturating_sub(1));
                self.next = Some(now.after_ms(ANSWER_MS));
                fx.emit(Event::Ask);
            }
            Stage::Here => self.keep(now, fx),
            Stage::Leaving => fx.emit(Event::Remove),
            Stage::Apart | Stage::Taking | Stage::Barred | Stage::Gone => {}
        }
    }

    /// When others are told next.
    fn telling(&self) -> Option<Time> {
        let (last, pause_ms) = self.told;
        (self.stage == Stage::Here && self.there).then(|| last.after_ms(pause_ms))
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
            Input::Command(Command::Done(result)) => return self.done(now, result, fx),
            Input::Command(Command::Claimed(by)) => self.claimed(now, &by, fx),
            Input::Command(Command::Leave) => return self.leave(fx),
            Input::Message { message, .. } => match message {},
            Input::Start | Input::Tick | Input::Link { .. } => {}
        }
        self.go_on(now, fx);
    }

    fn deadline(&self) -> Option<Time> {
        earliest(self.next, self.telling())
    }

    fn check(&self) {
        assert!(self.stage != Stage::Here || self.lent.is_some(), "what is here was lent");
    }
}

#[cfg(test)]
mod tests;
