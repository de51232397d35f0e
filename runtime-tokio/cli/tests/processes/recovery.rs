//! Loss of voters: removed members, and a permanently lost quorum.

use std::time::Duration;

use serde_json::{Value as Json, json};

use crate::events::Stream;
use crate::http::request;
use crate::process::TestNode;
use crate::process::conditions::cluster_of;

/// Returns the JSON document that a command prints, whatever its exit code.
fn document(node: &TestNode, args: &[&str]) -> Json {
    let done = node.run(&[args, &["--json"]].concat());
    let text = if done.out.is_empty() { &done.err } else { &done.out };
    serde_json::from_str(text).unwrap_or_else(|_| panic!("one document: {done:?}"))
}

#[test]
fn a_cluster_of_two_survives_the_removal_of_one_voter() {
    for remover in [0, 1] {
        let nodes = cluster_of(2);
        let (stays, leaving) = (&nodes[0], &nodes[1]);
        stays.run(&["reg", "put", "k", "v"]).ok();
        let removed = match remover {
            0 => document(stays, &["remove", &leaving.id]),
            _ => document(leaving, &["remove", &leaving.id, "--leave"]),
        };
        assert_ne!(removed["votes"], json!(true), "{removed}");
        assert_eq!(stays.run(&["reg", "get", "k"]).ok(), "v");
        // Older manuals also call for `cluster remove`, which must still succeed.
        stays.run(&["cluster", "remove", &leaving.id]).ok();
        stays.run(&["cluster", "dissolve"]).ok();
        stays.run(&["cluster", "init"]).ok();
    }
}

/// The mesh's founder need not be a cluster member, and the node that it removes may be the leader.
#[tokio::test]
async fn a_removal_from_outside_of_the_cluster_takes_the_vote_as_well() {
    for removed in [0, 1] {
        let founder = TestNode::up();
        let two = [TestNode::up(), TestNode::up()];
        two.iter().for_each(|node| founder.admit(node));
        two[0].run(&["cluster", "init"]).ok();
        two[0]
            .until("it knows the other", |_| two[0].run(&["cluster", "add", &two[1].id]).code == 0)
            .await;
        founder.run(&["remove", &two[removed].id]).ok();
        let stays = &two[1 - removed];
        stays
            .until("it decides alone", |_| {
                let members = &document(stays, &["cluster", "status"])["members"];
                members.as_array().is_some_and(|members| members.len() == 1)
            })
            .await;
        stays.run(&["reg", "put", "k", "v"]).ok();
    }
}

#[tokio::test]
async fn one_node_recovers_from_a_lost_quorum() {
    let mut nodes = cluster_of(3);
    let written = document(&nodes[0], &["reg", "put", "kept", "for ever"]);
    for lost in [1, 2] {
        nodes[lost].kill();
    }
    let (ben, cai) = (nodes[1].id.clone(), nodes[2].id.clone());
    nodes[0]
        .until("the cluster has no leader", |_| {
            document(&nodes[0], &["cluster", "status"])["leader"].is_null()
        })
        .await;
    // Removing a voter needs a quorum, and the error suggests `cluster recover`.
    let stderr = nodes[0].run(&["remove", &ben]).refused(5);
    assert!(stderr.contains("cluster recover"), "{stderr}");
    let recover = |without: &[&str]| {
        let named = without.iter().flat_map(|node| ["--without", node]);
        let args: Vec<&str> = ["cluster", "recover"].into_iter().chain(named).collect();
        document(&nodes[0], &args)
    };
    // Recovery is refused while the other voters may merely be slow. After that, it lists the nodes
    // that it would drop.
    let mut others = [ben.clone(), cai.clone()];
    others.sort();
    while recover(&[])["gives_up"] != json!(others) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    for few in [&[&ben[..]][..], &[&ben, &ben], &[&cai]] {
        assert_eq!(recover(few)["gives_up"], json!(others));
    }
    assert_eq!(nodes[0].run(&["cluster", "recover", "--without", &ben[..7]]).code, 2);
    let recovered = recover(&[&ben[..10], &cai]);
    let revision = |document: &Json, field: &str| document[field].as_u64().unwrap_or_default();
    assert!(revision(&recovered, "revision") > revision(&written, "revision"), "{recovered}");

    let [ada, back, _] = &mut nodes[..] else { unreachable!("there are three") };
    assert_eq!(ada.run(&["reg", "get", "kept"]).ok(), "for ever");
    let lease = document(ada, &["reg", "lease", "grant"]);
    assert!(revision(&lease, "lease") > 1_000_000_000_000, "{lease}");
    // A dropped node that returns leaves the old cluster and can be added to the new one.
    back.start();
    back.until("Ben is in no cluster", |_| {
        document(back, &["cluster", "status"])["role"] == "outside"
    })
    .await;
    ada.run(&["cluster", "add", &ben]).ok();
    assert_eq!(back.run(&["reg", "get", "kept"]).ok(), "for ever");
}

