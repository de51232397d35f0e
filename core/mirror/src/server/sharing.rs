//! Exports a mirror's [grants](crate::grants), and applies those of its predecessor and of the other
//! mirrors of its bucket.

use alloc::vec::Vec;

use quorate_machine::NodeId;

use super::Server;
use crate::StepContext;
use crate::accounting::{Lease, MirroredStore};
use crate::grants::{Admissions, LeasedStore, Leases};
use crate::message::Body;

impl Server {
    pub(crate) fn admissions(&self) -> Admissions {
        let members =
            self.members.iter().filter(|member| self.accounting.account(member).is_some());
        Admissions {
            trusted: self.accounting.trusted().clone(),
            tokens: self.tokens.clone(),
            members: members.copied().collect(),
        }
    }

    pub(crate) fn leases(&self, at_ms: u64) -> Leases {
        let with_quota =
            |(owner, lease)| Some((owner, lease, self.accounting.account(&owner)?.quota_bytes));
        let export = |store: &MirroredStore| LeasedStore {
            founding: store.founding,
            contacts: store.contacts.clone(),
            leases: store.owners().filter_map(with_quota).collect(),
        };
        let leased =
            self.accounting.stores().map(|(_, store)| store).filter(|store| store.is_leased());
        Leases { at_ms, stores: leased.map(export).collect() }
    }

    /// Each lease gets the time that it had left when it was exported, so none ends early.
    pub(super) fn take_over(
        &mut self,
        step: &mut StepContext<'_>,
        admissions: Admissions,
        leases: Leases,
    ) {
        for (node, trust) in admissions.trusted {
            self.record(step, Body::Trusted { node, trust });
        }
        let mut stores = Vec::new();
        for LeasedStore { founding, contacts, leases: of_store } in leases.stores {
            let store = founding.store();
            self.record(step, Body::Store { founding, contacts });
            for (owner, lease, quota_bytes) in of_store {
                let left_ms = lease.until_ms.saturating_sub(leases.at_ms);
                let lease = Lease { until_ms: step.ms().saturating_add(left_ms), ..lease };
                self.record(step, Body::Lease { store, owner, lease, granted: Some(quota_bytes) });
            }
            stores.push(store);
        }
        // A store's limit depends on its owner's other stores.
        for store in stores {
            self.serve_store(step, &store, Vec::new());
        }
    }

    pub(super) fn share(&mut self, step: &StepContext<'_>, others: &[(NodeId, Admissions)]) {
        self.shared.clear();
        for (mirror, admissions) in others {
            for (owner, trust) in admissions.owners(step.cx.wall) {
                self.shared.entry(owner).or_insert((*mirror, trust));
            }
        }
    }

    pub(crate) fn shared_owners(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.shared.iter().map(|(owner, (mirror, _))| (*owner, *mirror))
    }
}
