//! Operations of programs and operators on a database. None of them may lose an acknowledged
//! commit.

use bytes::Bytes;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::replication::{Change, ChangeId, Command, History};
use quorate_sim::{HostCx, Ratio, SimTime, ms};
use serde::{Deserialize, Serialize};

use super::{Databases, File, content, encode, log_of, position};

/// An operation of a program or an operator, or an injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Act {
    /// Commits a transaction, if the program runs on this node.
    Write,
    /// Makes this many small changes, and waits only for the last.
    Many(u64),
    /// Makes several large changes, and waits only for the last.
    Large {
        /// Number of changes.
        changes: u64,
        /// Size of each change, in bytes.
        bytes: usize,
    },
    /// Makes a change that carries no pages, as a restore does.
    Restore,
    /// Stops the program and releases the lock.
    Resign,
    /// Writes directly to a replica that is not the primary.
    Meddle,
    /// Corrupts a replica while its node is running.
    Damage,
    /// Makes the registry drop all writes for this many milliseconds.
    Deafen(u64),
}

/// State left by operations other than commits.
#[derive(Clone, Debug, Default)]
pub(super) struct OperationState {
    pub(super) deaf_until: SimTime,
    /// The last revision delivered to each node. The registry delivers each change only once.
    pub(super) delivered: SortedMap<usize, u64>,
    /// The node whose replica was corrupted. There is at most one, because a commit may be on only
    /// two.
    pub(super) damaged: Option<usize>,
    /// The node whose host has not yet detected the corruption.
    unnoticed: Option<usize>,
}

impl Databases {
    pub(super) fn act(&mut self, node: usize, act: Act, cx: &mut HostCx<'_, Databases>) {
        let view = cx.view();
        let Some(copy) = view.machine(node).map(|replica| &replica.copy) else { return };
        let (last, leads) = (copy.stand().position.txid, copy.is_leading());
        let is_done = match act {
            Act::Write => self.commit(node, last, cx),
            Act::Many(changes) => self.fill(node, last, (changes, 1), cx),
            Act::Large { changes, bytes } => self.fill(node, last, (changes, bytes), cx),
            Act::Restore => self.fill(node, last, (1, 0), cx),
            Act::Resign => {
                self.lease.take_if(|(holder, _)| *holder == node).is_some()
                    && cx.command(Command::Resign)
            }
            Act::Meddle if leads || self.files[node].is_written => false,
            Act::Meddle => {
                self.commits += 1;
                let mut commits = content(log_of(&view, node));
                commits.push(self.commits);
                let (position, body) = (position(last + 1, &commits), encode(&[self.commits]));
                cx.command(Command::Changed { position, body })
            }
            Act::Damage => self.damage(node),
            Act::Deafen(lasts_ms) => {
                let until = cx.now().after_us(ms(lasts_ms));
                self.operated.as_mut().map(|it| it.deaf_until = until).is_some()
            }
        };
        if is_done {
            Self::was_done(&act, cx);
        }
    }

    fn commit(&mut self, node: usize, last: u64, cx: &mut HostCx<'_, Databases>) -> bool {
        let file = &mut self.files[node];
        // A pending commit blocks other writes.
        if file.program.is_none() || file.waits.is_some() {
            return false;
        }
        self.commits += 1;
        file.commits.push(self.commits);
        file.waits = Some((last + 1, cx.now()));
        let position = position(last + 1, &file.commits);
        cx.command(Command::Changed { position, body: encode(&[self.commits]) })
    }

    /// Makes padding changes, which leave the list of commits unchanged.
    fn fill(
        &mut self,
        node: usize,
        last: u64,
        (changes, bytes): (u64, usize),
        cx: &mut HostCx<'_, Databases>,
    ) -> bool {
        let file = &mut self.files[node];
        if file.program.is_none() || file.waits.is_some() || file.commits.is_empty() {
            return false;
        }
        file.waits = Some((last + changes, cx.now()));
        let (mut position, body) = (position(last, &file.commits), Bytes::from(vec![0; bytes]));
        for _ in 0..changes {
            position.txid += 1;
            cx.command(Command::Changed { position, body: body.clone() });
        }
        true
    }

    fn damage(&mut self, node: usize) -> bool {
        let is_on_two = self.config.copies > 1 && !self.config.alone;
        let Some(it) = self.operated.as_mut().filter(|it| is_on_two && it.damaged.is_none()) else {
            return false;
        };
        (it.damaged, it.unnoticed) = (Some(node), Some(node));
        true
    }

    /// Simulates a member that loses its data between reporting its position and the page
    /// comparison. Returns whether that happened.
    pub(super) fn is_found_damaged(
        &mut self,
        ticket: u64,
        from: usize,
        cx: &mut HostCx<'_, Databases>,
    ) -> bool {
        let leads = cx.view().machine(cx.node()).is_some_and(|it| it.copy.is_leading());
        if !(leads
            && self.operated.is_some()
            && cx.rng().chance(Ratio::new(1, 3))
            && self.damage(from))
        {
            return false;
        }
        cx.mark("damaged when compared");
        let nothing = Change { stand: ChangeId::default(), body: Bytes::new() };
        cx.command(Command::Fetched { ticket, found: Some((nothing, History::default())) })
    }

    /// Performs the host's periodic check of its file. After healing, also commits while replicas
    /// differ, because a primary learns a replica's state only through a commit.
    pub(super) fn check_file(&mut self, node: usize, cx: &mut HostCx<'_, Databases>) {
        let Some(operated) = &mut self.operated else { return };
        if operated.unnoticed.take_if(|damaged| *damaged == node).is_some() {
            self.files[node] = File::default();
            cx.command(Command::Lost);
        }
        let view = cx.view();
        let own = view.machine(node).map(|it| it.copy.stand().position);
        if view.healed().is_some()
            && view.machines().any(|(_, it)| Some(it.copy.stand().position) != own)
        {
            self.act(node, Act::Write, cx);
        }
    }

    /// Returns whether the registry's current value should be delivered to `node`.
    pub(super) fn should_deliver(&mut self, node: usize) -> bool {
        let revision = self.registry.revision;
        self.operated
            .as_mut()
            .is_none_or(|it| it.delivered.insert(node, revision) != Some(revision))
    }
}
