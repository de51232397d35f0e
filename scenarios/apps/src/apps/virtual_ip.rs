//! Virtual IPs. Each node runs the production state machine on a simulated OS, which removes
//! expired addresses up to a second late.
//!
//! Properties, from `docs/protocols/applications.md`: a node that has acquired an IP has it
//! assigned, and restores it within a second if it is removed externally. The IP is announced twice
//! immediately, then after 1, 2, 4 and 8 seconds, then every 8 seconds; the sequence restarts when
//! the link returns. The node gives up the IP after an interface fault has lasted two seconds, and
//! not before.

use std::collections::VecDeque;

use quorate_core::apps::lifecycle::virtual_ip::{
    Command as Order, Event as Asked, Holding, LATE_MS, Seen,
};
use quorate_core::machine::{Events, Input, Machine, WallTime};

use super::host::Host;
use super::operations::Outlet;
use super::{Apps, Command, Cx, HostCx, Name, Time, View, marks};

/// Initial and maximum interval between two announcements.
const PAUSE_MS: (u64, u64) = (1_000, 8_000);
/// How long an interface fault is tolerated before the IP is given up.
const FAULT_TOLERANCE_MS: u64 = 2_000;
/// Maximum time to detect and correct a problem with the IP.
const NOTICED_MS: u64 = 1_100;
/// A lease with less than this time remaining has missed its renewal.
const SHORT_MS: u64 = 1_400;

/// A virtual IP that is assigned in a node's OS.
#[derive(Clone, Debug)]
pub(super) struct AssignedIp {
    node: usize,
    app: Name,
    /// Expiry time, by the node's clock.
    until: Time,
}

/// A node's state for the virtual IP of one instance.
#[derive(Clone, Debug)]
pub(super) struct VirtualIpState {
    holding: Holding,
    /// Id of the step that acquires the IP.
    run: u64,
    taken: bool,
    /// Whether another machine answered the latest probe for the IP.
    claimed: bool,
    /// Id of the step that releases the IP.
    leaves: Option<u64>,
    watch: IpChecker,
}

/// Checks the deadlines of one virtual IP, by its node's clock.
#[derive(Clone, Debug, Default)]
struct IpChecker {
    /// The lease expiry that the state machine was last given.
    lease: Time,
    /// Time of the host's last check, and the lease expiry known then.
    checked: (Time, Time),
    /// Time of the last announcement, and the interval until the next in milliseconds.
    announced: (Time, u64),
    /// When the state machine was first notified of the current interface fault.
    hindered: Option<Time>,
    /// When the OS last had the IP. `linked` is when the interface last worked or the IP was given
    /// up.
    had: Time,
    linked: Time,
    /// Whether a double announcement is due now.
    announcement_due: bool,
}