/// The survivor was down for the last write, so the recovery undoes a change that a watcher has seen.
#[tokio::test]
async fn a_watch_does_not_resume_across_a_recovery() {
    let mut nodes = cluster_of(3);
    nodes[0].run(&["reg", "put", "colour", "old"]).ok();
    nodes[0].terminate();
    let put = || nodes[1].run(&["reg", "put", "colour", "lost"]);
    nodes[1].until("the other nodes commit a write", |_| put().code == 0).await;
    let seen = document(&nodes[1], &["reg", "get", "colour"])["mod_revision"].as_u64().unwrap();
    nodes[1..].iter_mut().for_each(TestNode::kill);
    nodes[0].start_with(&["--http", "127.0.0.1:0"]);
    let [ada, ben, cai] = &nodes[..] else { unreachable!("there are three") };
    let recover = ["cluster", "recover", "--without", &ben.id, "--without", &cai.id];
    ada.until("it recovers", |_| ada.run(&recover).code == 0).await;

    let refusal = ada.run(&["reg", "watch", "--from", &(seen + 1).to_string()]).refused(8);
    assert!(refusal.contains("may have undone changes"), "{refusal}");
    let mut events = Stream::open(&ada.http(), "/v1/registry/watch", &seen.to_string()).unwrap();
    assert_eq!(events.next().unwrap()["event"], "reset");
    assert_eq!(events.next().unwrap()["value"], "old");
}

#[tokio::test]
async fn two_recoveries_are_reported_and_the_remedy_reunites_them() {
    let mut nodes = cluster_of(2);
    nodes[0].run(&["reg", "put", "kept", "v"]).ok();
    nodes.iter_mut().for_each(TestNode::kill);
    for (survivor, lost) in [(0, 1), (1, 0)] {
        let lost = nodes[lost].id.clone();
        let node = &mut nodes[survivor];
        node.start();
        let recover = ["cluster", "recover", "--without", &lost];
        // The restarted node has not applied its log, but shows what it holds.
        let local = &document(node, &["cluster", "status"])["local"];
        assert!(
            local["keys"].as_u64() >= Some(1) && local["revision"].as_u64() > Some(0),
            "{local}"
        );
        node.until("it recovers", |_| {
            let done = node.run(&recover);
            assert!(done.code == 0 || done.err.contains("too early"), "{done:?}");
            done.code == 0
        })
        .await;
        node.kill();
    }
    nodes.iter_mut().for_each(|node| node.start_with(&["--http", "127.0.0.1:0"]));
    let get = |node: &TestNode, path| request(&node.http(), "GET", path, &[], "");
    for node in &nodes {
        node.until("it notices the split", |status| status["split"].is_string()).await;
        let doctor = node.run(&["doctor"]);
        assert!(doctor.code == 1 && doctor.out.contains("cluster dissolve"), "{doctor:?}");
        assert_eq!(get(node, "/readyz").status, 503);
        assert!(get(node, "/metrics").body.contains("quorate_check_failed{reason=\"split\"} 1"));
        assert!(get(node, "/console/status").body.contains("the cluster has split"));
    }

    let [kept, other] = &nodes[..] else { unreachable!("there are two") };
    other.until("it dissolves", |_| other.run(&["cluster", "dissolve"]).code == 0).await;
    kept.until("the split is over", |status| status["split"].is_null()).await;
    let outside = other.run(&["cluster", "status"]).ok();
    assert!(outside.contains("cluster add") && !outside.contains("cluster init"), "{outside}");
    kept.run(&["cluster", "add", &other.id]).ok();
    assert_eq!(other.run(&["reg", "get", "kept"]).ok(), "v");
    for node in &nodes {
        node.until("it is healthy", |_| node.run(&["doctor"]).code == 0).await;
        assert_eq!(get(node, "/readyz").status, 200);
    }
}

