//! A node's part in running applications: one machine for all that it has to do with them.
//!
//! Its host follows the registry, campaigns for names, does and undoes steps, and tells what came of it. It keeps no
//! records: after a crash the registry says again what is to run, and the guards of the programs have ended these.
//!
//! **Placing.** The host of whoever holds the name [`PLACER`](crate::record::PLACER) says so, once the
//! view has all that was written before. From then on this machine plans whenever something has changed, and asks for the
//! tables that are to be others. They are written under the token, so a placer that was followed by another writes nothing.
//!
//! **Who has nothing to do** campaigns for nothing and has no lease: it only looks on ([`Event::TakePart`]).

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::{Cx, Effects, Input, Machine, Never, Time, earliest};

use crate::activation::Step;
use crate::definition::Definition;
use crate::placement::pace::Pace;
use crate::placement::plan_at;
use crate::record::{Key, Report, Table, View};
use crate::ring;
use crate::words::Name;
use instance::{Here, Instance};

mod instance;

/// So often at least it is looked whether a window is open for which something waits.
const WINDOW_MS: u64 = 3_600_000;

/// A key of the registry, and what it holds now, if it is there.
pub type Entry = (Vec<u8>, Option<Vec<u8>>);

/// News of a singleton's name, or of a node's in a ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Office {
    /// The node does not ask for it yet: it has no copy of the database that has every commit.
    Behind,
    /// The node waits for it.
    Queued,
    /// It is the node's.
    Won {
        /// The grant.
        token: u64,
    },
    /// It is to be given back within so long: no renewal is answered, or somebody has asked for it.
    Ending {
        /// What is left.
        within_ms: u64,
    },
    /// It was given back, or left to its lease; or the place in the queue was.
    Left,
}

/// What a host tells the machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// All that the registry holds.
    Loaded(Vec<Entry>),
    /// What has changed there, in order.
    Changed(Vec<Entry>),
    /// This node says what runs where, under this token; or it does no longer.
    Placer(Option<u64>),
    /// The tables that were asked for are written, or not.
    Placed(bool),
    /// News of an application's name.
    Office {
        /// Which.
        app: Name,
        /// What.
        news: Office,
    },
    /// What was asked for has ended.
    Ended {
        /// Of which application.
        app: Name,
        /// Which run.
        run: u64,
        /// Whether it did what it should; if not, why.
        result: Result<(), String>,
    },
    /// A program has ended by itself, or its address cannot be kept.
    Broke {
        /// Of which application.
        app: Name,
        /// The run that started it, or took it.
        run: u64,
        /// How.
        why: String,
    },
    /// The result of a health check, during the start or later.
    Asked {
        /// Of which application.
        app: Name,
        /// The run that started it.
        run: u64,
        /// What it answered.
        answer: Result<(), String>,
    },
    /// News of a ring.
    Ring {
        /// Which.
        app: Name,
        /// What.
        news: ring::News,
    },
    /// The node stops: everything is to end in order.
    Stop,
}

/// What is asked of the host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// There are applications, or none any more: the node says that it is there, and campaigns for the placer's name.
    TakePart(bool),
    /// Write these tables under this token, or remove them; then say [`Command::Placed`].
    Place {
        /// Of the placer's name.
        token: u64,
        /// What is to change.
        tables: BTreeMap<Name, Option<Table>>,
    },
    /// Have this stand in the registry for as long as the node is there.
    Report {
        /// Of which application.
        app: Name,
        /// What; nothing if it has nothing to do with it any more.
        report: Option<Report>,
    },
    /// Campaign for an application's name until told to leave.
    Campaign {
        /// Which.
        app: Name,
        /// The name: a singleton's own, or this node's in a ring.
        name: Key,
        /// Against others who wait.
        priority: u8,
        /// The lease's time.
        ttl_ms: u64,
    },
    /// Give the name back, or the place in its queue; then say [`Office::Left`].
    Leave {
        /// Which.
        app: Name,
    },
    /// Do a step.
    Do {
        /// Of which application.
        app: Name,
        /// Names the run.
        run: u64,
        /// What.
        step: Step,
        /// Of the name; 0 for a pool, which has none.
        token: u64,
        /// What is done.
        definition: Arc<Definition>,
    },
    /// Undo a step, whether it was done in full, by half or not at all.
    Undo {
        /// Of which application.
        app: Name,
        /// Names the run.
        run: u64,
        /// What.
        step: Step,
    },
    /// Leave off doing a step.
    Cancel {
        /// Of which application.
        app: Name,
        /// Which run.
        run: u64,
    },
    /// End by force what a run undoes.
    Halt {
        /// Of which application.
        app: Name,
        /// Which run.
        run: u64,
    },
    /// Something for a ring.
    Ring {
        /// Which.
        app: Name,
        /// What.
        order: ring::Order,
    },
}

/// A node's part in running applications. See the [module](self).
#[derive(Clone, Debug, Default)]
pub struct Agent {
    view: View,
    /// Whether the view has changed since it was last looked at.
    news: bool,
    instances: BTreeMap<Name, Instance>,
    takes_part: bool,
    stopping: bool,
    placing: Option<Placing>,
}

#[derive(Clone, Debug)]
struct Placing {
    token: u64,
    pace: Pace,
    /// What was asked for and is not known to be written.
    asked: Option<BTreeMap<Name, Option<Table>>>,
    /// Whether something has changed since the last plan.
    news: bool,
    /// When a window opens for which something waits.
    opens: Option<Time>,
}

impl Placing {
    /// When more may move.
    fn deadline(&self) -> Option<Time> {
        earliest(self.pace.deadline(), self.opens)
    }
}

