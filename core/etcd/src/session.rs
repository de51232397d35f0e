//! Fences this node's writes. etcd may execute a request long after its client has given up, so each
//! write requires that the node's own key is still at a certain revision, its *epoch*. Writing that
//! key again makes all earlier writes fail.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_cluster::cluster::ClusterId;
use quorate_machine::Cx;
use rand_core::Rng;

use crate::api::{Call, Compare, Op, Outcome, Txn};
use crate::connection::Outbox;
use crate::records::{self, CLUSTER};

#[derive(Clone, Debug, Default)]
pub(crate) struct Session {
    /// `None` until the node's key has been written again.
    pub(crate) epoch: Option<u64>,
    /// The call that writes it.
    pub(crate) call: Option<u64>,
}

impl Session {
    /// Begins a new epoch if one is needed. The first node also creates the cluster.
    pub(crate) fn poll(&mut self, cx: &Cx, out: &mut Outbox) {
        if self.epoch.is_some() || self.call.is_some() {
            return;
        }
        let mut id = ClusterId([0; 16]);
        cx.random("cluster id").fill_bytes(&mut id.0);
        let create = Op::Put { key: CLUSTER, value: records::encode_cluster(id), lease: None };
        let register = Op::Put { key: records::node_key(cx.me), value: Bytes::new(), lease: None };
        self.call = Some(out.call(Call::Txn(Txn {
            compare: vec![Compare::unchanged(CLUSTER, 0)],
            then: vec![create, register.clone()],
            otherwise: vec![register],
        })));
    }

    /// Makes sure that no write of `epoch` takes effect after any later one.
    pub(crate) fn end(&mut self, epoch: u64) {
        self.epoch.take_if(|current| *current == epoch);
    }

    /// Makes `txn` fail once `epoch` has ended.
    pub(crate) fn guard(cx: &Cx, epoch: u64, mut txn: Txn) -> Txn {
        let own = records::node_key(cx.me);
        txn.compare.push(Compare::unchanged(own.clone(), epoch));
        bug!(lost_writes_not_fenced => txn.compare.truncate(txn.compare.len() - 1));
        txn.otherwise.push(Op::get(own));
        txn
    }

    /// Removes what [`guard`](Self::guard) added to the outcomes of a failed transaction. Returns
    /// whether its epoch had ended.
    pub(crate) fn had_ended(epoch: u64, outcomes: &mut Vec<Outcome>) -> bool {
        outcomes.pop().as_ref().and_then(Outcome::item).is_none_or(|it| it.mod_revision != epoch)
    }
}
