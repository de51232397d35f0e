//! Supervision of real programs: graceful stops, the causes of failed health checks, followed logs and `app show`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::Stdio;

use serde_json::Value as Json;

use super::Shop;
use crate::process::{TestNode, quorate};

fn cluster_of_one() -> (TestNode, Shop) {
    (super::commands::alone(), Shop::new())
}

/// A start script without `exec`, above two servers that need time to stop. One of them leaves the process group.
const START_SCRIPT: &str = r#"
server='trap "sleep 0.5; touch $NOTES.$0.saved; exit" TERM; touch $NOTES.$0; while :; do sleep 0.05; done'
setsid sh -c "$server" detached &
sh -c "$server" child
true
"#;

#[tokio::test]
async fn servers_behind_a_start_script_get_their_grace_period() {
    let (node, shop) = cluster_of_one();
    node.run(&["app", "apply", &shop.file(START_SCRIPT, "stop_within = \"1m\"")]).ok();
    let exist =
        |names: [&str; 2]| names.iter().all(|name| shop.notes().with_extension(name).exists());
    node.until_shop("both servers run", |_| exist(["child", "detached"])).await;
    node.run(&["app", "stop", "shop"]).ok();
    node.until_shop("stopped", |shop| shop["state"] == "stopped").await;
    assert!(exist(["child.saved", "detached.saved"]), "{}", node.log());
    let log = node.log();
    assert!(!log.contains("is being killed") && !log.contains("halting it"), "{log}");
}

#[tokio::test]
async fn the_cause_of_a_failed_health_check_reaches_status_services_and_doctor() {
    let (node, shop) = cluster_of_one();
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let (home, health) = (shop.home.path().display(), shop.home.path().join("health"));
    let script = format!("exec python3 -m http.server {port} --bind 127.0.0.1 --directory {home}");
    let more = format!(
        "ready = \"http://127.0.0.1:{port}/health\"\ncheck = {{ every = \"200ms\", within = \"20s\", failures = 10000 }}\n\
         service.web = {{ port = {port} }}"
    );
    node.run(&["app", "apply", &shop.file(&script, &more)]).ok();
    let says_404 = |state: &'static str| {
        move |shop: &Json| shop["state"] == state && shop.to_string().contains("status 404")
    };
    let prints_404 = |args: &[&str]| node.run(args).out.contains("status 404");
    node.until_shop("the start explains its wait", says_404("starting")).await;
    assert!(prints_404(&["app", "status"]) && prints_404(&["doctor"]));

    fs::write(&health, "ok").unwrap();
    let is_healthy = |shop: &Json| shop["state"] == "ready" && shop["warnings"].is_null();
    node.until_shop("healthy", is_healthy).await;
    fs::remove_file(&health).unwrap();
    node.until_shop("a ready program fails its check", says_404("ready")).await;
    node.until_shop("the service shows the failed check", |_| {
        prints_404(&["service", "find", "web"])
    })
    .await;
    assert!(prints_404(&["app", "status"]) && prints_404(&["doctor"]));
    fs::write(&health, "ok").unwrap();
    node.until_shop("healthy again", is_healthy).await;
}

#[tokio::test]
async fn a_followed_log_has_every_line_of_a_burst() {
    let (node, shop) = cluster_of_one();
    let script =
        r#"echo begun; until [ -e "$NOTES" ]; do sleep 0.05; done; seq 20000; exec sleep 1000"#;
    node.run(&["app", "apply", &shop.file(script, "")]).ok();
    node.until_shop("it has begun", |_| node.run(&["app", "logs", "shop"]).out == "begun\n").await;
    let mut follower = quorate(&node.data, &["app", "logs", "shop", "--follow"]);
    let mut follower = follower.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "begun");
    fs::write(shop.notes(), "").unwrap();
    let mismatch = (1..=20_000).zip(&mut lines).find(|(number, line)| number.to_string() != *line);
    let is_alive = follower.try_wait().unwrap().is_none();
    follower.kill().unwrap();
    follower.wait().unwrap();
    assert_eq!((mismatch, is_alive), (None, true));
}

#[tokio::test]
async fn a_followed_log_shows_a_line_that_has_no_end() {
    let (node, shop) = cluster_of_one();
    node.run(&["app", "apply", &shop.file("printf 'Password:'; exec sleep 1000", "")]).ok();
    let has_asked = |_: &_| node.run(&["app", "logs", "shop"]).out.starts_with("Password:");
    node.until_shop("it has asked", has_asked).await;
    let mut follower = quorate(&node.data, &["app", "logs", "shop", "--follow"]);
    let mut follower = follower.stderr(Stdio::piped()).spawn().unwrap();
    let note = BufReader::new(follower.stderr.take().unwrap()).lines().next();
    follower.kill().unwrap();
    follower.wait().unwrap();
    let note = note.unwrap().unwrap();
    assert!(note.ends_with("no end yet: Password:"), "{note}");
}

#[test]
fn waiting_for_a_stopped_application_is_refused() {
    let (node, shop) = cluster_of_one();
    let apply = ["app", "apply", "--wait", &shop.file("exec sleep 1000", "")];
    node.run(&apply).ok();
    node.run(&["app", "stop", "shop"]).ok();
    let refused = node.run(&apply);
    assert_eq!(refused.code, 4, "{}", refused.err);
    assert!(refused.err.contains("stopped by an operator"), "{}", refused.err);
}

#[test]
fn a_shown_definition_is_applied_unchanged() {
    let (node, shop) = cluster_of_one();
    node.run(&["app", "show", "shop"]).refused(3);
    let more = format!("place.nodes = [\"{}\"]\nservice.web.port = 80", &node.id[..10]);
    node.run(&["app", "apply", &shop.file("exec sleep 1000", &more)]).ok();
    let definition = node.run(&["app", "show", "shop"]).ok();
    let applied = node.run_with(&["app", "apply", "-"], definition.as_bytes()).ok();
    assert!(applied.contains("is unchanged"), "{applied}\n{definition}");
    assert!(node.run(&["node", "cordon", "alpha"]).refused(3).contains("quorate name"));
}
