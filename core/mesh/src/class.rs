//! Priority scheduling of the frames queued for a peer.
//!
//! Membership and leadership messages must arrive promptly regardless of other traffic, so a link
//! has one queue per [`Class`]. Control frames go first. While both updates and bulk data are
//! queued, they share bytes at a ratio of four to one. Every class always makes progress; otherwise
//! two nodes that are busy writing to each other could each wait for a message that the other never
//! sends.
//!
//! A large frame takes seconds on a slow link. It is therefore sent in fragments, if the peer supports
//! them. Urgent frames pass between those, and so do small control frames unless it is one itself.
//!
//! A peer must accept messages of different classes in any order. The state machines do, because
//! the simulator reorders their messages. Messages that begin or end a conversation keep their
//! position, however: if a refusal overtook the entry that explains it, the peer would read only
//! the refusal.

use crate::mux;

/// The priority class of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Class {
    /// Never reordered with any other message: greetings and refusals.
    InOrder,
    /// Small, latency-sensitive messages: membership, leadership and consensus.
    Control,
    /// New entries and requests.
    #[default]
    Updates,
    /// Paginated transfers: old entries, snapshots and blobs.
    Bulk,
}

impl From<Class> for mux::Class {
    fn from(class: Class) -> mux::Class {
        match class {
            Class::InOrder | Class::Control => mux::Class::Control,
            Class::Updates => mux::Class::Updates,
            Class::Bulk => mux::Class::Bulk,
        }
    }
}
