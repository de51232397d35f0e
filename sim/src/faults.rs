//! Fault injection and recovery: schedule actions, crashes, restarts and the heal phase.

use core::hash::Hash;

use quorate_machine::{Input, Machine};

use crate::atlas::Atlas;
use crate::disk::Loses;
use crate::outcome::FailureKind;
use crate::prng::{Ratio, Span};
use crate::queue::Due;
use crate::recording::About;
use crate::run::Sim;
use crate::schedule::{Action, Fault, When};
use crate::shared::Shared;
use crate::system::{HostCx, Message, System, View};
use crate::time::{FOREVER_US, SimTime};
use crate::torn::{self, Tail, Torn};
use crate::trace::{Participants, What};
use crate::world::PendingCrash;

/// Delay after which the heal phase restarts a node that is down, in microseconds.
const HEALED_START_US: Span = Span::new(1_000, 100_000);

impl<S: System> Sim<S> {
    /// Performs the schedule action at `index`.
    pub(crate) fn perform_action(&mut self, index: u32) {
        let run = self.run.clone();
        let action = &run.schedule[index as usize].1;
        action.hash(&mut self.world.trace.hasher);
        match action {
            Action::Op { node, op } => {
                self.world.acting = Some(*node);
                self.note(What::Op, Participants::node(*node), 0, || format!("{op:?}"));
                if self.world.running(*node) {
                    self.record_effect(Some(index));
                }
                let cx = &mut HostCx { world: &mut self.world, node: *node };
                self.system.op(*node, op.clone(), cx);
            }
            Action::Fault(fault) => {
                if self.world.core.is_some() {
                    return;
                }
                let now = self.world.now;
                self.world.trace.note_about(now, What::Fault, Participants::NOBODY, 0, |_| {
                    (About::Fault(Box::new(fault.clone())), format!("{fault:?}"))
                });
                if !self.apply_fault(fault, index) {
                    return;
                }
                *self.world.faults.entry(fault.name()).or_default() += 1;
                // Taking a backup is harmless, so it does not count for pair coverage.
                if !matches!(fault, Fault::KeepCopy { .. }) {
                    self.record_effect(Some(index));
                }
                if let Some(lasts) = fault.undone_after() {
                    self.active_faults.insert(index);
                    if lasts != FOREVER_US {
                        self.world.queue.push(self.world.now + lasts, Due::Undo { index });
                    }
                }
            }
        }
    }

    /// Records for pair coverage that the schedule action at `index` took effect, or with `None`
    /// that a node restarted.
    fn record_effect(&mut self, index: Option<u32>) {
        if let Some(struck) = &mut self.effective_actions {
            struck.push((SimTime(self.world.now), index));
        }
    }

    /// Starts a fault. Returns whether it took effect.
    fn apply_fault(&mut self, fault: &Fault, index: u32) -> bool {
        let now = self.world.now;
        match *fault {
            Fault::Cut { ref lanes, .. } => {
                for &(from, to) in lanes {
                    self.world.network.cut(from, to);
                    self.world.maybe_detect_silence(to, from);
                }
            }
            Fault::SlowLink { ref lanes, factor, .. } => {
                for &(from, to) in lanes {
                    self.world.network.slow(from, to, factor);
                }
            }
            Fault::Reset { a, b } => {
                let (_, alive) = self.world.network.connection(a, b);
                if alive {
                    self.world.disconnect(a, b);
                }
                return alive;
            }
            Fault::Clog { ref lanes, .. } => {
                lanes.iter().for_each(|&(from, to)| self.world.network.clog(from, to));
            }
            Fault::Crash { node, when, loses, down_us } => {
                return self.crash_when(node, when, loses, down_us, index);
            }
            Fault::CrashLoop { node, times, .. } => {
                let life = self.world.nodes[node].incarnation;
                return self.crash_again(node, life, times, index);
            }
            Fault::Restart { node } => {
                let (down, life) = (!self.world.running(node), self.world.nodes[node].incarnation);
                self.start(node, life);
                return down;
            }
            Fault::Pause { node, lasts_us } => {
                if !self.world.running(node) {
                    return false;
                }
                self.world.block(node, now.saturating_add(lasts_us));
            }
            Fault::SlowNode { node, step_us, .. } => self.world.nodes[node].step_us = step_us,
            Fault::WallJump { node, by_us } => self.world.nodes[node].clock.jump(now, by_us),
            Fault::Drift { node, wall_ppm, monotonic_ppm, .. } => {
                self.drift(node, wall_ppm, monotonic_ppm);
            }
            Fault::WallWave { node, wave, .. } => {
                // Use the scheduled start time, because the wave may be resuming after an
                // overlapping one ended.
                let SimTime(since) = self.run.schedule[index as usize].0;
                self.world.nodes[node].clock.wave(since, wave);
            }
            Fault::Heal => self.heal_all(),
            Fault::KeepCopy { .. }
            | Fault::RestoreOldCopy { .. }
            | Fault::BitRot { .. }
            | Fault::MisdirectedWrite { .. }
            | Fault::LyingSync { .. }
            | Fault::SlowDisk { .. }
            | Fault::FullDisk { .. } => return self.apply_disk_fault(fault),
        }
        true
    }

