//! The outcomes that the manual promises for one incident on a healthy network.

use quorate_core::apps::record::Key;
use quorate_core::apps::service::SERVICES;
use quorate_core::cluster::Request;
use quorate_core::registry::Command;
use quorate_sim::{HostCx, View, ensure, require};
use serde::{Deserialize, Serialize};

use super::{Deployment, rows};
use crate::node::disk::FileFault;
use crate::node::host::{Node, NodeCommand};
use crate::node::ledger::Origin;

/// What holds on a node, or in its zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Expectation {
    Running,
    Stopped,
    /// It lists no instance of the shared service.
    Unlisted,
    EveryCommit,
    /// It runs the program, and has become the primary by a switchover.
    HandedOver,
    /// None of its files is marked as a standby replica.
    Released,
    /// It runs the program, or still verifies a database for it: slow reads add up.
    Started,
    /// The node runs the program.
    Here,
    /// Another node runs the program.
    Elsewhere,
    /// The node has shut down, and the registry has none of its reports.
    Departed,
}

impl Deployment {
    pub(super) fn check_expectation(
        &self,
        node: usize,
        expected: Expectation,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let zone = self.sites.zone_of(node);
        let runs = self.running(view).any(|(node, _)| self.sites.zone_of(node) == zone);
        let members = self.sites.members(zone).filter_map(|node| view.machine(node));
        let is_slow = members.clone().flat_map(|it| &it.databases).any(|it| it.is_verifying());
        match expected {
            Expectation::Started if is_slow => Ok(()),
            Expectation::Running | Expectation::Started => {
                let promise =
                    "after one incident, the program runs in the surviving or promoted zone";
                ensure(runs, promise, format_args!("it runs in zone {zone} by now"), "it does not")
            }
            Expectation::Here | Expectation::Elsewhere => {
                let is_here = self.running(view).next().map(|(at, _)| at == node);
                let found =
                    is_here.map(|it| if it { Expectation::Here } else { Expectation::Elsewhere });
                require("a program moves without waiting for its lease", &Some(expected), &found)
            }
            Expectation::Departed => {
                let is_up = self.zones[zone].records.is_up(self.sites.id(node));
                let has_ended = view.machine(node).is_some_and(Node::is_shut_down);
                ensure(has_ended, "a node shuts down in time", "it has ended", "it still runs")?;
                ensure(!is_up, "a node that shuts down says so", "it is down", "it is listed as up")
            }
            Expectation::Stopped => {
                let promise = "a program that is stopped, replaced or without a lease does not run";
                ensure(!runs, promise, format_args!("none runs in zone {zone} by now"), "one does")
            }
            Expectation::Unlisted => {
                let mut keys =
                    members.flat_map(|it| it.cluster().registry().items()).map(|it| it.key);
                let listed = keys.find(|key| key.starts_with(SERVICES.as_bytes()));
                require("the instances of an unreachable zone are withdrawn", &None, &listed)
            }
            Expectation::HandedOver => {
                self.check_expectation(node, Expectation::Running, view)?;
                let origin = self.zones[zone].claim.map(|claim| self.ledger.epochs[&claim].origin);
                require(
                    "a promotion beside a healthy primary is a switchover",
                    &Some(Origin::Handover),
                    &origin,
                )
            }
            Expectation::Released => {
                let marked = members.flat_map(|it| &it.databases).filter(|it| it.is_standby());
                require("a removed application leaves no standby replicas", &0, &marked.count())
            }
            Expectation::EveryCommit => {
                let claim = self.zones[1 - zone].claim.ok_or("the other zone is the primary")?;
                let checked = self.ledger.check_rows(claim, &members.flat_map(rows).collect());
                checked.map_err(|why| format!("after a clean shutdown, the standby zone's {why}"))
            }
        }
    }

    pub(super) fn remove(&mut self, cx: &mut HostCx<'_, Self>) {
        self.void = Some("void: a zone has removed the application");
        let key = Key::App(self.sites.singleton.clone()).text().into();
        cx.command(NodeCommand::Ask(Request::Change(Command::Delete {
            key,
            previous: None,
            fence: None,
        })));
    }

    /// Deletes the only replica of a database in its zone, or else hangs its disk.
    pub(super) fn fail_disk(&mut self, deleted: Option<usize>, cx: &mut HostCx<'_, Self>) {
        self.void = Some("void: a zone has lost its only disk");
        let delete = |database| NodeCommand::Damage(database, FileFault::Delete);
        cx.command(deleted.map_or(NodeCommand::HangDisk(u64::MAX), delete));
    }
}