#[tokio::test]
async fn a_removed_node_is_no_target_and_its_name_is_free() {
    let mut nodes = cluster_of(3);
    let file = nodes[0].data.with_file_name("shop.toml");
    let definition = "name = \"shop\"\nrun = [\"sleep\", \"600\"]\n\
                      database.main = { path = \"main.db\", copies = 2 }\n";
    std::fs::write(&file, definition).unwrap();
    let apply = ["app", "apply", file.to_str().unwrap()];
    nodes[0].run(&apply).ok();
    let states = |shop: &Json| -> Vec<(String, String)> {
        let copies = shop["databases"][0]["copies"].as_array().into_iter().flatten();
        let text = |field: &Json| field.as_str().unwrap().to_owned();
        copies.map(|copy| (text(&copy["node"]), text(&copy["state"]))).collect()
    };
    let founder = nodes[0].id.clone();
    let replica = |shop: &Json| {
        states(shop).into_iter().find(|(node, state)| *node != founder && state != "behind")
    };
    let (old, _) =
        replica(&nodes[0].until_shop("it replicates", |it| replica(it).is_some()).await).unwrap();
    nodes.sort_by_key(|node| (node.id != founder, node.id == old));
    let [ada, heir, lost] = &mut nodes[..] else { unreachable!("there are three") };
    ada.run(&["name", &old, "n3"]).ok();
    lost.kill();
    ada.until("it is removed", |_| ada.run(&["remove", "n3"]).code == 0).await;

    let shop = ada.until_shop("it has a status", |shop| !states(shop).is_empty()).await;
    assert!(states(&shop).iter().all(|(node, state)| *node != old || state == "behind"), "{shop}");
    std::fs::write(&file, format!("{definition}place.nodes = [\"n3\"]\n")).unwrap();
    for command in [
        &["app", "move", "shop", "n3"][..],
        &["node", "drain", "n3"],
        &["node", "label", "n3", "disk=ssd"],
        &["cluster", "add", "n3"],
        &["cluster", "promote", "n3"],
        &["name", "n3", "ghost"],
        &apply,
    ] {
        let refusal = ada.run(command).refused(4);
        assert!(refusal.contains("was removed from the mesh"), "{command:?}: {refusal}");
    }
    assert!(ada.run(&["node", "cordon", &TestNode::new().id]).refused(4).contains("not a member"));
    assert!(!ada.run(&["name"]).out.contains("n3"));
    ada.run(&["name", &heir.id, "n3"]).ok();
    assert!(ada.run(&["app", "move", "shop", "n3"]).ok().contains("requested"));
}

#[test]
fn a_node_stops_when_its_data_directory_is_gone() {
    let [mut moved, mut emptied] = [TestNode::up(), TestNode::up()];
    std::fs::rename(&moved.data, moved.data.with_extension("old")).unwrap();
    std::fs::remove_file(emptied.data.join("log.redb")).unwrap();
    for node in [&mut moved, &mut emptied] {
        assert_ne!(node.ended(), 0);
        assert!(node.log().contains("deleted, moved or replaced"), "{}", node.log());
    }
}