    /// Starts a disk fault. Returns whether it took effect.
    fn apply_disk_fault(&mut self, fault: &Fault) -> bool {
        match *fault {
            Fault::KeepCopy { node } => self.world.nodes[node].disk.take_backup(),
            Fault::RestoreOldCopy { node, down_us } => {
                if !self.world.nodes[node].disk.has_backup() || !self.may_lose_all(node) {
                    return false;
                }
                self.crash(node, Loses::Drawn, down_us);
                self.world.nodes[node].disk.restore_backup();
            }
            Fault::BitRot { node, pick } => return self.damage(node, pick, None).is_some(),
            Fault::MisdirectedWrite { node, pick } => {
                let Some(hit) = self.damage(node, pick, None) else { return false };
                // A misdirected write damages two records: the one that it overwrote and the one
                // that it was meant for.
                self.damage(node, pick.rotate_left(32), Some(hit));
            }
            Fault::LyingSync { node, .. } => {
                let may = self.may_lose_all(node);
                self.world.nodes[node].disk.lying |= may;
                return may;
            }
            Fault::SlowDisk { node, factor, .. } => {
                self.world.slow_disk(node, factor);
            }
            Fault::FullDisk { node, .. } => self.world.nodes[node].disk.full = true,
            _ => unreachable!("{fault:?} is not a disk fault"),
        }
        true
    }

    /// Returns whether the fault atlas allows `node` to lose any of its durable records.
    fn may_lose_all(&self, node: usize) -> bool {
        let atlas = self.run.conditions.atlas.as_ref();
        atlas.is_none_or(|atlas| atlas.whole_victims().contains(&node))
    }

    /// Corrupts a durable record that the atlas allows, chosen by `pick` and other than `except`.
    /// Returns its position, or `None` if there is no such record or `System::rot` declines.
    fn damage(&mut self, node: usize, pick: u64, except: Option<u64>) -> Option<u64> {
        let (system, atlas) = (&self.system, self.run.conditions.atlas.as_ref());
        let disk = &mut self.world.nodes[node].disk;
        let position = disk.find(pick, |position, record| {
            let victims = |atlas: &Atlas| atlas.victims(system.copy(position, record));
            except != Some(position) && atlas.is_none_or(|atlas| victims(atlas).contains(&node))
        })?;
        let rotten = disk.rot(position, |record| system.rot(record, pick.rotate_left(32)));
        rotten.then_some(position)
    }

