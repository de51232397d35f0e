//! Addresses that move with programs: each node has the machine that production has, and a system that takes addresses
//! back up to a second late.
//!
//! What must hold, by the words of `docs/protocols/applications.md`: whoever has taken an address has it, and has it again within a
//! second when somebody takes it off; it is announced twice at once, after 1, 2, 4 and 8 seconds and then every 8, and anew when
//! the link is back; and what hinders it is given up after two seconds, not before.

use std::collections::VecDeque;

use quorate_core::apps::holding::{Command as Order, Event as Asked, Holding, LATE_MS, Seen};
use quorate_core::machine::{Events, Input, Machine, WallTime};

use super::acts::Outlet;
use super::host::Host;
use super::{Apps, Command, Cx, HostCx, Name, Time, View, marks};

/// The first pause between two announcements, and the longest.
const PAUSE_MS: (u64, u64) = (1_000, 8_000);
/// So long it may be hindered,
const HINDERED_MS: u64 = 2_000;
/// and so long it may take until something shows and is set right.
const NOTICED_MS: u64 = 1_100;
/// A lease of which less is left has not been renewed in time.
const SHORT_MS: u64 = 1_400;

/// An address that a node's system has.
#[derive(Clone, Debug)]
pub(super) struct Lent {
    node: usize,
    app: Name,
    /// By the node's clock.
    until: Time,
}

/// What a node does about the address of a program.
#[derive(Clone, Debug)]
pub(super) struct Held {
    holding: Holding,
    /// The run that takes it.
    run: u64,
    taken: bool,
    /// Whether another machine answered when all were asked last.
    claimed: bool,
    /// The run that gives it up.
    leaves: Option<u64>,
    watch: Watch,
}

/// What is due about an address, by its node's clock.
#[derive(Clone, Debug, Default)]
struct Watch {
    /// The end of the lease, as the machine was told.
    lease: Time,
    /// When the host looked last, and the end of the lease that it knew.
    looked: (Time, Time),
    /// When it was announced last, and the pause after that.
    told: (Time, u64),
    /// Since when the machine is told that something is wrong.
    hindered: Option<Time>,
    /// When the system last had it; and when its interface was well, or given up.
    had: Time,
    linked: Time,
    /// It has to be announced twice, now.
    owes: bool,
}

