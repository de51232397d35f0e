//! Hosts a replica and its store as the runtime does: fsyncs and jobs take time, and any error closes
//! the replica until it is opened again.

use std::collections::VecDeque;

use quorate_machine::{Cx, NodeId, WallTime};
use quorate_replication::Message::{Append, Stands};
use quorate_sim::{View, ms};
use quorate_volume::{
    BLOCK_BYTES, Disk, Error, File, Install, Io, Message, Opened, Options, Outcome, Output, Patch,
    Source, retention::Retention,
};

use crate::disk::SimDisk;
use crate::model::Contents;
use crate::relay::{Activity, Command, Event};
use crate::state::{Node, Open, Program};
use crate::system::{Host, Volumes};

/// The wall clock runs this much faster, so that restore points age within a run.
const WALL_SPEED: u64 = 30;

fn context(node: usize, entropy: u64, view: &View<'_, Volumes>) -> Cx {
    let wall = WallTime(view.wall(node).0 * WALL_SPEED);
    Cx { me: view.id(node), now: view.monotonic(node), wall, entropy }
}

impl Volumes {
    fn wake(&self, after_us: u64, activity: Activity, cx: &mut Host<'_>) {
        cx.command_after(after_us, Command::Wake(self.nodes[cx.node()].opening, activity));
    }

