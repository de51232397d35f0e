//! A program's user, stop signal and resource limits.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use serde_json::Value as Json;

use super::Shop;
use crate::process::TestNode;

fn single() -> (TestNode, Shop) {
    (super::commands::alone(), Shop::new())
}

fn says(text: &str) -> impl Fn(&Json) -> bool {
    move |shop| shop.to_string().contains(text)
}

fn open_to_all(directory: &Path) {
    fs::set_permissions(directory, Permissions::from_mode(0o777)).unwrap();
}

#[tokio::test]
async fn the_stop_signal_replaces_sigterm() {
    let (node, shop) = single();
    let script = r#"trap 'echo stopped >> "$NOTES"; exit' USR2; echo started > "$NOTES"
        while :; do sleep 0.05; done"#;
    node.run(&["app", "apply", &shop.file(script, "stop_signal = 'SIGUSR2'")]).ok();
    node.until_shop("it runs", |_| shop.notes().exists()).await;
    node.run(&["app", "remove", "shop"]).ok();
    assert_eq!(fs::read_to_string(shop.notes()).unwrap(), "started\nstopped\n");
}

/// Commits without an fsync, reports readiness, and records its identity.
const AS_USER: &str = r#"exec /usr/bin/python3 -c '
import os, socket, sqlite3, time
database = sqlite3.connect(os.environ["QUORATE_DATABASE_MAIN"])
database.executescript("PRAGMA synchronous=OFF; CREATE TABLE IF NOT EXISTS t (x)")
with open(os.environ["NOTES"], "w") as notes:
    print(os.getuid(), 0 in os.getgroups(), os.environ["USER"], file=notes)
socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b"READY=1", os.environ["NOTIFY_SOCKET"])
time.sleep(600)'"#;

#[tokio::test]
async fn a_program_runs_as_its_user_and_owns_its_database() {
    let (node, shop) = single();
    let apply = |user: &str| {
        let more =
            "ready = 'notify'\nttl = '30s'\ndatabase.main = { path = 'main.db', copies = 1 }";
        node.run(&["app", "apply", &shop.file(AS_USER, &format!("{more}\nuser = '{user}'"))]).ok();
    };
    apply("no-such-user");
    node.until_shop("the user is missing", says("useradd --system no-such-user")).await;
    if fs::metadata(&node.data).unwrap().uid() != 0 {
        apply("root");
        node.until_shop("it is refused", says("only a node that runs as root")).await;
        return crate::not_run::needs("root");
    }
    apply("nobody");
    node.until_shop("the data directory is closed", says("chmod o+x")).await;
    open_to_all(shop.home.path());
    for directory in [&node.data, node.data.parent().unwrap()] {
        fs::set_permissions(directory, Permissions::from_mode(0o711)).unwrap();
    }
    node.run(&["app", "restart", "shop"]).ok();
    let status = node.until_shop("it is ready", |shop| shop["state"] == "ready").await;
    let owner = fs::metadata(node.data.join("apps/shop/files/main.db")).unwrap().uid();
    assert_ne!(owner, 0);
    assert_eq!(fs::read_to_string(shop.notes()).unwrap(), format!("{owner} False nobody\n"));
    assert!(!says("did not wait")(&status), "{status:#}");
}

#[tokio::test]
async fn limits_are_enforced_or_refused() {
    let (node, shop) = single();
    let script = r#"cd "/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)"
        cat memory.max cpu.max > "$NOTES.new"; mv "$NOTES.new" "$NOTES"; exec sleep 600"#;
    let file = shop.file(script, "limits = { memory = '64M', cpu = '50%' }");
    node.run(&["app", "apply", &file]).ok();
    let is_refused = says("cannot be enforced");
    let status =
        node.until_shop("it is decided", |it| is_refused(it) || shop.notes().exists()).await;
    let expected = (!is_refused(&status)).then(|| "67108864\n50000 100000\n".to_owned());
    assert_eq!(fs::read_to_string(shop.notes()).ok(), expected);
}
