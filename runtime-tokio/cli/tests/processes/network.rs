//! Connectivity: addresses that change or appear late, host names with several addresses, and
//! unreachable peers. Tests that need network namespaces are skipped, with a notice, unless they
//! run as root.

use std::process::{Command, Stdio};

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::process::{TestNode, quorate};

/// Returns whether this user can create namespaces, and prints a notice if not.
pub(crate) fn may_unshare() -> bool {
    let made = Command::new("unshare").args(["-n", "-m", "true"]).stderr(Stdio::null()).status();
    let may = made.is_ok_and(|status| status.success());
    if !may {
        crate::not_run::needs("root, for network namespaces");
    }
    may
}

/// Wraps `command` so that it runs in new namespaces, after `script`.
fn after(script: &str, spaces: &str, command: &Command) -> Command {
    let mut wrapped = Command::new("unshare");
    let script = format!("{script} && exec \"$@\"");
    wrapped.args([spaces, "sh", "-c", &script, "sh"]).arg(command.get_program());
    // In its own network namespace, a node can safely listen on all interfaces.
    let args = command.get_args().map(|arg| arg.to_str().unwrap());
    wrapped.args(args.map(|arg| arg.replace("127.0.0.1:", "0.0.0.0:")));
    wrapped.env_remove("RUST_LOG").env_remove("QUORATE_DATA").env("NO_COLOR", "1");
    wrapped.stdin(Stdio::null());
    wrapped
}

/// Runs `script` in the node's network namespace.
fn run_in_network_of(node: &TestNode, script: &str) {
    let mut nsenter = Command::new("nsenter");
    nsenter.args(["-t", &node.pid().to_string(), "-n", "sh", "-ec", script]);
    assert!(nsenter.status().unwrap().success(), "{script}");
}

/// Returns the error that `quorate peers` reports for `address`.
fn error_at(node: &TestNode, address: &str) -> Option<String> {
    let peers = node.run(&["peers", "--json"]).ok();
    let mut peers =
        peers.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let peer = peers.find(|peer| peer["error"].is_string() && peer["address"] == address)?;
    Some(peer["error"].as_str()?.to_owned())
}

