//! Rollouts with a real node process and real Nostr relays, for five maintainers with a signature
//! quorum of three.

#[path = "../../../../runtime-tokio/cli/tests/processes/process.rs"]
mod process;
mod support;

use std::fs;
use std::path::PathBuf;

use nostr_relay_builder::LocalRelay;
use nostr_relay_builder::builder::{RelayBuilderNip42, RelayBuilderNip42Mode};
use process::{Done, TestNode};
use quorate_core::quorum::nostr::Event;
use quorate_core::quorum::report::{KIND, SignedReport, Status};
use quorate_core::quorum::signal::{Artifact, Proposal};
use quorate_runtime_tokio::rollout::keys::{npub, nsec};
use quorate_runtime_tokio::rollout::relay::{Incoming, Outcome, Pool, Settings};
use serde_json::Value as Json;
use sha2::{Digest, Sha256};
use support::*;
use tokio::sync::mpsc;

/// A node that receives votes only through Nostr relays, and a client that observes those relays.
struct Site {
    place: TestNode,
    home: tempfile::TempDir,
    relays: Vec<String>,
    maintainers: Pool,
    watcher: Pool,
    seen: mpsc::Receiver<Incoming>,
}

impl Site {
    /// Creates the fixture without starting the node.
    fn at(relays: &[&str]) -> Site {
        let (place, home) = (TestNode::new(), tempfile::tempdir().unwrap());
        let follow: Vec<String> =
            keys(1..=5).iter().map(|key| format!("{:?}", npub(key))).collect();
        let settings = format!(
            "network = \"{NETWORK}\"\nfollow = [{}]\nquorum = 3\ncarriers = [\"relays\"]\n\
             relays = {relays:?}\ncheck_interval = \"1s\"\nkey = \"node.nsec\"\n\
             [artifact]\nsource = \"{{version}}\"\nplace = \"app\"\n\
             [action]\nrun = [\"/bin/sh\", \"-c\", \"echo $QUORATE_ROLLOUT_VERSION >> noted\"]\n",
            follow.join(", ")
        );
        fs::write(home.path().join("rollout.toml"), settings).unwrap();
        keep(&home.path().join("node.nsec"), &nsec(&key(9)));
        let maintainers = publisher(relays, Some(key(1)));
        let (watcher, seen) = pool(Settings { key: Some(key(1)), ..settings_of(relays) });
        let relays = relays.iter().map(|url| (*url).to_owned()).collect();
        Site { place, home, relays, maintainers, watcher, seen }
    }

    fn started(mut self) -> Site {
        self.start();
        self
    }

    fn start(&mut self) {
        let config = self.file("rollout.toml");
        let home = self.home.path().to_owned();
        self.place.start_as(|mut up| {
            up.arg("--rollout").arg(&config).current_dir(home);
            up
        });
    }

