//! Checks that every command that talks to a node has an operation in the OpenAPI document.

use clap::{Command, CommandFactory};

use super::args::Cli;

/// Each command with its operation. A command stands for its subcommands.
const ROUTES: &[(&str, &str)] = &[
    ("status", "status"),
    ("audit", "audit"),
    ("peers", "listPeers"),
    ("doctor", "doctor"),
    ("scrub", "scrub"),
    ("id", "status"),
    ("name", "setAlias"),
    ("put", "putKey"),
    ("get", "getKey"),
    ("delete", "deleteKey"),
    ("list", "listKeys"),
    ("history", "history"),
    ("heads", "heads"),
    ("watch", "watchKeys"),
    ("counter", "count"),
    ("set", "changeSet"),
    ("batch", "batch"),
    ("import", "importKeys"),
    ("export", "listKeys"),
    ("backup create", "downloadBackup"),
    ("backup restore", "restoreBackup"),
    ("invite", "invite"),
    ("join", "join"),
    ("join-token create", "createJoinToken"),
    ("join-token list", "listJoinTokens"),
    ("join-token revoke", "revokeJoinToken"),
    ("remove", "removeNode"),
    ("sync", "sync"),
    ("store create", "createStore"),
    ("store list", "listStores"),
    ("store archive", "archiveStore"),
    ("store prune", "pruneStore"),
    ("store seal", "sealStore"),
    ("store rotate-key", "rotateStoreKey"),
    ("store status", "encryptionStatus"),
    ("key status", "nodeKeys"),
    ("key rotate", "rotateNodeKey"),
    ("key revoke", "revokeNodeKey"),
    ("key approve", "approveNodeKey"),
    ("key forget", "forgetNodeKey"),
    ("proof root", "getRoot"),
    ("proof publish", "publishRoot"),
    ("proof get", "proveKey"),
    ("proof list", "proveListing"),
    ("token create", "createToken"),
    ("token list", "listTokens"),
    ("token revoke", "revokeToken"),
    ("cluster init", "initCluster"),
    ("cluster add", "addMember"),
    ("cluster remove", "removeMember"),
    ("cluster promote", "promoteMember"),
    ("cluster transfer-leader", "transferLeader"),
    ("cluster dissolve", "dissolveCluster"),
    ("cluster upgrade", "upgradeCluster"),
    ("cluster recover", "recoverCluster"),
    ("cluster status", "clusterStatus"),
    ("reg put", "putRegistryKey"),
    ("reg get", "getRegistryKey"),
    ("reg delete", "deleteRegistryKey"),
    ("reg list", "listRegistryKeys"),
    ("reg cas", "txn"),
    ("reg txn", "txn"),
    ("reg watch", "watchRegistry"),
    ("reg range", "readRegistryRange"),
    ("reg delete-range", "deleteRegistryRange"),
    ("reg watch-range", "watchRegistryRange"),
    ("reg compact", "compactRegistry"),
    ("reg limits", "setRegistryLimits"),
    ("reg lease grant", "grantLease"),
    ("reg lease keep-alive", "keepLeaseAlive"),
    ("reg lease revoke", "revokeLease"),
    ("leader", "campaign"),
    ("lock", "campaign"),
    ("stepdown", "stepDown"),
    ("wait-leader", "waitForLeader"),
    ("app apply", "applyApp"),
    ("app list", "listApps"),
    ("app status", "appStatus"),
    ("app show", "showApp"),
    ("app explain", "explainApp"),
    ("app owner", "owner"),
    ("app logs", "appLogs"),
    ("app move", "moveApp"),
    ("app rollback", "rollBackApp"),
    ("app rebalance", "rebalance"),
    ("app restart", "restartApp"),
    ("app stop", "stopApp"),
    ("app start", "startApp"),
    ("app restore", "restoreApp"),
    ("app remove", "removeApp"),
    ("app snapshot create", "createSnapshot"),
    ("app snapshot list", "listSnapshots"),
    ("app snapshot export", "exportDatabase"),
    ("node list", "listNodes"),
    ("node drain", "drainNode"),
    ("node cordon", "cordonNode"),
    ("node uncordon", "uncordonNode"),
    ("node label", "labelNode"),
    ("node window", "setNodeWindow"),
    ("zone invite", "inviteZone"),
    ("zone follow", "followZone"),
    ("zone witness", "witnessZone"),
    ("zone part", "partZone"),
    ("zone status", "zoneStatus"),
    ("zone promote", "promoteZone"),
    ("service list", "listServices"),
    ("service find", "findInstances"),
    ("service register", "registerInstance"),
    ("service deregister", "deregisterInstance"),
    ("service watch", "watchServices"),
    ("event publish", "publish"),
    ("event listen", "listen"),
    ("rollout status", "rollouts"),
    ("rollout certificate", "rolloutCertificate"),
    ("rollout watch", "watchRollouts"),
    ("rollout hold", "holdRollouts"),
    ("rollout resume", "resumeRollouts"),
    ("rollout retry", "retryRollout"),
    ("rollout away", "markAway"),
    ("rollout back", "markBack"),
    ("rollout maintainers", "maintainers"),
    ("mirror status", "mirror"),
    ("mirror trust", "trustOwner"),
    ("mirror token", "createMirrorToken"),
    ("mirror use", "useMirror"),
    ("mirror list", "listMirrors"),
    ("mirror renew", "renewMirrors"),
    ("mirror audit", "auditMirrors"),
    ("mirror delete", "leaveMirrors"),
    ("gc plan", "planCollection"),
    ("gc run", "collect"),
    ("gc history", "listEvictions"),
    ("debug capture", "capture"),
];

/// The commands that start a node or a mount, or work on files, keys and backup locations without one.
const LOCAL: &str = "up, mirror serve, dev, demo, init, config, shell, sim, completions, app init, mount, \
    backup list, backup verify, backup delete, store snapshot, rollout keys, rollout sign, \
    rollout rollback, rollout publish, rollout verify, proof verify, key protect, reg import";

fn without_route(parent: &Command, path: &str) -> Vec<String> {
    let check = |command: &Command| {
        let path = format!("{path}{}", command.get_name());
        let mut known = ROUTES.iter().map(|(command, _)| *command).chain(LOCAL.split(", "));
        match known.any(|it| it == path) {
            true => Vec::new(),
            false if command.has_subcommands() => without_route(command, &format!("{path} ")),
            false => vec![path],
        }
    };
    parent.get_subcommands().flat_map(check).collect()
}

#[test]
fn every_command_has_a_route() {
    assert_eq!(without_route(&Cli::command(), ""), [""; 0]);
    let document = quorate_http::openapi_document().to_string();
    for (command, id) in ROUTES {
        assert!(document.contains(&format!(r#""operationId":"{id}""#)), "{command}");
    }
}
