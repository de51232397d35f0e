//! Quiescence check: once all replicas have caught up, no work may be pending. Each new field of
//! the state machine must be classified here.

use crate::Replication;
use crate::role::{Peer, Primary, Role};

impl Replication {
    /// Returns a description of some unfinished work. With healthy replicas and no writes, this
    /// soon returns `None`.
    #[must_use]
    pub fn waits_for(&self) -> Option<&'static str> {
        let Replication {
            fetching,
            role,
            peers,
            // Configuration and position, which are not pending work.
            config: _,
            state: _,
            lost: _,
            has_damaged_file: _,
            registered: _,
            last_fetch_id: _,
            last_primary_contact: _,
            // These are bounded in size.
            records: _,
            window: _,
        } = self;
        let last = self.stand().position.txid;
        let has_all = |peer: &Peer| {
            let Peer { last_fetch, round_trip_us, .. } = *peer;
            let idle = Peer { last_fetch, round_trip_us, ..Peer::default() };
            *peer == Peer { acked: Some(last), sent: last, ..idle }
        };
        match role {
            _ if fetching.is_some() => Some("pages"),
            Role::Copy => None,
            Role::Leading(_) => Some("the takeover"),
            Role::Primary(Primary { writing: Some(_), .. }) => Some("the registry"),
            Role::Primary(Primary { durable, commit_deadline, short, .. })
                if *durable < last || commit_deadline.is_some() || *short =>
            {
                Some("a commit")
            }
            Role::Primary(_) => (!peers.values().all(has_all)).then_some("a copy"),
        }
    }
}
