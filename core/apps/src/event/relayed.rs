//! Deduplicates the events of another zone. They are relayed by one of its nodes, and the next
//! relay can lag behind the previous one, for example after a partition.

use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;

use super::EventCursor;

/// Maximum number of publishers whose position is remembered. Each start of a node counts as one.
const MAX_PUBLISHERS: usize = 4_096;
quorate_machine::limit!(MAX_PUBLISHERS: usize, 8..=16);

/// The latest event that this node has received from each publisher in other zones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RelayedEvents {
    publishers: SortedMap<(NodeId, u64), Publisher>,
    received: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Publisher {
    next: u64,
    /// The value of `received` at its latest event.
    last_seen: u64,
}

impl RelayedEvents {
    /// Returns whether to deliver an event, given its [origin](super::Recent::origin) on `node`.
    pub fn accept(&mut self, node: NodeId, origin: EventCursor) -> bool {
        self.received += 1;
        let publisher = self.publishers.entry((node, origin.life)).or_default();
        let is_new = origin.next > publisher.next;
        publisher.next = publisher.next.max(origin.next);
        publisher.last_seen = self.received;
        if self.publishers.len() > MAX_PUBLISHERS::get() {
            let oldest = self.publishers.values().map(|it| it.last_seen).min();
            self.publishers.retain(|_, it| Some(it.last_seen) != oldest);
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_lived_publishers_do_not_displace_an_active_one() {
        let mut relayed = RelayedEvents::default();
        let mut accept = |life| relayed.accept(NodeId([0; 32]), EventCursor { life, next: 1 });
        for life in 0..=MAX_PUBLISHERS as u64 {
            assert!(accept(life) && !accept(0));
        }
        assert_eq!(relayed.publishers.len(), MAX_PUBLISHERS);
    }
}
