//! A proxy or tunnel does not pass the privileges of its own user on to its clients.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use super::{place, request};
use crate::process::TestNode;

/// A TCP forwarder that changes no byte. Its arguments are its process name and the node's address.
const FORWARDER: &str = "
import shutil, socket, sys, threading
with open('/proc/self/comm', 'w') as name: name.write(sys.argv[1])
host, port = sys.argv[2].split(':')
listener = socket.create_server(('127.0.0.1', 0))
print(listener.getsockname()[1], flush=True)
def copy(source, target):
    while data := source.recv(65536): target.sendall(data)
    target.shutdown(socket.SHUT_WR)
while True:
    ends = listener.accept()[0], socket.create_connection((host, int(port)))
    for pair in ends, ends[::-1]: threading.Thread(target=copy, args=pair).start()
";

struct Forwarder {
    process: Child,
    address: String,
}

impl Forwarder {
    /// Starts the forwarder. Returns `None` if Python is not installed.
    fn start(name: &str, node: &str) -> Option<Forwarder> {
        let mut python = Command::new("python3");
        python.args(["-c", FORWARDER, name, node]).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process =
            python.spawn().inspect_err(|_| crate::not_run::needs("`python3`")).ok()?;
        let port = BufReader::new(process.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        Some(Forwarder { process, address: format!("127.0.0.1:{port}") })
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn a_request_through_a_forwarder_needs_a_token() {
    let node = place();
    let token =
        format!("Authorization: Bearer {}", node.run(&["token", "create", "t"]).ok().trim());
    let own_host = format!("Host: {}", node.http());
    let put =
        |to: &str, headers: &[&str]| request(to, "PUT", "/v1/stores/main/keys/a", headers, "1");
    for name in ["nginx", "socat", "sshd", "traefik"] {
        let Some(forwarder) = Forwarder::start(name, &node.http()) else { return };
        let refused = put(&forwarder.address, &[&own_host]);
        assert!(refused.status == 401 && refused.body.contains("proxy"), "{name}: {refused:?}");
        assert_eq!(put(&forwarder.address, &[&token]).status, 200, "{name}");
        assert_eq!(put(&node.http(), &[]).status, 200, "the owner, while {name} runs");
    }
    let Some(unknown) = Forwarder::start("homemade", &node.http()) else { return };
    assert_eq!(put(&unknown.address, &[]).status, 401, "`Host` has the forwarder's port");
}

#[test]
fn traefik_reads_the_consul_listener_without_a_token() {
    let mut node = TestNode::new();
    node.start_with(&["--consul", "127.0.0.1:0"]);
    let consul = node.told("consul");
    for (name, status) in [("traefik", 200), ("socat", 401)] {
        let Some(program) = Forwarder::start(name, &consul) else { return };
        let host = format!("Host: {consul}");
        assert_eq!(request(&program.address, "GET", "/v1/agent/self", &[&host], "").status, status);
    }
}

#[test]
fn with_token_authentication_the_owner_needs_a_token_too() {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0", "--consul", "127.0.0.1:0", "--http-auth", "token"]);
    let token =
        format!("Authorization: Bearer {}", node.run(&["token", "create", "t"]).ok().trim());
    for (to, path) in [(node.http(), "/v1/stores"), (node.told("consul"), "/v1/agent/self")] {
        assert_eq!(request(&to, "GET", path, &[], "").status, 401, "{path}");
        assert_eq!(request(&to, "GET", path, &[&token], "").status, 200, "{path}");
    }
}

#[test]
fn the_page_has_only_relative_links() {
    let node = place();
    node.run(&["store", "create", "orders"]).ok();
    for (path, root) in [("/", "./"), ("/stores/orders", "../"), ("/stores/orders/", "../../")] {
        let page = request(&node.http(), "GET", path, &[], "").body;
        assert!(page.contains(&format!("src=\"{root}console/")), "{path}: {page}");
        for attribute in ["href", "src", "action"] {
            assert!(!page.contains(&format!("{attribute}=\"/")), "{path}: {page}");
        }
    }
}