    /// Ends the fault at `index`, unless it was already healed.
    pub(crate) fn undo(&mut self, index: u32) {
        if !self.active_faults.remove(index) {
            return;
        }
        let run = self.run.clone();
        let Action::Fault(fault) = &run.schedule[index as usize].1 else { return };
        let now = self.world.now;
        self.world.trace.note_about(
            now,
            What::Undo,
            Participants::NOBODY,
            u64::from(index),
            |_| (About::Fault(Box::new(fault.clone())), format!("{fault:?}")),
        );
        match *fault {
            Fault::Cut { ref lanes, .. } => {
                for &(from, to) in lanes {
                    self.world.network.uncut(from, to);
                }
                let after_us = self.world.network.conditions.connect_after_us;
                for &(from, to) in lanes {
                    self.world.connect(from, to, after_us);
                }
            }
            Fault::SlowLink { ref lanes, .. } => {
                for &(from, to) in lanes {
                    let slowness = self.active_faults.slowness((from, to), &run.schedule);
                    self.world.network.slow(from, to, slowness);
                }
            }
            Fault::Clog { ref lanes, .. } => {
                for &(from, to) in lanes {
                    if self.world.network.unclog(from, to) {
                        self.release(from, to);
                    }
                }
            }
            // Pauses and crash loops end on their own timers.
            Fault::Pause { .. } | Fault::CrashLoop { .. } => {}
            _ => self.unset(fault),
        }
    }

    /// Resets the node setting that `ended` changed, or applies another active fault of the same
    /// kind on that node.
    fn unset(&mut self, ended: &Fault) {
        let run = self.run.clone();
        if let Some(index) = self.active_faults.instead_of(ended, &run.schedule)
            && let Action::Fault(fault) = &run.schedule[index as usize].1
        {
            self.apply_fault(fault, index);
            return;
        }
        match *ended {
            Fault::SlowNode { node, .. } => self.world.nodes[node].step_us = 0,
            Fault::LyingSync { node, .. } => self.world.nodes[node].disk.lying = false,
            Fault::WallWave { node, .. } => self.world.nodes[node].clock.end_wave(),
            Fault::SlowDisk { node, .. } => self.world.slow_disk(node, 1),
            Fault::FullDisk { node, .. } => self.world.nodes[node].disk.full = false,
            Fault::Drift { node, .. } => {
                let skew = run.conditions.skew.get(node).copied().unwrap_or_default();
                self.drift(node, skew.wall_ppm, skew.monotonic_ppm);
            }
            _ => unreachable!("{ended:?} does not change a node setting"),
        }
    }

    /// Queues a message that reaches a clogged lane. After the heal phase begins, a lane that is
    /// still clogged never opens, so the message is dropped.
    #[cold]
    pub(crate) fn queue_clogged(&mut self, from: usize, to: usize, epoch: u32, slot: u32) {
        if self.world.core.is_some() {
            drop(self.world.messages.take(slot));
            let sent = self.world.trace.sent(slot);
            return self.world.dropped(from, to, "held for good", Some(sent));
        }
        let due = Due::Deliver { from: from as u16, to: to as u16, epoch, slot };
        self.world.clogged.entry((from, to)).or_default().push(due);
    }

    /// Queues an input for a paused or busy process. After the heal phase begins, a paused node
    /// outside the core never resumes, so its input is dropped.
    pub(crate) fn defer_input(&mut self, node: usize, due: Due) {
        let state = &mut self.world.nodes[node];
        if self.world.core.is_none() || state.blocked_until < u64::MAX {
            return state.backlog.push_back(due);
        }
        self.discard(due);
        if let Due::Deliver { from, slot, .. } = due {
            let sent = self.world.trace.sent(slot);
            self.world.dropped(usize::from(from), node, "paused for good", Some(sent));
        }
    }

    fn discard(&mut self, due: Due) {
        match due {
            Due::Deliver { slot, .. } => drop(self.world.messages.take(slot)),
            Due::Command { slot, .. } => drop(self.world.commands.take(slot)),
            _ => {}
        }
    }

