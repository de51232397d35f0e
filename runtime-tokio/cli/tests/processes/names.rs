//! Node aliases, which are shown next to ids and accepted in their place.

use crate::process::TestNode;

#[tokio::test]
async fn an_alias_can_replace_a_node_id() {
    let (ada, ben) = (TestNode::up(), TestNode::up());
    ada.admit(&ben);
    ada.run(&["name", &ben.id, "ben"]).ok();
    ada.run(&["name", &ada.id[..10], "ada"]).ok();
    ada.synced().await;
    assert_eq!(ben.run(&["name"]).ok().lines().count(), 2);
    let status = ben.run(&["status"]).ok();
    assert!(status.contains(&format!("{} ada", &ada.id[..10])), "{status}");
    assert!(ada.run(&["peers"]).ok().contains("ben"));
    assert_eq!(ada.run(&["peers", "--json"]).ok().matches("ben").count(), 0, "programs get ids");
    ada.run(&["sync", "ben"]).ok();
    // An alias must be unique and must not look like an id.
    assert!(ada.run(&["name", &ada.id, "ben"]).refused(4).contains(&ben.id));
    for bad in ["a b", "deadbeef", "", "x/y"] {
        ada.run(&["name", &ben.id, bad]).refused(2);
    }
    ada.run(&["name", "ben", "benjamin"]).ok();
    ada.run(&["sync", "ben"]).refused(3);
    ada.run(&["invite", "benjamin"]).ok();
    ada.run(&["name", "benjamin", "--remove"]).ok();
    ada.run(&["sync", "benjamin"]).refused(3);
}

#[tokio::test]
async fn nodes_take_their_host_names_after_invite_and_join() {
    let start = |node: &mut TestNode, args: &[&str]| {
        node.start_as(|mut up| {
            up.env_remove("QUORATE_NO_AUTO_NAME").args(args);
            up
        });
    };
    let name_of = |node: &TestNode, id: &str| {
        let names = node.run(&["name"]).ok();
        names.lines().find_map(|line| Some(line.strip_prefix(id)?.trim().to_owned()))
    };
    let [mut ada, mut ben, mut cai, mut dan] = [(); 4].map(|()| TestNode::new());
    start(&mut ada, &["--node-name", "db"]);
    start(&mut ben, &[]);
    ada.admit(&ben);
    ada.until("Ben has named itself", |_| !ben.data.join("unnamed").exists()).await;
    ben.synced().await;
    assert_eq!(name_of(&ben, &ada.id).as_deref(), Some("db"));
    // A host name that looks like an id, as in a container, gets a suffix.
    let host = quorate_platform::host_name().unwrap();
    assert!(name_of(&ada, &ben.id).unwrap().starts_with(&host));

    // Stopped nodes join too. A name that is in use gets a suffix, and a given one stays.
    ada.admit(&cai);
    ada.admit(&dan);
    ada.run(&["name", &dan.id, "given"]).ok();
    for node in [&mut cai, &mut dan] {
        start(node, &["--node-name", "db"]);
        node.until("it has named itself", |_| !node.data.join("unnamed").exists()).await;
    }
    assert_eq!(name_of(&cai, &cai.id), Some(format!("db-{}", &cai.id[..4])));
    assert_eq!(name_of(&dan, &dan.id).as_deref(), Some("given"));

    // A name that was removed does not return with the next invitation.
    ada.run(&["name", "db", "--remove"]).ok();
    ada.admit(&TestNode::new());
    assert!(!ada.data.join("unnamed").exists());
    assert_eq!(name_of(&ada, &ada.id), None);
}
