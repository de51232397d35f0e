//! How the operator uses each command of the binary. It types the examples of an operation's command that no list
//! here names. A run does not start while any other command is missing.
//!
//! The operator draws commands, and not control requests, of which one command may send several. So
//! it covers the command line too, and a person can type its transcripts.

use std::collections::BTreeSet;
use std::sync::LazyLock;

/// Commands whose effects the operator checks.
const CHECKED: &[&str] = &[
    "up",
    "id",
    "status",
    "doctor",
    "put",
    "get",
    "delete",
    "list",
    "counter add",
    "set add",
    "import",
    "sync",
    "invite",
    "join",
    "remove",
    "store create",
    "store list",
    "store archive",
    "token create",
    "token list",
    "token revoke",
    "backup create",
    "backup verify",
    "backup restore",
    "cluster add",
    "cluster remove",
    "cluster promote",
    "cluster transfer-leader",
    "cluster recover",
    "cluster status",
    "reg put",
    "reg get",
    "reg delete",
    "reg list",
    "app apply",
    "app status",
    "app move",
    "app rollback",
    "app rebalance",
    "app restart",
    "app stop",
    "app start",
    "app restore",
    "app remove",
    "node list",
    "node drain",
    "node cordon",
    "node uncordon",
    "zone invite",
    "zone follow",
    "zone part",
    "zone status",
    "zone promote",
    "service find",
    "event publish",
    "event listen",
    "mirror serve",
];

/// Lines that the operator types at any time, on any host. They must not crash, fail without a
/// message, or break anything else. `@host` is a host's name, `@id` its node's id, and `@a1` that of `a1`.
const CASUAL: &[&str] = &[
    "config show",
    "name",
    "name @id @host",
    "audit",
    "audit --failed --limit 3",
    "history colour",
    "put colour @host",
    "watch",
    "counter set visits 3",
    "batch put\u{a0}colour\u{a0}@host counter\u{a0}add\u{a0}rounds\u{a0}1",
    "export",
    "backup list backups/ --passphrase-file passphrase",
    "backup delete backups/ --passphrase-file passphrase --id 99",
    "invite @id",
    "join not-a-ticket",
    "remove 00000000",
    "store seal",
    "store rotate-key",
    "store status",
    "store prune",
    "store prune --dry-run",
    "store create twin",
    "store snapshot save main.snapshot",
    "store snapshot load main.snapshot",
    "key rotate",
    "key rotate",
    "key rotate --window 0s",
    "key protect file",
    "key revoke 00000000",
    "key approve not-a-request",
    "key forget 8a88e3dd7409f195fd52db2d3cba5d72ca6709bf1d94121bf3748801b40f6f5c",
    "proof root",
    "proof get colour",
    "proof list",
    "join-token create",
    "join-token revoke 00000000",
    "cluster recover",
    "cluster status",
    "status",
    "doctor",
    "scrub",
    "reg put colour green",
    "reg cas colour green blue",
    "reg watch colour",
    "reg txn --if absent\u{a0}job --then put\u{a0}job\u{a0}mine",
    "reg lease grant --ttl 2s",
    "reg lease keep-alive 7",
    "reg lease revoke 999999",
    "reg range colour --limit 2 --sort modified",
    "reg range --revision 3",
    "reg watch-range colour --from 999999",
    "counter add colour 1",
    "set add visits Dana",
    "reg delete-range colour --previous",
    "reg watch-range colour",
    "reg compact 2",
    "reg limits --history-size 1MiB",
    "reg import --from etcd://@host",
    "leader api",
    "wait-leader api --timeout 1s",
    "stepdown api",
    "lock job --wait 1s -- true",
    "app apply web.toml",
    "app remove web",
    "app rollback other",
    "app restore other --at 1h --yes",
    "deploy @other.toml --dry-run",
    "app list",
    "app status",
    "app show shop",
    "app owner shop key",
    "app logs shop",
    "app exec shop -- true",
    "logs shop",
    "exec shop -- true",
    "rollback other",
    "restore other --at 1h --yes",
    "app migrate shop -- true",
    "env list shop",
    "env get shop MODE",
    "env set shop MODE=fast",
    "env remove shop MODE",
    "secret set TOKEN --file web.toml",
    "secret remove TOKEN",
    "app snapshot create shop",
    "app snapshot export shop exported.db",
    "app volume import shop --from imported",
    "app volume export shop --to exported",
    "app export shop exported",
    "node status @host",
    "node label @host rack=1",
    "node window @host 02:00-04:00",
    "zone status",
    "zone promote shop",
    "zone promote other",
    "zone witness not-a-ticket",
    "service find db",
    "service register db --port 5432 --id one --ttl 5s",
    "service deregister db one",
    "service watch db",
    "event publish orders.created 17",
    "event listen orders.*",
    "mirror status",
    "mirror trust @id",
    "mirror token @id",
    "mirror use @b1@10.0.0.4:4470",
    "mirror use @b1@10.0.0.4:4470 --all-stores --plaintext",
    "mirror backup missing/",
    "mirror delete 00000000",
    "gc plan",
    "gc run",
    "debug capture node.capsule",
    // The nodes have no rollout settings, so these are only refused.
    "rollout status",
    "rollout certificate",
    "rollout watch",
    "rollout hold",
    "rollout resume",
    "rollout retry",
    "rollout away @id",
    "rollout back @id",
];