    /// Delivers, in order, the messages that a clogged lane has queued.
    fn release(&mut self, from: usize, to: usize) {
        let queued = self.world.clogged.remove(&(from, to)).unwrap_or_default();
        // This lane's messages in the receiver's backlog were sent later than the clogged ones, so
        // insert the clogged ones before them.
        let backlog = &mut self.world.nodes[to].backlog;
        let of_lane =
            |due: &Due| matches!(due, Due::Deliver { from: of, .. } if usize::from(*of) == from);
        if let Some(first) = backlog.iter().position(of_lane) {
            let later = backlog.split_off(first);
            return backlog.extend(queued.into_iter().chain(later));
        }
        for due in queued {
            if !self.done() {
                self.input_or_backlog(to, due);
            }
        }
    }

    /// Returns the corrupted form of a message. If the checksum detects the corruption, drops the
    /// message, closes the connection and returns `None`.
    #[cold]
    pub(crate) fn corrupt(
        &mut self,
        from: usize,
        to: usize,
        sent: u64,
        message: &Message<S>,
        entropy: u64,
    ) -> Option<Message<S>> {
        *self.world.faults.entry("corruption").or_default() += 1;
        let corrupt = self.system.corrupt(message, entropy);
        match &corrupt {
            Some(corrupt) => corrupt.hash(&mut self.world.trace.hasher),
            None => {
                self.world.dropped(from, to, "corrupt", Some(sent));
                self.world.disconnect(to, from);
            }
        }
        corrupt
    }

    fn drift(&mut self, node: usize, wall_ppm: i32, monotonic_ppm: i32) {
        self.world.nodes[node].clock.drift(self.world.now, wall_ppm, monotonic_ppm);
        // Re-arm the timer: a faster clock reaches the deadline before the queued tick.
        self.world.arm(node);
    }

    fn crash_when(
        &mut self,
        node: usize,
        when: When,
        loses: Loses,
        down_us: u64,
        index: u32,
    ) -> bool {
        let state = &mut self.world.nodes[node];
        if state.machine.is_none() || state.pending_crash.is_some() {
            return false;
        }
        match when {
            When::Now => self.crash(node, loses, down_us),
            When::Unsynced { within_us } => {
                state.pending_crash = Some(PendingCrash { action: index, triggered: false });
                let life = state.incarnation;
                let due = Due::Strike { node: node as u16, life, action: index };
                self.world.queue.push(self.world.now.saturating_add(within_us), due);
                self.trigger_pending_crash(node);
            }
        }
        true
    }

    /// Schedules a pending crash that waits for unsynced writes, if the node now has any.
    #[inline]
    pub(crate) fn trigger_pending_crash(&mut self, node: usize) {
        let sync_us = self.world.sync_us;
        let state = &mut self.world.nodes[node];
        if let Some(ambush) = &mut state.pending_crash
            && !ambush.triggered
            && state.disk.written() > state.disk.durable()
        {
            ambush.triggered = true;
            let (life, action) = (state.incarnation, ambush.action);
            // Usually crash before the fsync can finish, and sometimes around its completion.
            let soon = !state.rng.chance(Ratio::new(1, 4));
            let most = if soon { sync_us.min } else { sync_us.max };
            let after = state.rng.within(Span::new(0, most));
            let due = Due::Strike { node: node as u16, life, action };
            self.world.queue.push(self.world.now + after, due);
        }
    }

    /// Performs a pending crash, unless it has already happened or was healed.
    pub(crate) fn perform_pending_crash(&mut self, node: usize, life: u32, action: u32) {
        let state = &mut self.world.nodes[node];
        if state.incarnation != life
            || state.pending_crash.is_none_or(|ambush| ambush.action != action)
        {
            return;
        }
        let run = self.run.clone();
        if let Action::Fault(Fault::Crash { loses, down_us, .. }) = run.schedule[action as usize].1
        {
            self.crash(node, loses, down_us);
        }
    }

