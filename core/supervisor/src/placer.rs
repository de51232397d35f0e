//! Campaigns for the placement lock, and writes the agent's placement tables under its fencing
//! token.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use quorate_apps::lifecycle::agent;
use quorate_apps::record::{Key, PLACER, Table, encode};
use quorate_apps::values::Name;
use quorate_cluster::client::{Campaign, Candidate, Port, Stage};
use quorate_cluster::registry::{Command, Fence, Op};
use quorate_machine::Time;

use crate::RETRY_MS;
use crate::election::Departures;

/// Maximum number of placement tables written in one transaction.
const TABLES_PER_TXN: usize = 64;
quorate_machine::limit!(TABLES_PER_TXN: usize, 1..=3);
/// Delay before the agent learns of a failed write, and so retries it, in milliseconds.
const WRITE_RETRY_MS: u64 = 1_000;

#[derive(Clone, Debug)]
pub(crate) struct Placer {
    ttl_ms: u64,
    pub(crate) takes_part: bool,
    candidate: Option<Candidate>,
    retry_at: Time,
    departures: Departures,
    write: Option<Write>,
}

#[derive(Clone, Debug)]
enum Write {
    Running { token: u64, ticket: u64, rest: Vec<Op> },
    Failed(Time),
}

impl Placer {
    pub(crate) fn new(ttl_ms: u64) -> Placer {
        Placer {
            ttl_ms,
            takes_part: false,
            candidate: None,
            retry_at: Time::ZERO,
            departures: Departures::default(),
            write: None,
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.candidate.is_none() && self.departures.is_empty()
    }

    /// Starts writing `tables`. Abandons the write of an earlier token.
    pub(crate) fn place(
        &mut self,
        port: &mut Port,
        token: u64,
        tables: BTreeMap<Name, Option<Table>>,
    ) {
        let op = |(name, table): (Name, Option<Table>)| {
            let key = Key::Table(name).text().into();
            match table {
                Some(table) => Op::Put { key, value: encode(&table).into(), lease: None },
                None => Op::Delete { key },
            }
        };
        self.write = Some(write(port, token, tables.into_iter().map(op).collect()));
    }

    /// Returns the fencing token of the placement lock, while this node holds it.
    pub(crate) fn poll(
        &mut self,
        port: &mut Port,
        out: &mut VecDeque<agent::Command>,
    ) -> Option<u64> {
        self.poll_write(port, out);
        self.departures.poll(port);

        if self.takes_part && self.candidate.is_none() && port.reached(self.retry_at) {
            self.candidate = Some(Candidate::new(Campaign::new(PLACER.into(), self.ttl_ms)));
        }

        let candidate = self.candidate.as_mut()?;
        candidate.poll(port);
        let is_lost = candidate.guard().is_some_and(|guard| guard.check(port.now()).is_err());
        match candidate.stage() {
            Stage::Granted(token) if self.takes_part && !is_lost => return Some(token),
            Stage::Entering | Stage::Queued if self.takes_part => {}
            _ => {
                self.departures.add(port, self.candidate.take()?);
                self.retry_at = port.now().after_ms(RETRY_MS);
                self.write = None;
            }
        }
        None
    }

    fn poll_write(&mut self, port: &mut Port, out: &mut VecDeque<agent::Command>) {
        let is_written = match &mut self.write {
            Some(Write::Running { token, ticket, rest }) => match port.answer(*ticket) {
                Some(Ok(_)) if rest.is_empty() => true,
                Some(Ok(_)) => {
                    return self.write = Some(write(port, *token, core::mem::take(rest)));
                }
                Some(Err(_)) => {
                    return self.write = Some(Write::Failed(port.now().after_ms(WRITE_RETRY_MS)));
                }
                None => return,
            },
            Some(Write::Failed(until)) if port.reached(*until) => false,
            _ => return,
        };

        self.write = None;
        out.push_back(agent::Command::Placed(is_written));
    }
}

fn write(port: &mut Port, token: u64, mut then: Vec<Op>) -> Write {
    let rest = then.split_off(then.len().min(TABLES_PER_TXN::get()));
    let fence = Some(Fence { name: PLACER.into(), token });
    let txn = Command::Txn { compare: Vec::new(), then, otherwise: Vec::new(), fence };
    Write::Running { token, ticket: port.change(txn), rest }
}
