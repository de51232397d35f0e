//! Blobs on real disks and between real processes.

use std::fs;
use std::path::PathBuf;

use crate::http::request;
use crate::process::{Done, TestNode, quorate};

/// Returns `bytes` pseudorandom bytes.
fn random_bytes(seed: u64, bytes: usize) -> Vec<u8> {
    let mut state = seed;
    let mut next = || {
        state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        (state >> 56) as u8
    };
    (0..bytes).map(|_| next()).collect()
}

/// Returns the raw output of `quorate get`.
fn value(node: &TestNode, args: &[&str]) -> Vec<u8> {
    let output = quorate(&node.data, &[&["get"], args].concat()).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{:?}", Done::of(&output));
    output.stdout
}

/// Returns the paths of the node's complete blob files.
fn blob_files(node: &TestNode) -> Vec<PathBuf> {
    let files = fs::read_dir(node.data.join("content")).into_iter().flatten();
    let files = files.map(|file| file.unwrap().path());
    files.filter(|path| path.extension().is_none()).collect()
}

#[tokio::test]
async fn a_blob_is_readable_on_every_node_and_by_range() {
    let (mut ada, mut ben) = (TestNode::up(), TestNode::up());
    ada.admit(&ben);
    let film = random_bytes(1, 21_000_000);
    ada.run_with(&["put", "film", "-"], &film).ok();
    ada.run(&["put", "short", "as ever"]).ok();
    ben.synced().await;
    assert!(value(&ben, &["film"]) == film);
    assert!(
        value(&ben, &["film", "--range", "16777000-16778000"]) == film[16_777_000..=16_778_000]
    );
    // The reader and the prefetch may have shared some parts.
    let parts = &ben.status()["deduplication"]["blob_parts"];
    assert!(parts["hits"].as_u64() < parts["lookups"].as_u64(), "{parts}");
    assert!(ben.run(&["status"]).ok().contains(" blob parts ("));
    assert_eq!(value(&ben, &["short", "--range", "3-"]), b"ever");
    for (key, range) in [("short", "7-9"), ("film", "999000000-")] {
        let stderr = ben.run(&["get", key, "--range", range]).refused(2);
        assert!(stderr.contains("the range starts at"), "{stderr}");
    }
    let list = ben.run(&["list"]).ok();
    assert!(list.contains("21.0 MB"), "{list}");
    ben.until("Ben keeps it", |_| blob_files(&ben).len() == 1).await;

    // Ben has a local copy of the blob, which is readable without a running node.
    assert_eq!((ada.terminate(), ben.terminate()), (0, 0));
    assert!(value(&ben, &["film"]) == film);
    let export = ada.run(&["export"]);
    assert!(export.code == 4 && export.err.contains("`film`: it is too large"), "{export:?}");
    let (export, stranger) = (export.out, TestNode::new());
    let refused = stranger.run_with(&["import", "-"], export.as_bytes()).refused(4);
    assert!(refused.contains("`film` refers to a blob"), "{refused}");
    stranger.run(&["get", "film"]).refused(3);
    ada.run(&["delete", "film"]).ok();
    ada.run_with(&["import", "-"], export.as_bytes()).ok();
    assert!(value(&ada, &["film"]) == film, "the imported reference must resolve");
}

#[tokio::test]
async fn blobs_of_an_encrypted_store_are_encrypted_and_survive_kills() {
    let (mut ada, mut ben) = (TestNode::up(), TestNode::up());
    ada.run(&["store", "seal"]).ok();
    ada.admit(&ben);
    ben.until("Ben is a member", |status| status["standing"] == "active").await;
    let plaintext = b"known to few";
    let film = [&plaintext[..], &random_bytes(2, 9_000_000)].concat();
    ada.run_with(&["put", "film", "-"], &film).ok();
    let stored = fs::read(&blob_files(&ada)[0]).unwrap();
    assert!(stored.len() == film.len() && !stored.starts_with(plaintext), "it is encrypted");
    ben.synced().await;
    ben.kill();
    ben.start();
    ben.until("Ben keeps it after all", |_| blob_files(&ben).len() == 1).await;
    ada.kill();
    assert!(value(&ben, &["film"]) == film);

    // Reading a blob that no connected node has fails with an explanation.
    let mut cai = TestNode::up();
    ben.admit(&cai);
    cai.synced().await;
    ben.kill();
    fs::remove_dir_all(cai.data.join("content")).ok();
    cai.kill();
    cai.start();
    let refused = cai.run(&["get", "film"]).refused(5);
    assert!(refused.contains("no other node is connected"), "{refused}");
}

#[test]
fn blobs_and_ranges_work_over_http() {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0"]);
    let letter = |byte: &u8| char::from(b'a' + byte % 26);
    let song: String = random_bytes(3, 700_000).iter().map(letter).collect();
    let path = "/v1/stores/main/keys/song";
    let send = |method, headers: &[&str], body| request(&node.http(), method, path, headers, body);
    let put = send("PUT", &[], &song);
    assert_eq!(put.status, 200, "{put:?}");
    let got = send("GET", &[], "");
    assert!(got.status == 200 && got.body == song);
    assert_eq!(got.header("etag"), put.header("etag"));
    let part = send("GET", &["Range: bytes=299990-300009"], "");
    assert_eq!((part.status, &part.body[..]), (206, &song[299_990..300_010]));
    assert_eq!(part.header("content-range"), Some("bytes 299990-300009/700000"));
    let beyond = send("GET", &["Range: bytes=700000-"], "");
    assert_eq!((beyond.status, beyond.header("content-range")), (416, Some("bytes */700000")));
    assert_eq!(send("PUT", &["If-None-Match: *"], &song).status, 412);
    assert!(value(&node, &["song"]) == song.as_bytes());
}