    /// Performs the next crash of a crash loop, and schedules the following one for after the
    /// restart. Returns `false` if the loop is finished or healed, or if another fault has crashed
    /// the process since.
    pub(crate) fn crash_again(&mut self, node: usize, life: u32, left: u16, action: u32) -> bool {
        let run = self.run.clone();
        let Action::Fault(Fault::CrashLoop { times, up_us, down_us, .. }) =
            run.schedule[action as usize].1
        else {
            return false;
        };
        let begins = left == times;
        let state = &self.world.nodes[node];
        let healed = !begins && !self.active_faults.contains(action);
        if left == 0 || healed || state.machine.is_none() || state.incarnation != life {
            return false;
        }
        self.crash(node, Loses::Drawn, down_us);
        let (at, life) =
            (self.world.now.saturating_add(down_us), self.world.nodes[node].incarnation);
        let due = Due::CrashAgain { node: node as u16, left: left - 1, life, action };
        self.world.queue.push(at.saturating_add(up_us), due);
        true
    }

    pub(crate) fn crash(&mut self, node: usize, loses: Loses, down_us: u64) {
        let state = &mut self.world.nodes[node];
        if state.machine.take().is_none() {
            return;
        }
        state.incarnation += 1;
        state.pending_effects.clear();
        state.armed = u64::MAX;
        state.blocked_until = 0;
        state.pending_crash = None;
        let life = state.incarnation;
        let system = &self.system;
        let loss = state.disk.crash(loses, |record, entropy| system.torn(record, entropy));
        if let Some(Torn { position, tail }) = loss.torn {
            *self.world.faults.entry(torn::NAME).or_default() += 1;
            if tail == Tail::Kept {
                state.disk.log.get(position).hash(&mut self.world.trace.hasher);
            }
        }
        for due in std::mem::take(&mut state.backlog) {
            self.discard(due);
        }
        self.note(What::Crash, Participants::node(node), loss.survived, || format!("{loss:?}"));
        for peer in 0..self.world.nodes.len() {
            if peer != node && self.world.network.end(node, peer) {
                self.world.maybe_detect_silence(peer, node);
            }
            self.world.network.set_notified_epoch(node, peer, 0);
        }
        if down_us != FOREVER_US {
            let at = self.world.now + down_us;
            self.world.queue.push(at, Due::Start { node: node as u16, life });
        }
        self.world.acting = Some(node);
        self.system.crashed(node, loss, &mut HostCx { world: &mut self.world, node });
    }

    /// Starts a node's process, unless the given incarnation is outdated or the node must stay
    /// down.
    pub(crate) fn start(&mut self, node: usize, life: u32) {
        let frozen = self.world.core.as_ref().is_some_and(|core| !core.contains(&node));
        let absent = self.run.absent.contains(&node);
        let now = self.world.now;
        let state = &mut self.world.nodes[node];
        if state.machine.is_some() || state.incarnation != life || frozen || absent {
            return;
        }
        self.world.acting = Some(node);
        state.clock.restart(now, &mut state.rng);
        let mut machine = self.system.boot(node);
        for (_, record) in state.disk.log.iter() {
            machine.restore(record.clone());
        }
        state.machine = Some(Shared::Alone(machine));
        let restored = state.disk.written();
        self.note(What::Start, Participants::node(node), restored, || {
            format!("{restored} records")
        });
        if life > 0 {
            self.record_effect(None);
        }
        self.system.restarted(node, &mut HostCx { world: &mut self.world, node });
        self.step(node, Input::Start);
        self.world.connect_all(node);
    }

    /// Resumes a paused or busy node and processes its backlog.
    pub(crate) fn wake(&mut self, node: usize, life: u32) {
        if self.world.nodes[node].incarnation != life {
            return;
        }
        while !self.done() && self.world.nodes[node].blocked_until <= self.world.now {
            let Some(due) = self.world.nodes[node].backlog.pop_front() else { return };
            self.input(due);
        }
    }

    /// Handles `Fault::Heal`: ends all faults, except that clock drift runs to its end and crashed
    /// processes are not restarted.
    fn heal_all(&mut self) {
        let run = self.run.clone();
        self.active_faults.retain(&run.schedule, |fault| matches!(fault, Fault::Drift { .. }));
        let all: Vec<usize> = (0..self.world.nodes.len()).collect();
        self.heal_nodes(&all);
    }

