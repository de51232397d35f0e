//! What a copy keeps once all have everything: nothing that waits. Whoever adds a field says here what is in it then.

use crate::Replication;
use crate::role::{Peer, Primary, Role};

impl Replication {
    /// Something that it has begun and not ended. Where all is well and nobody writes, there is soon nothing.
    #[must_use]
    pub fn waits_for(&self) -> Option<&'static str> {
        let Replication {
            fetching,
            role,
            peers,
            // What it is, and where it stands.
            config: _,
            kept: _,
            lost: _,
            registered: _,
            tickets: _,
            fed: _,
            // Each has a limit.
            records: _,
            window: _,
        } = self;
        let last = self.stand().position.txid;
        let has_all = Peer { acked: Some(last), sent: last, ..Peer::default() };
        match role {
            _ if fetching.is_some() => Some("pages"),
            Role::Copy => None,
            Role::Leading(_) => Some("its turn"),
            Role::Primary(Primary { writing: Some(_), .. }) => Some("the registry"),
            Role::Primary(Primary { durable, patience, short, .. })
                if *durable < last || patience.is_some() || *short =>
            {
                Some("a commit")
            }
            Role::Primary(_) => peers.values().any(|peer| *peer != has_all).then_some("a copy"),
        }
    }
}
