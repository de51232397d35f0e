//! What programs and people do to a database. None of it may cost a commit that was acknowledged.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::replication::{Change, Command, History, Stand};
use quorate_sim::{HostCx, Ratio, SimTime, ms};
use serde::{Deserialize, Serialize};

use super::{Databases, File, content, encode, log_of, position};

/// What a program does, or a person.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Act {
    /// Commits something, if it runs there.
    Write,
    /// Makes so many short changes without waiting for any but the last.
    Many(u64),
    /// The same with long ones.
    Large {
        /// How many.
        changes: u64,
        /// How long each is.
        bytes: usize,
    },
    /// Makes a change for which the host has no pages.
    Restore,
    /// The program ends, and its node gives the name back.
    Resign,
    /// Somebody writes to a copy without leave.
    Meddle,
    /// A copy is found damaged while its node runs.
    Damage,
    /// The registry loses all writes for so many milliseconds.
    Deafen(u64),
}

/// What has come of those.
#[derive(Clone, Debug, Default)]
pub(super) struct Operated {
    pub(super) deaf_until: SimTime,
    /// The revision of which each node has heard: the registry tells of changes, and repeats nothing.
    pub(super) told: BTreeMap<usize, u64>,
    /// Whose copy was damaged. One is at most, for commits are on two.
    pub(super) damaged: Option<usize>,
    /// Whose host has not noticed that yet.
    unnoticed: Option<usize>,
}

impl Databases {
    pub(super) fn act(&mut self, node: usize, act: Act, cx: &mut HostCx<'_, Databases>) {
        let view = cx.view();
        let Some(copy) = view.machine(node).map(|keeper| &keeper.copy) else { return };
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
        // While one commit waits, nobody else can write.
        if file.program.is_none() || file.waits.is_some() {
            return false;
        }
        self.commits += 1;
        file.commits.push(self.commits);
        file.waits = Some((last + 1, cx.now()));
        let position = position(last + 1, &file.commits);
        cx.command(Command::Changed { position, body: encode(&[self.commits]) })
    }

    /// Changes that leave the commits as they are.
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

    /// A member may have lost everything between its answer and the comparing of pages.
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
        let nothing = Change { stand: Stand::default(), body: Bytes::new() };
        cx.command(Command::Fetched { ticket, found: Some((nothing, History::default())) })
    }

    /// A host looks at its file now and then. And a primary finds out what has become of a copy only by its next commit.
    pub(super) fn look_after(&mut self, node: usize, cx: &mut HostCx<'_, Databases>) {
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

    /// Whether a node is to be told what the registry says.
    pub(super) fn is_news(&mut self, node: usize) -> bool {
        let revision = self.registry.revision;
        self.operated.as_mut().is_none_or(|it| it.told.insert(node, revision) != Some(revision))
    }
}
