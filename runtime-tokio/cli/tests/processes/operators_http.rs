//! HTTP routes for counters, sets, history, mirrors and rollouts.

use std::fs;

use serde_json::json;

use crate::http::request;
use crate::process::{TestNode, quorate};

#[test]
fn counters_sets_and_history_work_over_http() {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0"]);
    let http = node.http();
    let send = |method: &str, path: &str, body: &str| {
        request(&http, method, &format!("/v1/stores/main/{path}"), &[], body)
    };
    assert_eq!(send("POST", "counters/a/visits", "{\"add\": 3}").body, "3");
    assert_eq!(send("POST", "counters?key=a/visits", "{\"set\": -7}").body, "-7");
    assert_eq!(send("POST", "counters/a/visits", "{\"add\": 1, \"set\": 2}").status, 400);
    let change = json!({ "add": ["x", { "hex": "ff" }, "y"] }).to_string();
    assert_eq!(send("POST", "sets/s", &change).status, 200);
    assert_eq!(send("POST", "sets/s", "{\"add\": [\"z\"], \"remove\": [\"none\"]}").status, 404);
    assert_eq!(send("POST", "sets/s", "{\"add\": [\"z\"], \"remove\": [\"z\"]}").status, 400);
    assert_eq!(send("POST", "sets/s", "{\"add\": [\"z\"], \"remove\": [\"x\"]}").status, 200);
    assert_eq!(send("GET", "keys/s", "").json(), json!(["y", "z", { "hex": "ff" }]));
    assert_eq!(send("POST", "counters/s", "{\"add\": 1}").status, 409, "it is a set");

    let versions = |path: &str| send("GET", path, "").json()["items"].as_array().unwrap().clone();
    assert!(versions("history/a/visits").len() >= 2);
    let last = versions("history/a/visits?limit=1");
    assert_eq!(versions("heads/a/visits")[0]["hash"], last[0]["hash"]);
    assert_eq!(send("GET", "history/nothing", "").status, 404);
}

#[test]
fn a_mirrors_operator_sees_what_it_holds_and_deletes_it() {
    let (owner, mut mirror) = (TestNode::up(), TestNode::new());
    let data = mirror.data.clone();
    mirror.start_as(|up| {
        let rest: Vec<_> = up.get_args().skip_while(|arg| *arg != "up").skip(1).collect();
        let mut command = quorate(&data, &["mirror", "serve", "--http", "127.0.0.1:0"]);
        command.args(rest);
        command
    });
    owner.run(&["put", "a", "1"]).ok();
    mirror.run(&["mirror", "trust", &owner.id]).ok();
    owner
        .run(&["mirror", "use", &format!("{}@{}", mirror.id, mirror.listens()), "--plaintext"])
        .ok();
    let http = mirror.http();
    let send =
        |method: &str, path: &str| request(&http, method, &format!("/v1/mirror{path}"), &[], "");

    let status = send("GET", "").json();
    assert_eq!(
        (&status["mirror"]["stores"], &status["owners"][0]["owner"]),
        (&json!(1), &json!(owner.id))
    );
    let store = status["stores"][0]["store"].as_str().unwrap().to_owned();
    let of_owner = send("GET", &format!("?owner={}", &owner.id[..12])).json();
    assert_eq!(
        (&of_owner["mirror"], &of_owner["stores"][0]["store"]),
        (&json!(null), &json!(store))
    );
    assert_eq!(send("GET", "?store=0000000000").status, 404);
    assert_eq!(
        send("POST", "/collection").json()["items"],
        json!([]),
        "nothing is evicted while there is space"
    );
    assert_eq!(send("DELETE", &format!("/stores/{}", &store[..12])).status, 400);
    // No access token permits deleting a mirrored store.
    let token = mirror.run(&["token", "create", "all"]).ok();
    let bearer = format!("Authorization: Bearer {}", token.trim());
    let at = format!("/v1/mirror/stores/{store}");
    assert_eq!(request(&http, "GET", "/v1/mirror", &[&bearer], "").status, 200);
    assert_eq!(request(&http, "DELETE", &at, &[&bearer], "").status, 403);
    let deleted = send("DELETE", &format!("/stores/{store}")).json();
    assert_eq!(
        (&deleted["store"], &deleted["returns"][0]["by"]),
        (&json!(store), &json!("trusted"))
    );
}

#[test]
fn rollout_status_is_served_over_http() {
    let mut node = TestNode::new();
    let config = node.data.join("../rollout.toml");
    let key = node.data.join("../1.nsec");
    let npub = node.run(&["rollout", "keys", "new", "--key", key.to_str().unwrap()]).ok();
    let text = format!(
        "network = \"n\"\nfollow = [\"{}\"]\nquorum = 1\n[artifact]\nsource = \"{{version}}\"\nplace = \"app\"\n\
         [action]\nrun = [\"/bin/true\"]\n",
        npub.trim()
    );
    fs::write(&config, text).unwrap();
    node.start_with(&["--http", "127.0.0.1:0", "--rollout", config.to_str().unwrap()]);
    let send = |path: &str| request(&node.http(), "GET", &format!("/v1/rollouts{path}"), &[], "");
    let status = send("").json();
    assert_eq!(
        (&status["network"], &status["maintainers"][0]["key"]),
        (&json!("n"), &json!(npub.trim()))
    );
    assert_eq!((send("/1.2.0").status, send("/latest").status), (404, 400));
}
