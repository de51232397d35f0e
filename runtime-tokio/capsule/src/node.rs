//! Recording a node's state machine.

use std::sync::Arc;

use quorate_node::Node;
use quorate_store::identity::Tape;

use crate::machine::Recordable;

impl Recordable for Node {
    const NAME: &'static str = "node";

    fn attach(&mut self, tape: &Arc<dyn Tape>) {
        self.set_tape(tape);
    }

    fn describe(&self) -> Vec<(&'static str, String)> {
        let (status, cluster) = (self.status(), self.cluster().status());
        let open = self.peers().into_iter().filter(|peer| peer.open);
        let peers: Vec<String> = open.map(|peer| peer.node.short().to_string()).collect();
        let (held, orphans, gaps) = (status.held, status.orphans, status.gaps);
        let mut lines = vec![
            ("peers", if peers.is_empty() { "none".to_owned() } else { peers.join(", ") }),
            ("store", format!("{held} entries, {orphans} orphans, {gaps} gaps")),
            ("writable", status.writable.to_string()),
        ];
        if cluster.cluster.is_some() {
            let leader = cluster.leader.map_or("none".to_owned(), |node| node.short().to_string());
            let (last, commit, applied) = (cluster.last, cluster.commit, cluster.applied);
            lines.extend([
                ("role", format!("{:?}", cluster.role)),
                ("leader", format!("{leader}, ballot {}", cluster.ballot.number)),
                ("log", format!("last {last}, committed {commit}, applied {applied}")),
                ("registry", format!("{} keys, {} leases", cluster.keys, cluster.leases)),
            ]);
        }
        lines
    }
}
