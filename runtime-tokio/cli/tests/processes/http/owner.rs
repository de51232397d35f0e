//! Only a request with the owner's token has the owner's rights.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use super::{STRANGER, place, request};
use crate::process::{TestNode, owner_header};

const HTTP: [&str; 2] = ["--http", "127.0.0.1:0"];
/// A route for the owner alone.
const TOKENS: &str = "/v1/stores/main/tokens";

fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {}", token.trim())
}

fn status(node: &TestNode, header: &str) -> u16 {
    request(&node.http(), "GET", TOKENS, &[header.trim()], "").status
}

#[test]
fn the_nodes_own_user_needs_a_token_on_loopback() {
    let mut node = TestNode::new();
    let refusal = node.run(&["up", "--http-auth", "owner"]).refused(2);
    assert!(refusal.contains("remove this setting"), "{refusal}");

    node.start_with(&["--http", "127.0.0.1:0", "--consul", "127.0.0.1:0", "--http-auth", "token"]);
    let owner = bearer(&node.run(&["token", "owner"]).ok());
    for (to, path) in [(node.http(), TOKENS), (node.told("consul"), "/v1/agent/self")] {
        assert_eq!(request(&to, "GET", path, &[STRANGER], "").status, 401, "{path}");
        assert_eq!(request(&to, "GET", path, &[&owner], "").status, 200, "{path}");
    }
}

#[test]
fn the_owners_token_lasts_until_it_is_replaced_and_the_listeners_until_a_restart() {
    let mut node = place();
    let file = node.data.join("owner.token");
    let (token, found) = (fs::read_to_string(&file).unwrap(), owner_header(&node.http()));
    for name in ["owner.token", "http.headers"] {
        assert_eq!(fs::metadata(node.data.join(name)).unwrap().mode() & 0o777, 0o600, "{name}");
    }
    assert_eq!([status(&node, &bearer(&token)), status(&node, &found)], [200, 200]);

    node.kill();
    node.start_with(&HTTP);
    assert_eq!([status(&node, &bearer(&token)), status(&node, &found)], [200, 401]);

    let found = owner_header(&node.http());
    let new = node.run(&["token", "owner", "--replace"]).ok();
    assert_eq!([status(&node, &bearer(&token)), status(&node, &found)], [401, 401]);
    assert_eq!(status(&node, &bearer(&new)), 200);
    assert_eq!(status(&node, &owner_header(&node.http())), 200);
    assert_eq!(fs::read_to_string(&file).unwrap().trim(), new.trim());
    let download = |headers: &[&str]| request(&node.http(), "GET", "/v1/backup", headers, "");
    assert!(download(&[]).body.contains("Quorate-Passphrase"));
    assert_eq!(download(&["Quorate-Passphrase: correct horse"]).status, 200);
    assert!(!node.log().contains("qro_"));

    node.kill();
    fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    node.start_with(&HTTP);
    assert_eq!(status(&node, &bearer(&new)), 401, "other users could read it");
}

#[test]
fn a_link_signs_in_once() {
    let node = place();
    let link = node.run(&["console", "--no-browser"]).ok();
    let (page, code) = link.split_once("#code=").unwrap();
    assert_eq!(page, format!("http://{}/console/", node.http()));
    assert_eq!(status(&node, &bearer(code)), 401, "a code is no token");

    let sign_in =
        |code: &str| request(&node.http(), "POST", "/console/sign-in", &[&bearer(code)], "");
    assert_eq!(sign_in("0123").status, 401);
    let answer = sign_in(code).json();
    assert_eq!(status(&node, &bearer(answer["token"].as_str().unwrap())), 200);
    assert_eq!(sign_in(code).status, 401);
}