impl Watch {
    fn sees(&mut self, now: Time, event: &Asked, taken: bool) -> Result<(), &'static str> {
        match event {
            Asked::Hold { for_s } if now.after_ms(u64::from(*for_s + 1) * 1_000) > self.lease => {
                return Err("is lent for the last second of the lease");
            }
            Asked::Announce if self.told.0 == now => (self.told.1, self.owes) = (PAUSE_MS.0, false),
            Asked::Announce => self.told = (now, (2 * self.told.1).min(PAUSE_MS.1)),
            Asked::Taken if self.hindered.is_some() => return Err("is taken without a link"),
            Asked::Taken => (self.owes, self.had, self.linked) = (true, now, now),
            Asked::Failed { .. } if taken => {
                self.linked = now;
                if self.hindered.is_none_or(|since| now < since.after_ms(HINDERED_MS)) {
                    return Err("is given up too soon");
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// The host looks at an address that was taken, after the machine has had its turn.
    fn looks(
        &mut self,
        now: Time,
        until: Time,
        has: bool,
        is_well: bool,
    ) -> Result<(), &'static str> {
        let (before, known) = std::mem::replace(&mut self.looked, (now, until));
        // Nothing is asked of a node that has slept, or whose lease is about to end.
        if before.after_ms(200) < now || known.min(until) < now.after_ms(SHORT_MS) {
            (self.told, self.had, self.linked, self.owes) = ((now, PAUSE_MS.1), now, now, false);
        }
        if has || !is_well {
            self.had = now;
        }
        if !has {
            (self.told, self.owes) = ((now, PAUSE_MS.1), false);
        }
        if is_well {
            self.linked = now;
        }
        match () {
            () if self.owes || self.told.0.after_ms(self.told.1) < now => Err("is not announced"),
            () if self.had.after_ms(NOTICED_MS) < now => Err("is not put back"),
            () if self.linked.after_ms(HINDERED_MS + NOTICED_MS) < now => {
                Err("is kept without a link")
            }
            () => Ok(()),
        }
    }
}

impl Apps {
    /// Takes the address of a program that is ready.
    pub(super) fn take_address(
        &mut self,
        node: usize,
        app: Name,
        run: u64,
        cx: &mut HostCx<'_, Self>,
    ) {
        let (holding, taken, claimed, watch) = (Holding::default(), false, false, Watch::default());
        let mut held = Held { holding, run, taken, claimed, leaves: None, watch };
        if let Some(until) = self.hosts[node].lease_until(&app) {
            self.tell_address(node, &app, &mut held, Input::Command(Order::Until(until)), cx);
        }
        self.held[node].insert(app, held);
    }

    /// Gives it up before anything else goes.
    pub(super) fn leave_address(
        &mut self,
        node: usize,
        app: &Name,
        run: u64,
        cx: &mut HostCx<'_, Self>,
    ) {
        let held = self.held[node].remove(app);
        let mut held = held.expect("what is undone was begun");
        held.leaves = Some(run);
        self.tell_address(node, app, &mut held, Input::Command(Order::Leave), cx);
    }

    /// Goes on with those of a node.
    pub(super) fn keep_addresses(&mut self, node: usize, host: &Host, cx: &mut HostCx<'_, Self>) {
        let clock = cx.view().monotonic(node);
        let mut addresses = std::mem::take(&mut self.held[node]);
        for (app, held) in &mut addresses {
            if held.holding.deadline().is_some_and(|deadline| deadline <= clock) {
                self.tell_address(node, app, held, Input::Tick, cx);
            }
            if let Some(until) = host.lease_until(app) {
                self.tell_address(node, app, held, Input::Command(Order::Until(until)), cx);
                let has = self.who_has(app, &cx.view()).contains(&node);
                let is_well = !self.outlets.contains_key(&node);
                if held.taken
                    && let Err(wrong) = held.watch.looks(clock, until, has, is_well)
                {
                    cx.fail(format!("the address of {app} {wrong}: {held:?}"));
                }
            }
        }
        self.held[node] = addresses;
    }

    fn tell_address(
        &mut self,
        node: usize,
        app: &Name,
        held: &mut Held,
        input: Input<Holding>,
        cx: &mut HostCx<'_, Self>,
    ) {
        let now = cx.view().monotonic(node);
        if let Input::Command(Order::Until(until)) = input {
            held.watch.lease = until;
        }
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let mut asked = Events::<Holding>::default();
            let about = Cx { me: cx.view().id(node), now, wall: WallTime::ZERO, entropy: 0 };
            held.holding.handle(about, input, &mut asked);
            held.holding.check();
            for event in asked.0 {
                cx.mark(marks::lending(&event));
                if let Err(wrong) = held.watch.sees(now, &event, held.taken) {
                    return cx.fail(format!("the address of {app} {wrong}: {held:?}"));
                }
                let is_mine = |lent: &Lent| lent.node == node && lent.app == *app;
                match &event {
                    Asked::Hold { for_s } => {
                        self.lent.retain(|lent| !is_mine(lent));
                        let late_ms = cx.rng().below(LATE_MS);
                        let until = now.after_ms(u64::from(*for_s) * 1_000 + late_ms);
                        self.lent.push(Lent { node, app: app.clone(), until });
                    }
                    Asked::Remove => self.lent.retain(|lent| !is_mine(lent)),
                    Asked::Ask | Asked::Look => {}
                    // Such words get lost, and some clients are cut off.
                    Asked::Announce => {
                        let who = self.who_has(app, &cx.view());
                        if self.true_clocks && who.iter().any(|other| *other != node) {
                            cx.fail(format!(
                                "node {node} announces the address of {app}, which {who:?} have"
                            ));
                        }
                        if self.reaches(node) && cx.rng().below(2) == 0 {
                            self.announced.insert(app.clone(), node);
                        }
                        continue;
                    }
                    Asked::Taken if held.claimed => {
                        return cx
                            .fail(format!("node {node} takes the address of {app} from another"));
                    }
                    Asked::Taken => {
                        held.taken = true;
                        cx.command(Command::Ended {
                            app: app.clone(),
                            run: held.run,
                            result: Ok(()),
                        });
                        continue;
                    }
                    Asked::Failed { why } => {
                        let (app, run, why) = (app.clone(), held.run, why.clone());
                        cx.command(match held.taken {
                            true => Command::Broke { app, run, why },
                            false => Command::Ended { app, run, result: Err(why) },
                        });
                        continue;
                    }
                    Asked::Gone => {
                        let run = held.leaves.expect("it was told to leave");
                        cx.command(Command::Ended { app: app.clone(), run, result: Ok(()) });
                        continue;
                    }
                }
                inputs.extend(self.answer(node, app, held, &event, &cx.view()).map(Input::Command));
            }
        }
    }

    /// What the system and other machines say to what was asked.
    fn answer(
        &self,
        node: usize,
        app: &Name,
        held: &mut Held,
        event: &Asked,
        view: &View<'_, Apps>,
    ) -> impl Iterator<Item = Order> + use<> {
        let (who, outlet) = (self.who_has(app, view), self.outlets.get(&node));
        let seen = Seen { link: outlet.is_none(), there: who.contains(&node) };
        let fails = outlet == Some(&Outlet::Gone) && held.leaves.is_none();
        let done = if fails { Err("there is no such interface".to_owned()) } else { Ok(seen) };
        let watch = &mut held.watch;
        watch.owes |= held.taken && seen.link && watch.hindered.is_some();
        watch.hindered = outlet.map(|_| watch.hindered.unwrap_or(view.monotonic(node)));
        let hears = |other: &usize| *other != node && self.reaches(node) && self.reaches(*other);
        if *event == Asked::Ask {
            held.claimed = seen.link && (who.iter().any(hears) || self.squatted.contains(app));
        }
        let claimed = *event == Asked::Ask && held.claimed;
        [Order::Done(done)].into_iter().chain(claimed.then(|| Order::Claimed("another".to_owned())))
    }

    /// The nodes whose system has the address of a program.
    pub(super) fn who_has(&self, app: &Name, view: &View<'_, Apps>) -> Vec<usize> {
        let has = |lent: &&Lent| lent.app == *app && view.monotonic(lent.node) < lent.until;
        self.lent.iter().filter(has).map(|lent| lent.node).collect()
    }

    /// A node that starts takes off what it had.
    pub(super) fn forget_addresses(&mut self, node: usize) {
        self.lent.retain(|lent| lent.node != node);
    }
}