/// Settings of the application `other`, which may clash with `shop` or with each other, or fail to
/// run. None may harm `shop`. The operator removes the application if `doctor` names it.
pub const OTHER: &[&str] = &[
    "mode = 'pool'\ncount = 2\nafter = ['shop']",
    "mode = 'pool'\ncount = 2\nupdate.strategy = 'canary'\nenv.V = '2'",
    "mode = 'pool'\nupdate.strategy = 'blue-green'\nenv.V = '3'",
    "mode = 'ring'\npartitions = 2\npartition_data.path = 'carts'",
    "database.own = { path = 'own.db', copies = 1 }\nmax_lag = '1s'",
    "place.beside = ['shop']",
    "place.apart_from = ['web']\nready = 'tcp:81'\nstart_within = '3s'",
    "health.up = { probe = 'tcp:81', services = ['db'] }\nservice.db.port = 81",
    "health.up = { probe = 'tcp:81', every = '1s' }\nhealth.peer.probe = 'tcp:4470'",
    "tcp = [{ listen = 2222, port = 4480 }]",
    "http = { port = 81, host = 'other.example.com' }",
];

/// Commands that the operator does not use. A prefix stands for its subcommands.
const UNUSED: &[&str] = &[
    // They start real processes, or need a terminal.
    "dev",
    "demo",
    "shell",
    "sim",
    // They need SSH or a browser.
    "setup",
    "server",
    "context",
    "console",
    // Its HTTP client uses access tokens.
    "token owner",
    // It takes etcd's flags in place of `--data`. The operator uses `up --etcd`.
    "etcd",
    // They need a bucket, and would take the credentials of the machine that runs the simulation.
    "backup enable",
    "backup disable",
    "backup status",
    // They need a webhook's server.
    "notify",
    // They need a DNS provider, or a real program.
    "dns",
    // It needs the kernel's FUSE.
    "mount",
    // They work on local files, without a node.
    "init",
    "app init",
    "completions",
    "proof verify",
    "rollout keys",
    "rollout sign",
    "rollout rollback",
    "rollout publish",
    "rollout maintainers",
    "rollout verify",
    // It deletes a cluster for good, after which nothing is left to check.
    "cluster dissolve",
];

/// Splits a line into arguments. A no-break space stands for a space within an argument.
pub fn arguments(line: &str) -> impl Iterator<Item = String> {
    line.split(' ').map(|word| word.replace('\u{a0}', " "))
}

fn is_prefix(prefix: &str, of: &str) -> bool {
    format!("{of} ").starts_with(&format!("{prefix} "))
}

fn is_listed(command: &str) -> bool {
    CHECKED.iter().chain(CASUAL).any(|line| is_prefix(command, line))
        || UNUSED.iter().any(|unused| is_prefix(unused, command))
}

/// Returns [`CASUAL`], and the examples of the commands that are in no list, unless they need a shell.
pub fn casual_lines() -> &'static [&'static str] {
    static LINES: LazyLock<Vec<&str>> = LazyLock::new(|| {
        let unlisted = quorate::examples().filter(|(command, _)| !is_listed(command));
        let examples = unlisted.flat_map(|(_, examples)| examples);
        let lines = examples.filter_map(|example| example.strip_prefix("quorate "));
        let plain = lines.filter(|line| !line.contains(['"', '\'', '$', '<', '>', '|', '\\']));
        CASUAL.iter().copied().chain(plain).collect()
    });
    &LINES
}

/// Returns the commands that the operator would never type, and the lines that the binary cannot parse.
pub fn gaps() -> Vec<String> {
    let (root, mut commands) = (quorate::commands(), BTreeSet::new());
    collect(&root, "", &mut commands);
    commands.retain(|command| {
        !is_listed(command) && !casual_lines().iter().any(|line| is_prefix(command, line))
    });

    let is_invalid = |line: &&&str| {
        let line = format!("quorate {line}").replace("@host", "a1");
        root.clone().try_get_matches_from(arguments(&line)).is_err()
    };
    let invalid = casual_lines().iter().filter(is_invalid);
    commands.into_iter().chain(invalid.map(ToString::to_string)).collect()
}

fn collect(command: &clap::Command, path: &str, into: &mut BTreeSet<String>) {
    for child in command.get_subcommands() {
        let path = format!("{path}{}", child.get_name());
        if child.has_subcommands() {
            collect(child, &format!("{path} "), into);
        } else {
            into.insert(path);
        }
    }
}
