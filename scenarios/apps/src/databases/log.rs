//! A write-ahead log that a program begins anew, and who reads it along: the locks between them, as a [`System`].
//!
//! Here is what SQLite does with its log, and with the index of it; what the reader may do is decided by the code under
//! test ([`Tail`]). Between any two steps of the reader the program may commit, copy its log into the database, or die.
//!
//! - Every commit is read once.
//! - All pages are compared only if something was overwritten unread, and that happens only to a program that asked for an
//!   empty log itself.

use quorate_core::machine::{Cx, Effects, Input, Machine, Never, Time};
use quorate_core::replication::tail::{Look, Tail};
use quorate_sim::trial::Named;
use quorate_sim::{HostCx, Plan, Rng, SimTime, System, View, ms, scenarios};
use serde::{Deserialize, Serialize};

pub(crate) static LOGS: [Named; 2] = scenarios! { "log", Logs;
    database_log "commits, checkpoints, restarts of the log and looks at it in any order" ["began anew"];
    database_log_emptied "the same, and the program asks for an empty log now and then" ["let through", "compared"];
};

/// What the program does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Move {
    /// It commits.
    Commit,
    /// It copies the log into the database.
    Checkpoint,
    /// The same, and waits until the log can be emptied.
    Empty,
    /// It dies and begins again.
    Restart,
}

/// Who reads along: it looks, reads, and perhaps lets the log begin anew.
#[derive(Clone, Debug, Default)]
pub struct Reader {
    tail: Tail,
    look: Option<Look>,
    before: Option<Look>,
    next: Option<Time>,
}

/// What the reader asks of its host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Asks {
    /// Take the lock that keeps the log, free the one that checkpoints need, and look.
    Look,
    /// Read on up to there.
    Read(Look),
    /// Take the lock that checkpoints need, and look again.
    Lock,
    /// Free the lock that keeps the log.
    LetGo,
    /// Free the other one.
    Free,
    /// Compare all pages.
    Compare,
}

/// What it is told.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Told {
    /// What the index says.
    Looked(Look),
    /// So many commits were read; `None` if they were not there any more.
    Read(Option<u32>),
    /// The same; `None` if somebody else has the lock, and waits.
    Locked(Option<Look>),
    /// All pages are known, as of then.
    Compared(Look),
}

impl Machine for Reader {
    type Message = Never;
    type Record = Never;
    type Command = Told;
    type Event = Asks;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let told = match input {
            Input::Start | Input::Tick => {
                self.next = Some(cx.now.after_ms(10));
                return fx.emit(Asks::Look);
            }
            Input::Command(told) => told,
            Input::Message { .. } | Input::Link { .. } => return,
        };
        match told {
            Told::Looked(look) => {
                self.look = Some(look);
                fx.emit(Asks::Read(look));
            }
            Told::Read(commits) => {
                let Some(look) = self.look else { return };
                let all = commits.is_some_and(|commits| self.tail.read(&look, commits));
                fx.emit(if all { Asks::Lock } else { Asks::Compare });
            }
            Told::Locked(Some(now)) => {
                fx.emit(if self.tail.may_begin_anew(&now) { Asks::LetGo } else { Asks::Free });
            }
            Told::Locked(None) => {
                let waited = self.look.is_some() && self.before == self.look;
                if waited && self.look.is_some_and(|look| self.tail.may_begin_anew(&look)) {
                    fx.emit(Asks::LetGo);
                }
                self.before = self.look;
            }
            Told::Compared(look) => self.tail = Tail::at(&look),
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.next
    }
}

/// A program, its log, and the locks on both.
#[derive(Clone, Debug, Default)]
pub struct Logs {
    /// Whether the program asks for an empty log.
    empties: bool,
    log: u64,
    /// The commit that ends with each frame, or zero.
    frames: Vec<u64>,
    copied: usize,
    counted: u32,
    commits: u64,
    /// The reader holds the lock that keeps the log, and the one that checkpoints need.
    kept: bool,
    still: bool,
    /// The program waits for the first with the second.
    waits: bool,
    /// Which frames the reader has read, and which commits.
    place: (u64, usize),
    read: Vec<u64>,
    /// Commits were overwritten unread.
    missed: bool,
}

impl Logs {
    fn look(&self) -> Look {
        let (frames, copied) = (self.frames.len() as u32, self.copied as u32);
        Look { log: self.log, frames, copied, commits: self.counted }
    }

    fn unread(&self) -> &[u64] {
        let from = if self.place.0 == self.log { self.place.1 } else { 0 };
        &self.frames[from.min(self.frames.len())..]
    }

    fn begin_anew(&mut self, cx: &mut HostCx<'_, Logs>) {
        if self.unread().iter().any(|commit| *commit > 0) {
            self.missed = true;
            if !self.empties {
                cx.fail("the log begins anew, and not all of it was read");
            }
        }
        cx.mark("began anew");
        self.log += 1;
        self.copied = 0;
        self.frames.clear();
    }

