//! The directories of a ring's partitions.

use std::fs;

use super::Shop;
use super::commands::until_reported;
use crate::cluster::three;
use crate::process::TestNode;

/// Appends its node to a file in each partition that it gains.
const PROGRAM: &str = r#"exec python3 -c '
import os, socket
ring = socket.socket(socket.AF_UNIX)
ring.connect(os.environ["QUORATE_RING"])
for verb, partition, *_ in map(str.split, ring.makefile()):
    if verb == "own":
        with open(os.path.join(os.environ["QUORATE_PARTITIONS"], partition, "owners"), "a") as file:
            print(os.environ["QUORATE_NODE"], file=file)
    else:
        ring.sendall(f"released {partition}\n".encode())'"#;
const PARTITIONS: usize = 6;

/// Returns the files that `node` wrote last, among its partitions in `folder`.
fn owned(node: &TestNode, folder: &str) -> Vec<String> {
    let read = |it| {
        fs::read_to_string(node.data.join(format!("apps/shop/files/data/{folder}/{it}/owners")))
            .ok()
    };
    (0..PARTITIONS).filter_map(read).filter(|it| it.trim().ends_with(&node.id)).collect()
}

#[tokio::test]
async fn directories_move_with_their_partitions_and_are_discarded_only_on_request() {
    let ([ada, mut ben, cai], shop) = (three(), Shop::new());
    let place = |node: &TestNode, more: &str| {
        let ring =
            format!("mode = 'ring'\npartitions = {PARTITIONS}\npartition_data.path = 'data'");
        let file = shop.file(PROGRAM, &format!("{ring}\nplace.nodes = ['{}']\n{more}", node.id));
        ada.run(&["app", "apply", &file]).ok();
    };
    for node in [&ada, &ben] {
        place(node, "");
        ada.until_shop("it has all partitions", |_| owned(node, ".").len() == PARTITIONS).await;
    }
    assert!(owned(&ben, ".").iter().all(|it| it.starts_with(&ada.id)));
    let originals = || fs::read_dir(ada.data.join("apps/shop/files/data/.data")).unwrap().count();
    ada.until_shop("the originals are deleted", |_| originals() == 0).await;

    ben.kill();
    ada.until_shop("its lease has expired", |shop| shop["ring"]["unowned"] == PARTITIONS).await;
    place(&cai, "");
    until_reported(&ada, "is down; to start without the data").await;
    assert!(
        owned(&cai, ".").is_empty()
            && ada.run(&["app", "owner", "shop", "key"]).refused(5).contains("no owner")
    );
    place(&cai, "partition_data.discard_after = '1s'");
    ada.until_shop("they start empty", |_| owned(&cai, ".").len() == PARTITIONS).await;
    assert!(owned(&cai, ".").iter().all(|it| it.starts_with(&cai.id)));
    ben.start();
    ada.until_shop("the data is quarantined", |_| owned(&ben, ".quarantine").len() == PARTITIONS)
        .await;
}