impl Agent {
    /// What the registry holds, as far as the node has heard.
    #[must_use]
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Whether nothing is left that has to end in order.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.instances.is_empty()
    }

    fn take(&mut self, now: Time, entries: Vec<Entry>) {
        let mut disturbed = false;
        for (key, value) in entries {
            let known = self.view.up.len();
            self.view.take(&key, value.as_deref());
            disturbed |= self.view.up.len() != known;
        }
        if let Some(placing) = &mut self.placing {
            placing.news = true;
            if disturbed {
                placing.pace.disturbed(now);
            }
        }
        self.news = true;
    }

    fn hear(&mut self, cx: Cx, command: Command, out: &mut VecDeque<Event>) {
        let now = cx.now;
        match command {
            Command::Loaded(entries) => {
                let mut known = core::mem::take(&mut self.view);
                if bug!(reloaded_views_keep_what_is_gone) {
                    self.view = known.clone();
                }
                self.take(now, entries);
                // What a later version has written stays as it was.
                known.apps.retain(|name, _| {
                    self.view.is_unread(name) && !bug!(reloaded_views_forget_the_unread)
                });
                self.view.apps.append(&mut known.apps);
            }
            Command::Changed(entries) => self.take(now, entries),
            Command::Placer(token) => {
                let placing = |token| Placing {
                    token,
                    pace: Pace::begin(now),
                    asked: None,
                    news: true,
                    opens: None,
                };
                let same = self.placing.as_ref().map(|placing| placing.token) == token;
                if !same {
                    self.placing = token.map(placing);
                }
            }
            Command::Placed(done) => {
                let Some(placing) = &mut self.placing else { return };
                placing.news = true;
                let done = done || bug!(unwritten_tables_count_as_written);
                let tables = placing.asked.take().filter(|_| done).unwrap_or_default();
                for (name, table) in tables {
                    match table {
                        Some(table) => drop(self.view.tables.insert(name, table)),
                        None => drop(self.view.tables.remove(&name)),
                    }
                }
                self.news = true;
            }
            Command::Office { app, news } => {
                if let Some(instance) = self.instances.get_mut(&app) {
                    instance.office(now, news);
                }
            }
            Command::Ended { app, run, result } => {
                self.with(cx, &app, out, |instance, here| instance.ended(run, result, here));
            }
            Command::Broke { app, run, why } => {
                self.with(cx, &app, out, |instance, here| instance.broke(run, why, here));
            }
            Command::Asked { app, run, answer } => {
                self.with(cx, &app, out, |instance, here| instance.asked(run, answer, here));
            }
            Command::Ring { app, news } => {
                self.with(cx, &app, out, |instance, here| instance.ring(news, here));
            }
            Command::Stop => self.stopping = true,
        }
    }

    fn with(
        &mut self,
        cx: Cx,
        name: &Name,
        out: &mut VecDeque<Event>,
        act: impl FnOnce(&mut Instance, &mut Here<'_>),
    ) {
        let (view, stopping) = (&self.view, self.stopping);
        if let Some(instance) = self.instances.get_mut(name) {
            act(instance, &mut Here { cx, view, name, stopping, out });
        }
    }

    /// Has each application go on, and forgets those with which the node has nothing to do.
    fn settle(&mut self, cx: Cx, out: &mut VecDeque<Event>) {
        if core::mem::take(&mut self.news) && !self.stopping {
            for (name, app) in &self.view.apps {
                if app.runs()
                    && self.view.tables.get(name).is_some_and(|it| it.position(cx.me).is_some())
                {
                    let new = || Instance::new(&app.definition);
                    self.instances.entry(name.clone()).or_insert_with(new);
                }
            }
        }
        let (view, stopping) = (&self.view, self.stopping);
        self.instances.retain(|name, instance| {
            instance.settle(&mut Here { cx, view, name, stopping, out: &mut *out });
            !instance.is_over()
        });
        let takes_part = !self.stopping && !self.view.apps.is_empty();
        if takes_part != self.takes_part {
            self.takes_part = takes_part;
            out.push_back(Event::TakePart(takes_part));
        }
    }

    /// Says what runs where, if that is this node's to say and something has changed.
    fn place(&mut self, cx: Cx, out: &mut VecDeque<Event>) {
        let now = cx.now;
        let Some(placing) = self.placing.as_mut().filter(|_| !self.stopping) else { return };
        let due = placing.deadline().is_some_and(|deadline| deadline <= now);
        if placing.asked.is_some() || !(placing.news || due) {
            return;
        }
        placing.news = false;
        let allowance = placing.pace.allowance(now);
        let plan = plan_at(&self.view, allowance, cx.wall);
        // The clock on the wall may be set meanwhile.
        let opens_ms =
            plan.opens_ms.filter(|ms| *ms <= WINDOW_MS || !bug!(far_windows_set_no_timer));
        placing.opens = opens_ms.map(|ms| now.after_ms(ms.min(WINDOW_MS)));
        placing.pace.planned(&plan);
        if !plan.tables.is_empty() {
            placing.asked = Some(plan.tables.clone());
            out.push_back(Event::Place { token: placing.token, tables: plan.tables });
        }
    }
}

impl Machine for Agent {
    type Message = Never;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let mut out = VecDeque::new();
        match input {
            Input::Command(command) => self.hear(cx, command, &mut out),
            Input::Message { message, .. } => match message {},
            Input::Start | Input::Tick | Input::Link { .. } => {}
        }
        self.settle(cx, &mut out);
        self.place(cx, &mut out);
        out.into_iter().for_each(|event| fx.emit(event));
    }

    fn deadline(&self) -> Option<Time> {
        let placing =
            self.placing.as_ref().filter(|placing| placing.asked.is_none() && !self.stopping);
        let pace = placing.and_then(Placing::deadline);
        self.instances.values().fold(pace, |first, one| earliest(first, one.deadline()))
    }
}