    fn empty(&mut self, cx: &mut HostCx<'_, Logs>) {
        if self.waits && !self.kept {
            self.waits = false;
            self.begin_anew(cx);
        }
    }
}

impl System for Logs {
    type Machine = Reader;
    type Op = Move;

    fn nodes(&self) -> usize {
        1
    }

    fn boot(&self, _: usize) -> Reader {
        Reader::default()
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Move)> {
        let mut at = 0;
        let mut moves = Vec::new();
        while at < active.0 {
            let what = match rng.below(40) {
                0..24 => Move::Commit,
                24..38 => Move::Checkpoint,
                38 if self.empties => Move::Empty,
                _ => Move::Restart,
            };
            moves.push((SimTime(at), 0, what));
            at += rng.below(ms(8)) >> rng.below(6);
        }
        moves
    }

    fn op(&mut self, _: usize, what: Move, cx: &mut HostCx<'_, Self>) {
        match what {
            Move::Commit if !self.waits => {
                let all_copied = self.copied == self.frames.len() && self.copied > 0;
                if all_copied && !self.kept {
                    self.begin_anew(cx);
                }
                self.commits += 1;
                self.counted += 1;
                let frames = self.frames.len() + cx.rng().below(3) as usize;
                self.frames.resize(frames, 0);
                self.frames.push(self.commits);
            }
            Move::Checkpoint | Move::Empty if !self.still && !self.waits => {
                self.copied = self.frames.len();
                self.waits = what == Move::Empty;
                self.empty(cx);
            }
            // It needs both locks to begin, and takes longer for it than the reader from one look to the next.
            Move::Restart if !self.still && self.kept => {
                (self.counted, self.copied, self.waits) = (0, 0, false);
            }
            Move::Commit | Move::Checkpoint | Move::Empty | Move::Restart => {}
        }
    }

    fn event(&mut self, _: usize, asks: Asks, cx: &mut HostCx<'_, Self>) {
        let told = match asks {
            Asks::Look => {
                (self.kept, self.still) = (true, false);
                Told::Looked(self.look())
            }
            Asks::Read(look) if look.log != self.log => Told::Read(None),
            Asks::Read(look) => {
                let unread = self.unread().len();
                let to = (unread + look.frames as usize).saturating_sub(self.frames.len());
                let commits: Vec<u64> =
                    self.unread()[..to].iter().copied().filter(|commit| *commit > 0).collect();
                self.place = (self.log, look.frames as usize);
                self.read.extend(&commits);
                Told::Read(Some(commits.len() as u32))
            }
            Asks::Lock if self.waits => Told::Locked(None),
            Asks::Lock => {
                self.still = true;
                Told::Locked(Some(self.look()))
            }
            Asks::LetGo => {
                cx.mark(if self.waits { "let through" } else { "let go" });
                self.kept = false;
                return self.empty(cx);
            }
            Asks::Free => return self.still = false,
            Asks::Compare => {
                // The count begins anew with a program that dies while it waits for an empty log: then nobody can tell.
                if !std::mem::take(&mut self.missed) && !self.empties {
                    return cx.fail("all pages are compared, and nothing was missed");
                }
                cx.mark("compared");
                self.read = (1..=self.commits).collect();
                self.place = (self.log, self.frames.len());
                Told::Compared(self.look())
            }
        };
        let takes_us = cx.rng().below(ms(2)) >> cx.rng().below(8);
        cx.command_after(takes_us, told);
    }

    fn converged(&mut self, _: &View<'_, Self>) -> Result<(), String> {
        if self.read.iter().copied().eq(1..=self.commits) {
            return Ok(());
        }
        let wrong = (1..).zip(&self.read).find(|(expected, commit)| expected != *commit);
        Err(format!(
            "{} of {} commits were read, the first wrong one is {wrong:?}",
            self.read.len(),
            self.commits
        ))
    }

    fn describe(&self, _: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let Look { log, frames, copied, commits } = self.look();
        vec![
            ("log", format!("{log}, of {frames} frames, {copied} copied, {commits} commits")),
            ("read", format!("{} of {}", self.read.len(), self.commits)),
            (
                "tail",
                view.machine(0).map_or_else(String::new, |reader| format!("{:?}", reader.tail)),
            ),
        ]
    }
}

/// The reader is there before the program.
fn logs(empties: bool) -> (Logs, Plan<Move>) {
    (Logs { empties, kept: true, ..Logs::default() }, Plan::calm(SimTime::secs(3)))
}

fn database_log(_: u64) -> (Logs, Plan<Move>) {
    logs(false)
}

fn database_log_emptied(_: u64) -> (Logs, Plan<Move>) {
    logs(true)
}