    /// Calls the replica if it is open, and performs the outputs.
    pub(crate) fn call<T>(
        &mut self,
        cx: &mut Host<'_>,
        work: impl FnOnce(&mut Open, &mut Io<'_>) -> Result<T, Error>,
    ) -> Option<T> {
        let context = context(cx.node(), cx.rng().next_u64(), &cx.view());
        let node = &mut self.nodes[cx.node()];
        node.disk.is_full = cx.now() < node.full_until;
        let mut outputs = Vec::new();
        let result = work(node.open.as_mut()?, &mut Io::new(context, &mut node.disk, &mut outputs));
        let value = result.map_err(|error| self.fail(&error, cx)).ok()?;
        outputs.into_iter().for_each(|output| self.perform(output, cx));
        Some(value)
    }

    /// Like [`call`](Self::call), for work with the disk alone.
    pub(crate) fn with_disk<T>(
        &mut self,
        cx: &mut Host<'_>,
        work: impl FnOnce(&mut Open, &mut SimDisk) -> Result<T, Error>,
    ) -> Option<T> {
        let node = &mut self.nodes[cx.node()];
        node.disk.is_full = cx.now() < node.full_until;
        work(node.open.as_mut()?, &mut node.disk).map_err(|error| self.fail(&error, cx)).ok()
    }

    fn perform(&mut self, output: Output, cx: &mut Host<'_>) {
        let Node { open: Some(open), answered, .. } = &mut self.nodes[cx.node()] else { return };
        if let Output::Send(_, Message::Replication(Stands { token, .. })) = &output {
            *answered = (*token).max(*answered);
        }
        if let Output::Send(to, Message::Replication(Append { changes, .. })) = &output
            && self.old_node.is_some_and(|old| cx.view().id(old) == *to)
            && changes.iter().any(|change| Patch::decode(change.body.clone()).is_none())
        {
            return cx.fail("a node of 0.3.0 must only be sent changes that it can read");
        }
        match output {
            Output::Send(to, message) => drop(cx.command(Command::Send(to, message))),
            Output::Job(job) => {
                open.jobs.push_back(job);
                if open.jobs.len() == 1 {
                    self.wake(self.job_delay_us(cx), Activity::Job, cx);
                }
            }
            Output::Snapshot(..) => open.view = Some(true),
            Output::Loaded(result) => {
                open.is_loading = false;
                open.store.close_view(crate::history::RESTORE_VIEW);
                cx.mark(match result {
                    Ok(()) => "contents replaced",
                    Err(Error::NoRoom { .. }) => "restore refused for space",
                    Err(_) => "replacement refused",
                });
            }
            other => unreachable!("{other:?} is not simulated"),
        }
    }

    fn job_delay_us(&self, cx: &mut Host<'_>) -> u64 {
        cx.rng().below(self.job_us) >> cx.rng().below(6)
    }

    pub(crate) fn fail(&mut self, error: &Error, cx: &mut Host<'_>) {
        let node = &mut self.nodes[cx.node()];
        match error {
            Error::Io(..) => cx.mark("stopped in the middle of an operation"),
            Error::Full(_) => cx.mark("disk full"),
            Error::Discarded => cx.mark("outdated state discarded"),
            _ if self.bad_disk == Some(cx.node()) => cx.mark("replica failed for damage"),
            _ => cx.fail(format!("a replica on a sound disk must not find damage: {error}")),
        }
        if node.disk.fuse.take_if(|left| *left == 0).is_some() && node.loses_power {
            node.disk.lose_power(cx.rng());
        }
        self.reopen(cx.rng().below(ms(2_000)) >> cx.rng().below(8), cx);
    }

    pub(crate) fn reopen(&mut self, after_us: u64, cx: &mut Host<'_>) {
        let node = &mut self.nodes[cx.node()];
        node.open = None;
        node.opening += 1;
        self.wake(after_us, Activity::Open, cx);
    }

    fn open(&mut self, cx: &mut Host<'_>) {
        let context = context(cx.node(), cx.rng().next_u64(), &cx.view());
        let node = &mut self.nodes[cx.node()];
        node.doomed.take().into_iter().for_each(|file| node.disk.delete(file));
        node.disk.is_full = cx.now() < node.full_until;
        let opened = quorate_volume::open(&mut node.disk, context, &Options::new(self.config));
        let Opened { replica, store, damaged, .. } = match opened {
            Ok(opened) => opened,
            Err(error) => return self.fail(&error, cx),
        };
        let is_member = self.registry.members().any(|member| *member == context.me);
        if damaged.is_some() || node.has_existed && !replica.exists() {
            cx.mark(if replica.exists() { "checksums rebuilt" } else { "replica lost" });
            let was_known = node.awaits_repair && damaged == Some(File::Image);
            if self.bad_disk != Some(cx.node()) && !was_known {
                return cx.fail(format!("a crash must not be taken for damage to {damaged:?}"));
            }
        }
        let promised = replica.machine().replication().promised();
        if promised < node.answered && self.bad_disk != Some(cx.node()) {
            return cx.fail("a replica must reject a deposed primary after a restart too");
        }
        let state = self.model.find(replica.position().checksum, self.model.flushed);
        if is_member && replica.exists() && state.is_none() {
            return cx.fail("an in-sync replica must have every flushed write after a restart");
        }
        node.open = Some(Open {
            replica,
            store,
            jobs: VecDeque::new(),
            done: VecDeque::new(),
            program: None,
            view: None,
            is_loading: false,
            is_closing: false,
            is_syncing: false,
            tick_at: None,
            registry_writes: 0,
            scrubbed: 0,
        });
        // A replica's connections end with it.
        for peer in 0..self.nodes.len() {
            cx.disconnect(cx.view().id(peer));
        }
        self.wake(0, Activity::Round, cx);
    }

    pub(crate) fn on_event(&mut self, event: Event, cx: &mut Host<'_>) {
        let activity = match event {
            Event::Wake(opening, activity) if opening == self.nodes[cx.node()].opening => activity,
            Event::Wake(..) => return,
            Event::Message(from, message) => return self.on_message(from, message, cx),
            Event::Link(peer, up) => {
                self.call(cx, |open, io| open.replica.on_link(io, peer, up));
                return;
            }
        };
        match activity {
            Activity::Open => self.open(cx),
            Activity::Round => self.round(cx),
            Activity::Job => self.run_job(cx),
            Activity::Tick => drop(self.call(cx, |open, io| {
                open.tick_at = None;
                open.replica.on_tick(io)
            })),
            Activity::Done => drop(self.call(cx, |open, io| {
                open.done.pop_front().map_or(Ok(()), |done| open.replica.on_done(io, done))
            })),
            Activity::Sync(sync) => {
                self.with_disk(cx, |_, disk| sync.run(disk));
                self.call(cx, |open, io| {
                    open.is_syncing = false;
                    open.replica.on_synced(io, sync)
                });
            }
        }
    }

    fn on_message(&mut self, from: NodeId, message: Message, cx: &mut Host<'_>) {
        let node = &self.nodes[cx.node()];
        let is_light = node.open.as_ref().is_some_and(|open| open.replica.is_light(&message));
        let before = node.disk.operations;

        self.call(cx, |open, io| open.replica.on_message(io, from, message));
        if is_light && self.nodes[cx.node()].disk.operations != before {
            cx.fail("a message that any thread may deliver must not touch the disk");
        }
    }

    fn run_job(&mut self, cx: &mut Host<'_>) {
        let ran = self.with_disk(cx, |open, disk| {
            let Some(job) = open.jobs.pop_front() else { return Ok((0, false)) };
            let results = open.store.run(disk, job)?;
            let count = results.len();
            open.done.extend(results);
            Ok((count, !open.jobs.is_empty()))
        });
        let Some((results, has_more)) = ran else { return };
        (0..results).for_each(|_| self.wake(cx.rng().below(ms(2)), Activity::Done, cx));
        if has_more {
            self.wake(self.job_delay_us(cx), Activity::Job, cx);
        }
    }

    fn round(&mut self, cx: &mut Host<'_>) {
        self.wake(ms(50) + cx.rng().below(ms(100)), Activity::Round, cx);
        self.campaign(cx);
        self.attend_to_space(cx);
        let context = context(cx.node(), 0, &cx.view());
        let mut retention = Retention::default();
        retention.now_ms = context.wall.0;
        retention.keep_ms = self.keep_ms;
        retention.pressure = self.pressure(cx);
        self.with_disk(cx, |open, disk| open.store.maintain(disk, context.now, &retention));
        let creates = cx.node() == 0 && self.registry.members().next().is_none();
        let is_healed = cx.view().healed().is_some();
        let scrubs = self.bad_disk.is_some() && (is_healed || cx.rng().one_in(8));
        self.call(cx, |open, io| {
            if creates && !open.replica.exists() && !std::mem::replace(&mut open.is_loading, true) {
                open.replica.load(io, Source::Seed, Install::AsOnlyCopy(0))?;
            }
            open.program.iter_mut().filter(|_| is_healed).for_each(Program::finish);
            match open.replica.next_scrubbed(open.scrubbed).filter(|_| scrubs) {
                Some(blocks) if open.replica.scrub(io, blocks.clone())? == Outcome::Done => {
                    open.scrubbed = blocks.end;
                }
                None if scrubs => open.scrubbed = 0,
                _ => {}
            }
            Ok(())
        });
    }

    /// Does what the replica's new state calls for. It follows every event.
    pub(crate) fn turn(&mut self, cx: &mut Host<'_>) {
        self.run_program(cx);
        if self.call(cx, |open, io| Ok(open.is_closing && open.replica.close(io)?)) == Some(true) {
            cx.mark("closed");
            return self.reopen(cx.rng().below(ms(3_000)), cx);
        }
        let now = cx.view().monotonic(cx.node());
        let node = &mut self.nodes[cx.node()];
        let Some(open) = &mut node.open else { return };
        let replica = &open.replica;
        node.has_existed |= replica.exists() && replica.begin_sync().is_none();
        node.awaits_repair = replica.damage().unrepaired > 0;
        if replica.damage().repaired > 0 {
            cx.mark("damage repaired");
        }
        if replica.received_bytes() > 0 {
            cx.mark("caught up");
        }
        let writes = replica.progress().writes;
        if std::mem::replace(&mut open.registry_writes, writes) != writes
            && let Some((revision, set)) = replica.progress().write.clone()
        {
            self.registry.write(revision, set, cx);
        }
        let sync = replica.begin_sync().filter(|_| !open.is_syncing);
        open.is_syncing |= sync.is_some();
        let tick_at = replica.deadline().filter(|at| open.tick_at.is_none_or(|set| *at < set));
        open.tick_at = tick_at.or(open.tick_at);
        if let Some(sync) = sync {
            self.wake(cx.rng().below(ms(60)) >> cx.rng().below(8), Activity::Sync(sync), cx);
        }
        if let Some(at) = tick_at {
            self.wake(at.since_us(now) + 1, Activity::Tick, cx);
        }
    }
}

impl Node {
    /// Closes a copy of the replica, and compares its plain image with `expected`. A block that
    /// `had_one_copy` may be damaged, if the replica reports that.
    pub(crate) fn check_image(
        &self,
        number: usize,
        (expected, is_ignored): (&Contents, &dyn Fn(u32) -> bool),
        had_one_copy: &dyn Fn(u32) -> bool,
        view: &View<'_, Volumes>,
    ) -> Result<(), String> {
        let mut disk = self.disk.clone();
        disk.fuse = None;
        disk.is_full = false;
        let open = self.open.clone().ok_or("every replica must end up open")?;
        let reports_damage = open.replica.damage().unrepaired > 0;
        open.close(&mut disk, context(number, 0, view)).map_err(|error| error.to_string())?;
        let stored = disk.sectors(File::Image).into_iter();
        let stored = stored.map(|offset| (offset / BLOCK_BYTES as u64) as u32);
        let mut found = [0; BLOCK_BYTES];
        for block in stored.chain(expected.blocks()).filter(|block| !is_ignored(*block)) {
            let offset = u64::from(block) * BLOCK_BYTES as u64;
            disk.read(File::Image, offset, &mut found).map_err(|error| error.to_string())?;
            if found[..] != expected.block(block) && !(reports_damage && had_one_copy(block)) {
                return Err(format!(
                    "every image must end up current: block {block} of node {number} is not"
                ));
            }
        }
        Ok(())
    }
}

impl Open {
    fn close(mut self, disk: &mut SimDisk, cx: Cx) -> Result<(), Error> {
        let mut outputs = Vec::new();
        while !self.replica.close(&mut Io::new(cx, disk, &mut outputs))? {
            let job = |output| if let Output::Job(job) = output { Some(job) } else { None };
            self.jobs.extend(outputs.drain(..).filter_map(job));
            match self.done.pop_front() {
                Some(done) => self.replica.on_done(&mut Io::new(cx, disk, &mut outputs), done)?,
                None => self
                    .done
                    .extend(self.store.run(disk, self.jobs.pop_front().expect("a job remains"))?),
            }
        }
        Ok(())
    }
}
