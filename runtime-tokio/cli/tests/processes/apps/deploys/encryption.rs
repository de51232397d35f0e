//! Only the nodes that can read secrets can read an artifact, and every restore still gets its program.

use std::fs;
use std::path::Path;

use crate::apps::Shop;
use crate::cluster::three;
use crate::process::{TestNode, external_registry};
use crate::stores::until_done;

const PASSWORD: &str = "correct-horse-battery";
/// The size of a file that makes the artifact's blob larger than the other files of a new node.
const FILLER_BYTES: usize = 3 << 20;

/// Writes an application whose artifact has a password, and returns the path of its definition.
fn write_project(shop: &Shop) -> String {
    let site = shop.home.path().join("site");
    fs::create_dir(&site).unwrap();
    fs::write(site.join(".env"), PASSWORD).unwrap();
    fs::write(site.join("filler"), vec![b'x'; FILLER_BYTES]).unwrap();
    shop.file("echo $QUORATE_NODE $(cat .env) >> $NOTES; exec sleep 999", "artifact = 'site'")
}

/// Waits until the program has read the password on `node`, and forgets that.
async fn until_run_on(node: &TestNode, shop: &Shop) {
    let line = format!("{} {PASSWORD}\n", node.id);
    let has_run = || fs::read_to_string(shop.notes()).is_ok_and(|it| it.contains(&line));
    node.until_shop("it has read its artifact", |it| it["state"] == "ready" && has_run()).await;
    fs::remove_file(shop.notes()).unwrap();
}

fn any_file(path: &Path, is_wanted: &dyn Fn(&[u8]) -> bool) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|it| any_file(&it.path(), is_wanted)),
        Err(_) => path.is_file() && fs::read(path).is_ok_and(|bytes| is_wanted(&bytes)),
    }
}

fn has_password(node: &TestNode) -> bool {
    any_file(&node.data, &|bytes| bytes.windows(PASSWORD.len()).any(|it| it == PASSWORD.as_bytes()))
}

fn stored_artifacts(node: &TestNode) -> String {
    node.run(&["--json", "list", ".quorate/encrypted-artifact/"]).out
}

/// Returns a cluster in which only the first node runs applications.
fn one_runner_and_two_members() -> [TestNode; 3] {
    let mut nodes = three();
    for node in &mut nodes[1..] {
        node.kill();
        node.start_as(|mut up| {
            up.env_remove("QUORATE_APPS");
            up
        });
    }
    nodes
}

#[tokio::test]
async fn a_member_has_only_the_ciphertext_until_it_runs_applications() {
    let [ada, mut ben, cai] = one_runner_and_two_members();
    let shop = Shop::new();
    let file = write_project(&shop);
    let apply = ["app", "apply", file.as_str()];
    until_done(&ada, &apply, |done| done.code == 0).await;
    until_run_on(&ada, &shop).await;
    let stored = stored_artifacts(&ada);
    assert_eq!(stored.lines().count(), 1, "{stored}");

    for member in [&ben, &cai] {
        member.synced().await;
        let has_blob = || any_file(&member.data.join("content"), &|it| it.len() > FILLER_BYTES);
        member.until("it has fetched the blob", |_| has_blob()).await;
    }
    assert!(cai.run(&apply).ok().contains("is unchanged"));
    assert_eq!(stored_artifacts(&cai), stored, "nothing is uploaded");
    assert_eq!([&ada, &ben, &cai].map(has_password), [true, false, false]);

    ben.kill();
    ben.start();
    until_done(&ada, &["app", "move", "shop", &ben.id], |done| done.code == 0).await;
    until_run_on(&ben, &shop).await;
    assert!(!has_password(&cai));

    let keys = || ada.run(&["--json", "reg", "list", ".quorate/secret/value/"]).out;
    assert!(keys().contains("artifact/shop/"), "{}", keys());
    ada.run(&["app", "remove", "shop"]).ok();
    assert_eq!([stored_artifacts(&ada), keys()], ["", ""]);
}

#[tokio::test]
async fn a_backup_by_a_member_without_secrets_restores_the_program() {
    if external_registry().is_some() {
        return;
    }
    let [ada, ben, cai] = one_runner_and_two_members();
    let shop = Shop::new();
    let file = write_project(&shop);
    until_done(&ada, &["app", "apply", &file], |done| done.code == 0).await;
    until_run_on(&ada, &shop).await;
    let backup = shop.home.path().join("all.backup");
    let backup = backup.to_str().unwrap();
    cai.synced().await;
    cai.backup(&["create", backup]).ok();
    assert!(!has_password(&cai));
    drop((ada, ben, cai));

    let mut new = TestNode::new();
    new.start();
    new.backup(&["restore", backup]).ok();
    until_run_on(&new, &shop).await;

    // The store outlives the registry, which had the key.
    new.run(&["app", "stop", "shop"]).ok();
    new.run(&["cluster", "dissolve"]).ok();
    new.run(&["cluster", "init"]).ok();
    new.kill();
    new.start();
    new.backup(&["restore", backup, "--app", "shop"]).ok();
    until_run_on(&new, &shop).await;
}
