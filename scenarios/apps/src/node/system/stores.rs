//! The clients of each zone's main and secondary store, and what they are promised: no chain forks,
//! no acknowledged write is lost, and in the end all members can write and have the same entries.

use quorate_core::store::Change;
use quorate_sim::{HostCx, View};

use super::Deployment;
use crate::node::host::NodeCommand;
use crate::server::{Event, MAIN, Request, SECONDARY, has};

/// Clients write to this few keys, so that their writes conflict.
const KEYS: u64 = 4;

fn request(request: Request, cx: &mut HostCx<'_, Deployment>) {
    cx.command(NodeCommand::Stores(Box::new(request)));
}

impl Deployment {
    /// Takes the next step of `invite` and `store create`. Returns whether none is left.
    pub(super) fn set_up_stores(&self, zone: usize, cx: &mut HostCx<'_, Self>) -> bool {
        let Some(server) = cx.view().machine(cx.node()).and_then(|it| it.stores.as_deref()) else {
            return true;
        };
        let Some(main) = server.writable(MAIN) else { return server.is_declared() };
        let members = self.sites.members(zone).map(|node| self.sites.id(node));
        let guests = members.filter(|node| !main.membership().is_active(node));
        let invitations: Vec<_> = guests.map(|node| Change::Invite { node }).collect();
        if !invitations.is_empty() {
            request(Request::Write(MAIN, invitations), cx);
        } else if server.is_declared() {
            return true;
        } else {
            request(Request::Create, cx);
        }
        false
    }

    pub(super) fn put(&self, store: usize, cx: &mut HostCx<'_, Self>) {
        if !self.sites.keys.is_empty() {
            let (key, value) = (format!("k{}", cx.rng().below(KEYS)), cx.now().0.to_string());
            let put = Change::Put { key: key.into(), value: value.into() };
            request(Request::Write(store, vec![put]), cx);
        }
    }

    pub(super) fn on_store_event(
        &mut self,
        event: Event,
        cx: &mut HostCx<'_, Self>,
    ) -> Result<(), String> {
        match event {
            Event::Read(store, bodies) => request(Request::Node(store, bodies), cx),
            Event::Acknowledged(store, write) => {
                cx.mark(["wrote to the main store", "wrote to the secondary store"][store]);
                self.zones[self.sites.zone_of(cx.node())].writes[store].push(write);
            }
            Event::Forked(author) => {
                return Err(format!("a chain must never fork, but that of {author:?} did"));
            }
            Event::Mark(mark) => cx.mark(mark),
            Event::Cluster(_) => unreachable!("the node executes its cluster's events"),
        }
        Ok(())
    }

    pub(super) fn check_stores(&self, zone: usize, view: &View<'_, Self>) -> Result<(), String> {
        if self.sites.keys.is_empty() {
            return Ok(());
        }
        for (index, name) in [(MAIN, "main"), (SECONDARY, "secondary")] {
            let mut digest = None;
            for node in self.sites.members(zone) {
                let store = view.machine(node).and_then(|it| it.stores.as_ref()?.writable(index));
                let store = store.ok_or_else(|| {
                    format!(
                        "every member must be able to write to the {name} store: node {node} cannot"
                    )
                })?;
                let mut writes = self.zones[zone].writes[index].iter();
                if let Some(lost) = writes.find(|write| !has(store, write)) {
                    return Err(format!(
                        "an acknowledged write to the {name} store must survive: node {node} is missing {lost:?}"
                    ));
                }
                if *digest.get_or_insert_with(|| store.digest()) != store.digest() {
                    return Err(format!("the {name} store must converge: node {node} differs"));
                }
            }
        }
        Ok(())
    }
}