    fn file(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Writes an artifact to the node's source directory.
    fn release(&self, version: &str, bytes: &[u8]) {
        fs::write(self.file(version), bytes).unwrap();
    }

    /// Publishes votes for `proposal` by the maintainers `who`, with the timestamp `at`.
    async fn sign(&self, who: &[u8], proposal: &Proposal, at: u64) {
        for n in who {
            let published = self.maintainers.publish(&signal(*n, proposal, at)).await;
            let taken = published.iter().all(|it| matches!(it.outcome, Outcome::Accepted(_)));
            assert!(taken, "{published:?}");
        }
    }

    fn standing(&self) -> Json {
        serde_json::from_str(&self.place.run(&["rollout", "status", "--json"]).ok()).unwrap()
    }

    /// Polls until the status of `version` satisfies `wanted`, and returns it.
    async fn until(&self, version: &str, wanted: impl Fn(&Json) -> bool) -> Json {
        let last = std::cell::RefCell::new(Json::Null);
        let seen = |_: &Json| {
            let standing = self.standing();
            let mut all = standing["proposals"].as_array().unwrap().iter();
            last.replace(all.find(|one| one["version"] == version).cloned().unwrap_or_default());
            wanted(&last.borrow())
        };
        self.place.until(&format!("{version} as wanted ({})", self.place.log()), seen).await;
        last.into_inner()
    }

    async fn ended(&self, version: &str, outcome: &str) {
        self.until(version, |it| it["outcome"]["outcome"] == outcome).await;
    }

    async fn votes(&self, version: &str, count: usize) {
        let counted = |it: &Json| it["signed_by"].as_array().is_some_and(|all| all.len() == count);
        self.until(version, counted).await;
    }

    /// Waits for this node's report on `version` to appear on the relays.
    async fn report(&mut self, version: &str) -> SignedReport {
        loop {
            let event = Event::from_json(&next(&mut self.seen).await.event).unwrap();
            if event.kind == KIND {
                let signed = SignedReport::parse(&event).unwrap();
                if signed.report.version.to_string() == version {
                    assert_eq!(signed.report.node.to_string(), self.place.id);
                    return signed;
                }
            }
        }
    }

    /// Returns the lines that the action has recorded, one per run.
    fn noted(&self) -> Vec<String> {
        let text = fs::read_to_string(self.file("noted")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }
}

fn settings_of(relays: &[&str]) -> Settings {
    settings(relays, keys(1..=5))
}

/// Writes a file with mode 0600.
fn keep(path: &std::path::Path, text: &str) {
    use std::os::unix::fs::PermissionsExt;
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}

fn of(version: &str, bytes: &[u8]) -> Proposal {
    Proposal { artifact: Artifact(Sha256::digest(bytes).into()), ..release(version, 0) }
}

async fn demanding() -> (LocalRelay, String) {
    relay(builder().nip42(RelayBuilderNip42 { mode: RelayBuilderNip42Mode::Write })).await
}

/// Votes are signed with the CLI and published to two relays, one of which requires authentication.
/// Either may deliver the report first.
#[tokio::test(flavor = "multi_thread")]
async fn three_of_five_make_it_run_and_it_is_reported() {
    let (one, two) = (relay(builder()).await, demanding().await);
    let mut site = Site::at(&[&one.1, &two.1]).started();
    site.release("1.0.0", b"one");
    let elsewhere = tempfile::tempdir().unwrap();
    for n in 1..=3 {
        let file = elsewhere.path().join(n.to_string());
        keep(&file, &nsec(&key(n)));
        let (file, artifact) = (file.to_str().unwrap(), site.file("1.0.0"));
        let what = ["rollout", "sign", "upgrade", "--version", "v1.0.0", "--network", NETWORK];
        let how = ["--artifact", artifact.to_str().unwrap(), "--key", file];
        let to = ["--relay", &site.relays[0], "--relay", &site.relays[1]];
        let args = [&what[..], &how[..], &to[..]].concat();
        let nowhere = elsewhere.path().join("no-node");
        Done::of(&process::quorate(&nowhere, &args).output().unwrap()).ok();
    }
    site.ended("1.0.0", "success").await;
    assert_eq!(site.noted(), ["1.0.0"]);
    assert_eq!(site.report("1.0.0").await.report.status, Status::Success);
    assert_eq!(fs::read(site.file("app")).unwrap(), b"one");
    let relays = site.standing()["relays"].clone();
    let is_well = |relay: &Json| relay["connected_since"].is_u64() && relay["denied"].is_null();
    assert!(relays.as_array().unwrap().iter().all(is_well), "{relays:#}");
    assert_eq!(site.place.terminate(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_for_one_version_then_three_for_a_higher_one() {
    let (_relay, url) = relay(builder()).await;
    let site = Site::at(&[&url]).started();
    site.release("1.0.0", b"one");
    site.release("2.0.0", b"two");
    site.sign(&[1, 2], &of("1.0.0", b"one"), now_s() - 20).await;
    site.votes("1.0.0", 2).await;
    site.sign(&[3, 4, 5], &of("2.0.0", b"two"), now_s() - 10).await;
    site.ended("2.0.0", "success").await;
    // The older release is below the anti-rollback version, even with new votes from all
    // maintainers.
    site.sign(&[1, 2, 3, 4, 5], &of("1.0.0", b"one"), now_s()).await;
    site.until("1.0.0", |it| it["has_quorum"] == true && it["inadmissible"].is_string()).await;
    assert_eq!(site.noted(), ["2.0.0"]);
}

/// A relay stores one vote per maintainer across all networks. Votes for another network replace
/// ours on the relay, but not on the node.
#[tokio::test(flavor = "multi_thread")]
async fn signals_for_another_network_are_ignored() {
    let (_relay, url) = relay(builder()).await;
    let site = Site::at(&[&url]).started();
    site.release("1.0.0", b"one");
    site.sign(&[1, 2], &of("1.0.0", b"one"), now_s() - 20).await;
    site.votes("1.0.0", 2).await;
    let other = Proposal { network: "other".into(), ..of("9.0.0", b"one") };
    site.sign(&[1, 2, 3, 4, 5], &other, now_s() - 10).await;
    site.sign(&[3], &of("1.0.0", b"one"), now_s()).await;
    site.ended("1.0.0", "success").await;
    assert_eq!(site.noted(), ["1.0.0"]);
    let all = site.standing()["proposals"].clone();
    assert!(all.as_array().unwrap().iter().all(|one| one["version"] == "1.0.0"), "{all:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn other_bytes_than_were_signed_never_run_and_a_failure_is_reported() {
    let (_relay, url) = relay(builder()).await;
    let mut site = Site::at(&[&url]);
    // The node refetches a mismatching artifact until the fetch timeout, so shorten it.
    let file = site.file("rollout.toml");
    let settings = fs::read_to_string(&file).unwrap();
    fs::write(&file, settings.replace("[action]", "timeout = \"1s\"\n[action]")).unwrap();
    site.start();
    site.release("1.0.0", b"evil");
    site.sign(&[1, 2, 3], &of("1.0.0", b"one"), now_s()).await;
    site.ended("1.0.0", "wrong_hash").await;
    let report = site.report("1.0.0").await.report;
    assert!(matches!(&report.status, Status::Failure(why) if why.contains("hash")), "{report:?}");
    assert_eq!(site.noted(), [""; 0]);
    assert!(!site.file("app").exists());
}

/// The node is killed after two votes, and the relay restarts empty.
#[tokio::test(flavor = "multi_thread")]
async fn votes_outlive_a_restart_of_the_node_and_a_relay_that_forgets() {
    let (forgets, url) = relay(builder()).await;
    let mut site = Site::at(&[&url]).started();
    site.release("1.0.0", b"one");
    site.sign(&[1, 2], &of("1.0.0", b"one"), now_s()).await;
    site.votes("1.0.0", 2).await;
    site.place.kill();
    forgets.shutdown();
    let port = url.trim_end_matches('/').rsplit(':').next().unwrap().parse().unwrap();
    let _empty = loop {
        let empty = LocalRelay::new(builder().port(port));
        match empty.run().await {
            Ok(()) => break empty,
            Err(_) => tokio::task::yield_now().await,
        }
    };
    site.start();
    site.sign(&[3], &of("1.0.0", b"one"), now_s()).await;
    site.ended("1.0.0", "success").await;
}

/// After more votes and a restart, the release is reported again but not run again.
#[tokio::test(flavor = "multi_thread")]
async fn history_prevents_a_second_run() {
    let (_relay, url) = relay(builder()).await;
    let mut site = Site::at(&[&url]).started();
    site.release("1.0.0", b"one");
    site.sign(&[1, 2, 3], &of("1.0.0", b"one"), now_s() - 20).await;
    site.ended("1.0.0", "success").await;
    let first = site.report("1.0.0").await;
    site.sign(&[1, 2, 3, 4], &of("v1.0.0", b"one"), now_s() - 10).await;
    site.votes("1.0.0", 4).await;
    assert_eq!(site.place.terminate(), 0);
    site.start();
    site.sign(&[5], &of("1.0.0", b"one"), now_s()).await;
    site.votes("1.0.0", 5).await;
    assert_eq!(site.noted(), ["1.0.0"]);
    // The restarted node republishes the identical report event.
    site.watcher.reports_again();
    assert_eq!(site.report("1.0.0").await, first);
}