// Commands block their thread, so the forwarding task needs another one.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_is_dialled_at_its_advertised_address() {
    let mut ada = TestNode::up();
    let (behind, proxy) = (ada.listens(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let front_address = proxy.local_addr().unwrap().to_string();
    assert_eq!(ada.terminate(), 0);
    ada.start_with(&["--advertise", &front_address]);
    // Forward Ada's advertised address to its listener until the task is aborted.
    let forward = tokio::spawn(async move {
        let mut open = tokio::task::JoinSet::new();
        loop {
            let (mut from, _) = proxy.accept().await.unwrap();
            let mut to = TcpStream::connect(&behind).await.unwrap();
            open.spawn(async move { copy_bidirectional(&mut from, &mut to).await });
        }
    });
    let ben = TestNode::up();
    ada.admit(&ben);
    ben.synced().await;
    forward.abort();
    assert!(forward.await.unwrap_err().is_cancelled());
    ada.run(&["put", "k", "moved"]).ok();
    ben.until("Ada has dialled Ben", |_| ben.run(&["get", "k"]).out == "moved").await;
}

#[tokio::test]
async fn a_node_that_starts_before_its_network_tells_the_address_that_it_gets() {
    if !may_unshare() {
        return;
    }
    let (mut ada, guest) = (TestNode::new(), TestNode::new());
    ada.start_as(|up| after("ip link set lo up", "-n", &up));
    let port = ada.listens().rsplit_once(':').unwrap().1.to_owned();
    let tells = |ip: &str| {
        let address = format!("{ip}:{port}");
        move |status: &serde_json::Value| status["address"] == address
    };
    ada.until("nothing but loopback", tells("127.0.0.1")).await;
    let invited = ada.run(&["invite", &guest.id]);
    assert!(invited.code == 0 && invited.err.contains("only on this machine"), "{invited:?}");

    run_in_network_of(
        &ada,
        "ip link add c0 type veth peer name c1; ip addr add 10.8.0.1/24 dev c0; ip link set c0 up; ip link set c1 up",
    );
    ada.until("an address without a way out", tells("10.8.0.1")).await;
    let invited = ada.run(&["invite", &guest.id]);
    assert_eq!((invited.code, &invited.err[..]), (0, ""));
    run_in_network_of(&ada, "ip addr add 10.9.0.1/24 dev c0; ip route add default via 10.9.0.2");
    ada.until("the one that it calls from", tells("10.9.0.1")).await;
    // The address is saved for tickets that are created while the node is stopped.
    let noted = |_: &serde_json::Value| {
        std::fs::read_to_string(ada.data.join("address")).unwrap().starts_with("10.9.0.1:")
    };
    ada.until("it is noted", noted).await;
}

#[tokio::test]
async fn a_name_leads_to_whichever_of_its_addresses_answers() {
    if !may_unshare() {
        return;
    }
    // The name's first address is a listener with a full backlog, which drops connection attempts.
    // The second is a node.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    let first = socket.listen(0).unwrap();
    let port = first.local_addr().unwrap().port();
    let _full = TcpStream::connect(first.local_addr().unwrap()).await.unwrap();
    let (ada, mut ben) = (TestNode::new(), TestNode::new());
    let mut up = quorate(&ada.data, &["up", "--json", "--listen", &format!("127.0.0.3:{port}")]);
    let mut up = up.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let hosts = ben.data.with_extension("hosts");
    std::fs::write(&hosts, "127.0.0.2 many.example\n127.0.0.3 many.example\n").unwrap();
    let script = format!("mount --bind '{}' /etc/hosts", hosts.display());
    ben.start_as(|mut up| {
        up.args(["--peer", &format!("many.example:{port}")]);
        let mut wrapped = after(&script, "-m", &up);
        wrapped.env("LC_ALL", "C");
        wrapped
    });
    let linked = |status: &serde_json::Value| {
        // The nodes belong to different meshes, so the connection is closed again.
        status["disconnected"].as_object().unwrap().len() == 1
    };
    ben.until("Ben has reached Ada", linked).await;
    up.kill().unwrap();
    up.wait().unwrap();
}

#[tokio::test]
async fn an_unreachable_address_is_logged_once_and_shown_with_its_error() {
    let (ada, mut ben) = (TestNode::up(), TestNode::new());
    let dead_address =
        TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
    let other_mesh = ada.listens();
    ben.start_with(&["--peer", &dead_address, "--peer", &other_mesh]);
    let has_errors = |_: &serde_json::Value| {
        let refused = error_at(&ben, &dead_address).is_some_and(|error| error.contains("refused"));
        refused && error_at(&ben, &other_mesh).is_some_and(|error| error.contains("mesh"))
    };
    ben.until("both errors are shown", has_errors).await;
    let tried = |status: &serde_json::Value| status["closed"]["unreachable"].as_u64() >= Some(3);
    ben.until("it is tried again", tried).await;
    let log = ben.log();
    let warnings = |address: &str| {
        let lines = log.lines().filter(|line| line.contains("WARN") && line.contains(address));
        lines.count()
    };
    assert_eq!((warnings(&dead_address), warnings(&other_mesh)), (1, 1), "{log}");
}

#[tokio::test]
async fn two_that_cannot_reach_each_other_are_linked_by_way_of_a_third() {
    if !may_unshare() {
        return;
    }
    let [mut ada, mut ben, mut cyd] = [(); 3].map(|()| TestNode::new());
    for node in [&mut ada, &mut ben, &mut cyd] {
        node.start_as(|up| after("ip link set lo up", "-n", &up));
    }
    // Ben and Cyd each have a link to Ada, which does not forward packets.
    for (n, node) in [&ben, &cyd].into_iter().enumerate() {
        let ada_pid = ada.pid();
        run_in_network_of(
            node,
            &format!(
                "ip link add way type veth peer name down{n} netns {ada_pid}; ip addr add 10.8.{n}.2/24 dev way; \
                 ip link set way up; ip route add default via 10.8.{n}.1"
            ),
        );
        run_in_network_of(
            &ada,
            &format!("ip addr add 10.8.{n}.1/24 dev down{n}; ip link set down{n} up"),
        );
    }
    let tells = |ip: &'static str| {
        move |status: &serde_json::Value| status["address"].as_str().unwrap().starts_with(ip)
    };
    ada.until("Ada has an address", tells("10.8.")).await;
    ben.until("Ben has one", tells("10.8.0.2")).await;
    cyd.until("so has Cyd", tells("10.8.1.2")).await;
    ada.admit(&ben);
    ada.admit(&cyd);
    let relay_between = |one: &TestNode, other: &TestNode| {
        let peers = one.run(&["peers", "--json"]).ok();
        let mut peers = peers.lines().map(|line| serde_json::from_str(line).unwrap());
        let peer = peers.find(|peer: &serde_json::Value| peer["node"] == *other.id);
        peer.filter(|peer| peer["state"] == "open")?["relay"].as_str().map(str::to_owned)
    };
    for (one, other) in [(&ben, &cyd), (&cyd, &ben)] {
        let linked = |_: &_| relay_between(one, other).as_ref() == Some(&ada.id);
        one.until("the two are linked", linked).await;
    }
    assert_eq!(relay_between(&ada, &ben), None, "whom Ada reaches itself");
}
