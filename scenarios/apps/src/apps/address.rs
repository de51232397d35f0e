//! Addresses that move with programs: each node has the machine that production has, and a system that takes addresses
//! back up to a second late.

use std::collections::VecDeque;

use quorate_core::apps::holding::{Command as Order, Event as Asked, Holding, LATE_MS, Seen};
use quorate_core::machine::{Events, Input, Machine, WallTime};

use super::host::Host;
use super::{Apps, Command, Cx, HostCx, Name, Time, View};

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
        let (taken, claimed) = (false, false);
        let mut held = Held { holding: Holding::default(), run, taken, claimed, leaves: None };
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
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let mut asked = Events::<Holding>::default();
            let about = Cx { me: cx.view().id(node), now, wall: WallTime::ZERO, entropy: 0 };
            held.holding.handle(about, input, &mut asked);
            held.holding.check();
            for event in asked.0 {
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
                let who = self.who_has(app, &cx.view());
                let seen = Seen { link: true, there: who.contains(&node) };
                inputs.push_back(Input::Command(Order::Done(Ok(seen))));
                let hears =
                    |other: &usize| *other != node && self.reaches(node) && self.reaches(*other);
                if event == Asked::Ask {
                    held.claimed = who.iter().any(hears) || self.squatted.contains(app);
                    let claimed = held.claimed.then(|| Order::Claimed("another".to_owned()));
                    inputs.extend(claimed.map(Input::Command));
                }
            }
        }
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