    fn heal_nodes(&mut self, nodes: &[usize]) {
        self.world.network.heal(nodes);
        for &node in nodes {
            self.world.slow_disk(node, 1);
            let state = &mut self.world.nodes[node];
            state.disk.full = false;
            state.disk.lying = false;
            state.clock.end_wave();
            state.step_us = 0;
            state.pending_crash = None;
            if state.blocked_until > self.world.now {
                state.blocked_until = self.world.now;
                let due = Due::Wake { node: node as u16, life: state.incarnation };
                self.world.queue.push(self.world.now, due);
            }
        }
        for &node in nodes {
            self.world.connect_all(node);
        }
        if !self.world.clogged.is_empty() {
            for &node in nodes {
                nodes.iter().for_each(|&peer| self.release(peer, node));
            }
        }
    }

    /// Makes pauses outside the core permanent, and cancels all pending crashes.
    fn freeze(&mut self, core: &[usize]) {
        for (_, fault) in self.active_faults.faults(&self.run.schedule) {
            if let Fault::Pause { node, .. } = *fault
                && !core.contains(&node)
            {
                self.world.nodes[node].blocked_until = u64::MAX;
            }
        }
        self.world.nodes.iter_mut().for_each(|node| node.pending_crash = None);
    }

    /// Clears the active faults, so that none ends later. Clock drift ends now in the core, and
    /// continues forever elsewhere.
    fn end_drifts(&mut self, core: &[usize]) {
        let run = self.run.clone();
        let holding = std::mem::take(&mut self.active_faults);
        for (_, fault) in holding.faults(&run.schedule) {
            if matches!(fault, Fault::Drift { node, .. } if core.contains(node)) {
                self.unset(fault);
            }
        }
    }

    /// Starts the heal phase: faults stop, and the cluster must converge.
    pub(crate) fn heal(&mut self) {
        let mut rng = self.world.host_rng.clone();
        let core = self.system.core(&mut rng);
        self.world.host_rng = rng;
        let mut core = core.unwrap_or_else(|| (0..self.world.nodes.len()).collect());
        core.retain(|node| !self.run.absent.contains(node));
        let now = self.world.now;
        self.world.trace.note_about(
            now,
            What::Heal,
            Participants::NOBODY,
            core.len() as u64,
            |_| (About::Nodes(core.clone()), format!("{core:?}")),
        );
        self.world.network.conditions = self.world.network.conditions.healed();
        self.freeze(&core);
        self.end_drifts(&core);
        self.heal_nodes(&core);
        for &node in &core {
            let state = &mut self.world.nodes[node];
            if self.run.heal_clocks {
                state.clock.heal(self.world.now);
            }
            if state.machine.is_none() {
                let at = self.world.now + state.rng.within(HEALED_START_US);
                let due = Due::Start { node: node as u16, life: state.incarnation };
                self.world.queue.push(at, due);
            }
            self.world.arm(node);
        }
        self.world.core = Some(core);
        let first = self.world.now.max(self.last_action) + self.run.poll_us;
        self.world.queue.push(first, Due::Poll);
    }

    /// Checks whether the cluster has converged, and ends the run or schedules the next check.
    pub(crate) fn poll(&mut self) {
        let converged = self.system.converged(&View { world: &self.world });
        match converged.and_then(|()| self.check_final_restart()) {
            Ok(()) if self.begin_final_restart() => {
                self.world.queue.push(self.world.now + self.run.poll_us.max(1), Due::Poll);
            }
            Ok(()) => {
                self.done = true;
                if let Err(reason) = self.system.finished(&View { world: &self.world }) {
                    self.fail(None, FailureKind::Finished, reason);
                }
            }
            Err(reason) => {
                let healed_at = self.run.active.0.max(self.last_action);
                if self.world.now >= healed_at.saturating_add(self.run.settle_us) {
                    self.world.excused = self.system.excuse(&View { world: &self.world });
                    match self.world.excused {
                        Some(_) => self.done = true,
                        None => self.fail(None, FailureKind::Liveness, reason),
                    }
                } else {
                    self.world.queue.push(self.world.now + self.run.poll_us.max(1), Due::Poll);
                }
            }
        }
    }
}
