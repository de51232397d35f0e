//! LAN discovery: nodes find each other after their addresses change.

use std::fs;

use crate::machines::Lan;
use crate::network::may_unshare;
use crate::process::TestNode;

#[tokio::test]
async fn a_ticket_is_enough_on_a_lan_though_its_address_leads_nowhere_any_more() {
    if !may_unshare() {
        return;
    }
    let (lan, mut ada, mut ben) = (Lan::new(), TestNode::new(), TestNode::new());
    for node in [&ada, &ben] {
        fs::write(node.data.join("quorate.toml"), "lan = true\n").unwrap();
    }
    lan.start_node(1, &mut ada);
    ada.run(&["put", "k", "v"]).ok();
    let ticket = ada.run(&["invite", &ben.id]).ok();
    // Ada changes address before Ben uses the ticket.
    ada.kill();
    lan.start_node(2, &mut ada);
    lan.start_node(3, &mut ben);
    ben.run(&["join", ticket.trim()]);
    ben.until("he has found her", |_| ben.run(&["get", "k"]).out == "v").await;

    // Both nodes change address while both are down.
    ada.kill();
    ben.kill();
    lan.start_node(3, &mut ada);
    lan.start_node(1, &mut ben);
    ada.run(&["put", "k", "w"]).ok();
    ben.until("they have found each other", |_| ben.run(&["get", "k"]).out == "w").await;
}

#[test]
fn lan_discovery_rejects_a_loopback_listener() {
    let node = TestNode::new();
    let up = node.run(&["up", "--listen", "127.0.0.1:0", "--http", "off", "--lan"]);
    assert!(up.code == 7 && up.err.contains("reachable only from this machine"), "{up:?}");
}