impl IpChecker {
    fn on_event(&mut self, now: Time, event: &Asked, taken: bool) -> Result<(), &'static str> {
        match event {
            Asked::Hold { for_s } if now.after_ms(u64::from(*for_s + 1) * 1_000) > self.lease => {
                return Err("must expire a second before the lease, but is assigned for longer");
            }
            Asked::Announce if self.announced.0 == now => {
                (self.announced.1, self.announcement_due) = (PAUSE_MS.0, false);
            }
            Asked::Announce => self.announced = (now, (2 * self.announced.1).min(PAUSE_MS.1)),
            Asked::Taken if self.hindered.is_some() => {
                return Err("must not be acquired while the link is down, but was");
            }
            Asked::Taken => (self.announcement_due, self.had, self.linked) = (true, now, now),
            Asked::Failed { .. } if taken => {
                self.linked = now;
                if self.hindered.is_none_or(|since| now < since.after_ms(FAULT_TOLERANCE_MS)) {
                    return Err(
                        "must be retained for 2 s after an interface fault, but was given up earlier",
                    );
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks an acquired IP after the state machine has run.
    fn check(
        &mut self,
        now: Time,
        until: Time,
        has: bool,
        is_well: bool,
    ) -> Result<(), &'static str> {
        let (before, last_until) = std::mem::replace(&mut self.checked, (now, until));
        // No deadline applies to a node that was paused, or whose lease is about to expire.
        if before.after_ms(200) < now || last_until.min(until) < now.after_ms(SHORT_MS) {
            (self.announced, self.had, self.linked, self.announcement_due) =
                ((now, PAUSE_MS.1), now, now, false);
        }
        if has || !is_well {
            self.had = now;
        }
        if !has {
            (self.announced, self.announcement_due) = ((now, PAUSE_MS.1), false);
        }
        if is_well {
            self.linked = now;
        }
        match () {
            () if self.announcement_due || self.announced.0.after_ms(self.announced.1) < now => {
                Err("must be announced on schedule, but an announcement is overdue")
            }
            () if self.had.after_ms(NOTICED_MS) < now => {
                Err("must be restored within a second of its removal, but was not")
            }
            () if self.linked.after_ms(FAULT_TOLERANCE_MS + NOTICED_MS) < now => {
                Err("must be given up after 2 s without a link, but was not")
            }
            () => Ok(()),
        }
    }
}

impl Apps {
    /// Starts acquiring the virtual IP of a ready instance.
    pub(super) fn take_address(
        &mut self,
        node: usize,
        app: Name,
        run: u64,
        cx: &mut HostCx<'_, Self>,
    ) {
        let (holding, taken, claimed, watch) =
            (Holding::default(), false, false, IpChecker::default());
        let mut state = VirtualIpState { holding, run, taken, claimed, leaves: None, watch };
        if let Some(until) = self.hosts[node].lease_until(&app) {
            self.step_address(node, &app, &mut state, Input::Command(Order::Until(until)), cx);
        }
        self.virtual_ips[node].insert(app, state);
    }

    /// Releases the virtual IP of `app`, before the program stops.
    pub(super) fn leave_address(
        &mut self,
        node: usize,
        app: &Name,
        run: u64,
        cx: &mut HostCx<'_, Self>,
    ) {
        let state = self.virtual_ips[node].remove(app);
        let mut state =
            state.expect("a virtual IP may be released only after its acquisition has started");
        state.leaves = Some(run);
        self.step_address(node, app, &mut state, Input::Command(Order::Leave), cx);
    }

    /// Drives and checks the virtual IP state machines of `node`.
    pub(super) fn drive_addresses(&mut self, node: usize, host: &Host, cx: &mut HostCx<'_, Self>) {
        let clock = cx.view().monotonic(node);
        let mut addresses = std::mem::take(&mut self.virtual_ips[node]);
        for (app, state) in &mut addresses {
            if state.holding.deadline().is_some_and(|deadline| deadline <= clock) {
                self.step_address(node, app, state, Input::Tick, cx);
            }
            if let Some(until) = host.lease_until(app) {
                self.step_address(node, app, state, Input::Command(Order::Until(until)), cx);
                let has = self.nodes_with_ip(app, &cx.view()).contains(&node);
                let is_well = !self.interface_faults.contains_key(&node);
                if state.taken
                    && let Err(wrong) = state.watch.check(clock, until, has, is_well)
                {
                    cx.fail(format!("the virtual IP of {app} {wrong}: {state:?}"));
                }
            }
        }
        self.virtual_ips[node] = addresses;
    }

    fn step_address(
        &mut self,
        node: usize,
        app: &Name,
        state: &mut VirtualIpState,
        input: Input<Holding>,
        cx: &mut HostCx<'_, Self>,
    ) {
        let now = cx.view().monotonic(node);
        if let Input::Command(Order::Until(until)) = input {
            state.watch.lease = until;
        }
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let mut events = Events::<Holding>::default();
            let about = Cx { me: cx.view().id(node), now, wall: WallTime::ZERO, entropy: 0 };
            state.holding.handle(about, input, &mut events);
            state.holding.check();
            for event in events.0 {
                cx.mark(marks::lending(&event));
                if let Err(wrong) = state.watch.on_event(now, &event, state.taken) {
                    return cx.fail(format!("the virtual IP of {app} {wrong}: {state:?}"));
                }
                let is_mine = |ip: &AssignedIp| ip.node == node && ip.app == *app;
                match &event {
                    Asked::Hold { for_s } => {
                        self.assigned_ips.retain(|ip| !is_mine(ip));
                        let late_ms = cx.rng().below(LATE_MS);
                        let until = now.after_ms(u64::from(*for_s) * 1_000 + late_ms);
                        self.assigned_ips.push(AssignedIp { node, app: app.clone(), until });
                    }
                    Asked::Remove => self.assigned_ips.retain(|ip| !is_mine(ip)),
                    Asked::Ask | Asked::Look => {}
                    // Announcements can be lost, and some clients are partitioned.
                    Asked::Announce => {
                        let who = self.nodes_with_ip(app, &cx.view());
                        if self.bounded_drift && who.iter().any(|other| *other != node) {
                            cx.fail(format!(
                                "a node must not announce a virtual IP that another node has: \
                                 node {node} announces that of {app}, which nodes {who:?} have"
                            ));
                        }
                        if self.reaches(node) && cx.rng().below(2) == 0 {
                            self.announced.insert(app.clone(), node);
                        }
                        continue;
                    }
                    Asked::Taken if state.claimed => {
                        return cx.fail(format!(
                            "a node must not take a virtual IP that another machine claims: \
                                 node {node} took that of {app}"
                        ));
                    }
                    Asked::Taken => {
                        state.taken = true;
                        let (app, run) = (app.clone(), state.run);
                        cx.command(Command::Ended { app, run, result: Ok(()) });
                        continue;
                    }
                    Asked::Failed { why } => {
                        let (app, run, why) = (app.clone(), state.run, why.clone());
                        cx.command(match state.taken {
                            true => Command::Broke { app, run, why },
                            false => Command::Ended { app, run, result: Err(why) },
                        });
                        continue;
                    }
                    Asked::Gone => {
                        let run = state.leaves.expect("a virtual IP may be reported as released only after a release was requested");
                        cx.command(Command::Ended { app: app.clone(), run, result: Ok(()) });
                        continue;
                    }
                }
                inputs
                    .extend(self.answer(node, app, state, &event, &cx.view()).map(Input::Command));
            }
        }
    }

    /// Returns the responses of the OS and of other machines to `event`.
    fn answer(
        &self,
        node: usize,
        app: &Name,
        state: &mut VirtualIpState,
        event: &Asked,
        view: &View<'_, Apps>,
    ) -> impl Iterator<Item = Order> + use<> {
        let (who, outlet) = (self.nodes_with_ip(app, view), self.interface_faults.get(&node));
        let seen = Seen { link: outlet.is_none(), there: who.contains(&node) };
        let fails = outlet == Some(&Outlet::Gone) && state.leaves.is_none();
        let done = if fails { Err("there is no such interface".to_owned()) } else { Ok(seen) };
        let watch = &mut state.watch;
        watch.announcement_due |= state.taken && seen.link && watch.hindered.is_some();
        watch.hindered = outlet.map(|_| watch.hindered.unwrap_or(view.monotonic(node)));
        let hears = |other: &usize| *other != node && self.reaches(node) && self.reaches(*other);
        if *event == Asked::Ask {
            state.claimed = seen.link && (who.iter().any(hears) || self.squatted.contains(app));
        }
        let claimed = *event == Asked::Ask && state.claimed;
        [Order::Done(done)].into_iter().chain(claimed.then(|| Order::Claimed("another".to_owned())))
    }

    /// Returns the nodes whose OS has the virtual IP of `app`.
    pub(super) fn nodes_with_ip(&self, app: &Name, view: &View<'_, Apps>) -> Vec<usize> {
        let has = |ip: &&AssignedIp| ip.app == *app && view.monotonic(ip.node) < ip.until;
        self.assigned_ips.iter().filter(has).map(|ip| ip.node).collect()
    }

    /// Removes all virtual IPs from `node`, as a node does at startup.
    pub(super) fn forget_addresses(&mut self, node: usize) {
        self.assigned_ips.retain(|ip| ip.node != node);
    }
}
