//! `app restore` while the application is not running: takes its lock, installs the file, and makes
//! this node the only in-sync replica.

use quorate_core::apps::record::{Key, Synced, encode};
use quorate_core::apps::values::Id;
use quorate_core::client::{Campaign, Candidate, Port, Response, Stage};
use quorate_core::machine::Time;
use quorate_core::registry::{Command, Fence};

use super::{Fx, Node, NodeEvent};
use crate::node::disk::pages::Pages;
use crate::node::replica::DatabaseCommand;

/// The flag of a restore's tickets and watch ids.
pub(super) const RESTORE: u64 = 1 << 61;
/// The TTL of the lock, and the time for which the restore waits for it, in milliseconds.
const LOCK_MS: u64 = 3_000;

#[derive(Clone, Debug)]
pub(super) struct Restore {
    pub(super) port: Port,
    candidate: Candidate,
    database: usize,
    pages: Pages,
    phase: Phase,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Locking(Time),
    Installing(u64),
    Writing(u64),
    Releasing,
}

impl Node {
    pub(crate) fn is_restoring(&self) -> bool {
        self.restore.is_some()
    }

    pub(super) fn start_restore(&mut self, database: usize, pages: Pages, fx: Fx<'_>) {
        if self.restore.is_some() || self.is_shut_down() {
            return;
        }
        let lock = Key::App(self.sites.singleton.clone()).text().into();
        let campaign = Campaign { priority: u8::MAX, ..Campaign::new(lock, LOCK_MS) };
        let port = Port::new(self.cx.me, RESTORE | self.next_id() << 32);
        let (candidate, phase) =
            (Candidate::new(campaign), Phase::Locking(self.cx.now.after_ms(LOCK_MS)));
        self.restore = Some(Box::new(Restore { port, candidate, database, pages, phase }));
        self.step_restore(None, fx);
    }

    pub(super) fn step_restore(&mut self, response: Option<Response>, fx: Fx<'_>) {
        let Some(restore) = &mut self.restore else { return };
        let Restore { port, candidate, database, pages, phase } = &mut **restore;
        let mut command = None;
        port.step(self.cx.now, response, |port| {
            candidate.poll(port);
            let is_over = match (*phase, candidate.stage()) {
                (Phase::Locking(_), Stage::Granted(token)) => {
                    command = Some(DatabaseCommand::Install(pages.clone(), token));
                    *phase = Phase::Installing(token);
                    false
                }
                (Phase::Locking(until), _) => port.reached(until),
                (Phase::Writing(ticket), _) => port.answer(ticket).is_some(),
                (Phase::Installing(_) | Phase::Releasing, _) => false,
            };
            if is_over {
                candidate.leave(port);
                (*phase, command) = (Phase::Releasing, Some(DatabaseCommand::Resume));
            }
        });
        let (calls, database) = (port.take_calls(), *database);
        self.restore.take_if(|it| matches!(it.candidate.stage(), Stage::Left(_)));
        calls.into_iter().for_each(|call| self.call(call, fx));
        if let Some(command) = command {
            self.tell_database(database, command, fx);
        }
    }

    pub(super) fn on_installed(&mut self, fx: Fx<'_>) {
        let Some(restore) = &mut self.restore else { return };
        let Phase::Installing(token) = restore.phase else { return };
        fx.emit_now(NodeEvent::Installed(restore.database, restore.pages.clone()));
        let (app, me) = (&self.sites.singleton, Id(self.cx.me));
        let key = Key::Database(app.clone(), self.sites.databases[restore.database].clone());
        restore.phase = Phase::Writing(restore.port.change(Command::Put {
            key: key.text().into(),
            value: encode(&Synced::new(token, me, [me].into())).into(),
            lease: None,
            previous: None,
            fence: Some(Fence { name: Key::App(app.clone()).text().into(), token }),
        }));
        self.step_restore(None, fx);
    }
}
