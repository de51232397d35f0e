use serde_json::json;

use super::*;

fn rollout(change: &serde_json::Value) -> CheckDoc {
    let mut proposal = json!({
        "proposal": "p", "action": "upgrade", "version": "1.2.0", "hash": "h", "signed_by": ["ada", "ben"],
        "missing": ["cai"], "has_quorum": true, "certified": true, "inadmissible": null, "halted": false,
        "outcome": null, "wave": null, "reports": 0,
    });
    for (name, value) in change.as_object().unwrap() {
        proposal[name] = value.clone();
    }
    let status = json!({
        "network": "n", "node": "n", "stage": "waiting", "held": false, "frozen": false, "floor": null,
        "installed": null, "quorum": 2, "maintainers": [], "proposals": [proposal], "conflicts": [],
        "away": [], "seen_before": 0, "refused": {}, "relays": [],
    });
    rollout_check(&serde_json::from_value(status).unwrap())
}

#[test]
fn a_failed_or_blocked_rollout_fails_the_check_and_names_the_cause() {
    let outcome = |outcome: &str| json!({ "outcome": { "outcome": outcome, "reason": "", "at_s": 1, "is_back": false, "output": null } });
    for good in
        [json!({}), outcome("success"), outcome("running"), json!({ "inadmissible": "old" })]
    {
        let check = rollout(&good);
        assert!(check.ok, "{check:?}");
    }
    let waits = json!({ "waits_for": ["0123456789abcdef"] });
    let unsigned = json!({ "has_quorum": false });
    for (bad, expected) in [
        (outcome("timed_out"), "timed_out"),
        (json!({ "halted": true }), "too many nodes have failed"),
        (waits, "waiting for 0123456789;"),
        (unsigned, "waiting for cai"),
    ] {
        let check = rollout(&bad);
        assert!(!check.ok && check.finding.contains(expected), "{check:?}");
    }
}

#[test]
fn a_mirror_that_is_full_or_has_lost_the_store_needs_attention() {
    let mirror = |name: &str, value: serde_json::Value| {
        let mut side = json!({
            "mirror": "0123456789abcdef", "address": "a:1", "linked": true, "leaving": false, "entries": 1,
            "bytes": 1, "said_ms": 1, "lease_ms": 1, "lost_ms": null, "lost": null, "lacks": null,
            "refusal": null, "audit": null, "audits": {},
        });
        side[name] = value;
        mirrors_check(&[serde_json::from_value(side).unwrap()])
    };
    assert!(mirror("entries", json!(2)).ok && mirror("leaving", json!(true)).ok);
    for (name, value, expected) in [
        ("lacks", json!(3), "is missing 3 entries"),
        ("lost", json!("no lease"), "lost the store: no lease"),
        ("refusal", json!("no room"), "refuses the store: no room"),
        ("linked", json!(false), "unreachable"),
    ] {
        let check = mirror(name, value);
        assert!(!check.ok && check.finding.contains(expected), "{check:?}");
    }
}
