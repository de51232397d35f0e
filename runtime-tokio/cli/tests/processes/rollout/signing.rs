//! Maintainers who follow the guide sign identical proposals.

use serde_json::Value as Json;

use super::site::{NETWORK, NOTES, Site, sha256, tag};

const REBOOT: [&str; 4] = ["rollout", "sign", "reboot", "--genesis-url"];

fn event(text: &str) -> Json {
    serde_json::from_str(text).unwrap()
}

#[tokio::test]
async fn later_signers_reuse_a_relative_deadline() {
    let site = Site::new(NOTES).started();
    let (hash, keys) = (sha256(b"one"), [1, 2].map(|n| site.path(&format!("{n}.nsec"))));
    let release = ["https://a.example/g", "--version", "v2.0.0", "--hash", &hash];
    let sign = |key: &str, by: &str, more: &[&str]| {
        let rest = ["--network", NETWORK, "--key", key, "--required-by", by];
        site.place.run(&[&REBOOT[..], &release, &rest, more].concat())
    };
    let printed = sign(&keys[0], "36h", &["--print"]);
    assert!(printed.err.contains("--required-by "), "{}", printed.err);
    let printed = event(&printed.ok());
    let by: u64 = tag(&printed, "required_by").unwrap().parse().unwrap();
    assert_eq!(by % 3_600, 0, "a full hour");
    assert_eq!(tag(&printed, "version").as_deref(), Some("v2.0.0"), "as it was typed");
    let stdout = sign(&keys[0], "36h", &["--json"]).ok();
    let same = ["rollout", "sign", "--same-as", &site.npubs[0], "--key", &keys[1], "--json"];
    let again = event(&site.place.run(&same).ok());
    assert_eq!(again["proposal"], event(&stdout)["proposal"]);
    assert_ne!(again["event"], event(&stdout)["event"]);
    let dated = event(&sign(&keys[0], "2096-10-02 09:06:40 +02:00", &["--print"]).ok());
    assert_eq!(tag(&dated, "required_by").as_deref(), Some("4000000000"));
    let in_millis = sign(&keys[0], "4000000000000", &["--print"]);
    assert!(in_millis.code == 2 && in_millis.err.contains("milliseconds"), "{in_millis:?}");
    let late = sign(&keys[0], "1700000000", &["--print"]);
    assert!(late.err.contains("the deadline has passed"), "{late:?}");
    site.place.run(&["name", &site.npubs[0], "ada"]).ok();
    let named = ["rollout", "sign", "--same-as", "ada", "--key", &keys[1], "--json"];
    assert_eq!(event(&site.place.run(&named).ok())["proposal"], event(&stdout)["proposal"]);
    assert!(
        site.place.run(&["rollout", "status"]).ok().contains(" ada  "),
        "it has its name there"
    );
    for (who, code) in [("adam", 3), ("npub1x", 2)] {
        let wrong = ["rollout", "sign", "--same-as", who, "--key", &keys[1]];
        site.place.run(&wrong).refused(code);
    }
    let unknown_signer = ["rollout", "sign", "--same-as", &site.npubs[4], "--key", &keys[1]];
    assert!(site.place.run(&unknown_signer).refused(3).contains("found no vote signed by"));
}

#[tokio::test]
async fn votes_of_one_key_have_distinct_timestamps() {
    let site = Site::new(NOTES).started();
    let networks = ["one", "other", "one", "third"];
    networks.iter().for_each(|network| drop(site.sign_for(network, 1, "1.0.0", b"one").ok()));
    let listed = site.place.run(&["list", "quorate/rollout/", "--json"]).ok();
    let times: std::collections::BTreeSet<u64> = listed
        .lines()
        .map(|line| event(event(line)["value"].as_str().unwrap())["created_at"].as_u64().unwrap())
        .collect();
    assert_eq!(times.len(), networks.len());
}

#[tokio::test]
async fn a_proposal_for_maintainers_goes_through_pipes() {
    let site = Site::new(NOTES).started();
    let key = site.path("1.nsec");
    let propose =
        ["rollout", "maintainers", "propose", "--follow", &site.npubs[0], "--quorum", "1"];
    let paper = site.place.run(&[&propose[..], &["-"]].concat()).ok();
    let sign = ["rollout", "maintainers", "sign", "-", "--key", &key];
    let signed = site.place.run_with(&sign, paper.as_bytes());
    assert_eq!(event(&signed.ok())["succession"]["signatures"].as_array().unwrap().len(), 1);
}
