//! A short run of the real binary: a local cluster forms, serves a store, the registry and a lock,
//! and keeps an application running through a crash and a partition. A node serves etcd's clients.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Limit for each condition. It only matters when the test fails.
const TIMEOUT: Duration = Duration::from_secs(120);

/// `quorate dev`, stopped when it is dropped.
struct DevCluster {
    _supervisor: Running,
    home: tempfile::TempDir,
    is_portable: bool,
}

fn dev(home: &Path, is_portable: bool) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.env("QUORATE_DEV_DIR", home.join("dev")).arg("dev").stdin(Stdio::null());
    if is_portable {
        command.env(quorate_platform::PORTABLE, "1");
    }
    command
}

/// A base port whose ports are free. It is below the range from which the system assigns ports.
/// The tests run at the same time, so each has its own `base`.
fn free_port(base: u16) -> u16 {
    let is_free = |port: &u16| (1..=13).all(|n| TcpListener::bind(("127.0.0.1", port + n)).is_ok());
    let first = base + 20 * (std::process::id() % 250) as u16;
    (first..base + 6_000).step_by(20).find(is_free).expect("a free port")
}

impl DevCluster {
    fn start(is_portable: bool) -> DevCluster {
        // The path of a Unix socket is short, and macOS has a long temporary directory.
        let home = tempfile::tempdir_in("/tmp").unwrap();
        let port = free_port(if is_portable { 26_000 } else { 20_000 }).to_string();
        let supervisor =
            dev(home.path(), is_portable).args(["--port", &port]).stdout(Stdio::null()).spawn();
        DevCluster { _supervisor: Running(supervisor.unwrap()), home, is_portable }
    }

    fn run(&self, line: &str) -> Output {
        dev(self.home.path(), self.is_portable).args(line.split(' ')).output().unwrap()
    }

    /// Repeats a command until it succeeds and prints `expected`. On a busy machine any request may
    /// meet an election.
    async fn expect(&self, line: &str, expected: &str) {
        let output = || self.run(line);
        let is_expected = |output: &Output| {
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected)
        };
        until(line, output, is_expected).await;
    }
}

/// A process that is stopped when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM);
        let _ = self.0.wait();
    }
}

async fn until<T: std::fmt::Debug>(
    what: &str,
    get: impl Fn() -> T,
    is_done: impl Fn(&T) -> bool,
) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let value = get();
        if is_done(&value) {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out: {what}: {value:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_local_cluster_survives_a_crash_and_a_partition() {
    survives_a_crash_and_a_partition(&DevCluster::start(false)).await;
}

/// On other systems, the test above already uses the portable variant.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn so_does_the_portable_variant() {
    survives_a_crash_and_a_partition(&DevCluster::start(true)).await;
}

async fn survives_a_crash_and_a_partition(cluster: &DevCluster) {
    cluster.expect("n1 put colour green", "").await;
    cluster.expect("n3 get colour", "green").await;
    cluster.expect("n2 reg put mode fast", "").await;
    cluster.expect("n3 lock job -- echo locked", "locked").await;

    // The program records the data directory of its node. Under root, it has a user of its own.
    let (home, names) = (cluster.home.path(), ["n1", "n2", "n3"]);
    fs::set_permissions(home, fs::Permissions::from_mode(0o777)).unwrap();
    let (definition, record) = (home.join("app.toml"), home.join("where"));
    let script = format!(
        "echo $QUORATE_DATA/ > {0}.new && mv {0}.new {0} && exec sleep 3600",
        record.display()
    );
    fs::write(&definition, format!("name = 'app'\nrun = ['sh', '-c', '{script}']\n")).unwrap();
    cluster.expect(&format!("n1 app apply {}", definition.display()), "").await;
    let host = || {
        let directory = fs::read_to_string(&record).unwrap_or_default();
        names.into_iter().find(|name| directory.contains(&format!("/dev/{name}/")))
    };
    let first = until("the application starts", host, Option::is_some).await.unwrap();
    cluster.expect(&format!("kill {first}"), "stopped").await;
    until("the application fails over", host, |host| *host != Some(first)).await;
    cluster.expect("heal", "").await;

    cluster.expect("partition n3", "partitioned").await;
    cluster.expect("n1 reg put mode safe", "").await;
    assert_eq!(cluster.run("n3 reg get mode --timeout 1s").status.code(), Some(5));
    cluster.expect("n3 put colour blue", "").await;
    cluster.expect("heal", "").await;
    cluster.expect("n3 reg get mode", "safe").await;
    cluster.expect("n1 get colour", "blue").await;

    cluster.expect("stop", "stopped").await;
    fs::File::open(home.join("dev/dev.lock"))
        .unwrap()
        .try_lock()
        .expect("the supervisor has ended");
}

#[cfg(feature = "etcd")]
#[tokio::test]
async fn an_etcd_client_shares_keys_with_the_command_line() {
    use quorate_etcd::client::{Client, Target};
    use quorate_etcd::proto::{PutRequest, PutResponse, RangeRequest, RangeResponse};

    let data = tempfile::tempdir_in("/tmp").unwrap();
    let quorate = |line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.arg("--data").arg(data.path()).args(line.split(' ')).stdin(Stdio::null());
        command
    };
    let succeed = async |line: &str| {
        until(line, || quorate(line).output().unwrap(), |output| output.status.success()).await
    };
    let address = format!("127.0.0.1:{}", free_port(14_000) + 1);
    let mut up =
        quorate(&format!("up --listen 127.0.0.1:0 --http off --etcd {address} --etcd-auth none"));
    let _node = Running(up.stdout(Stdio::null()).spawn().unwrap());
    let is_listening = || std::net::TcpStream::connect(&address).is_ok();
    until("the listener starts", is_listening, |is_listening| *is_listening).await;
    succeed("cluster init").await;
    succeed("reg put colour green").await;

    let target = Target { members: vec![address], ..Target::default() };
    let client = Client::connect(&target, 0).await.unwrap();
    let range = RangeRequest { key: "colour".into(), ..RangeRequest::default() };
    let found: RangeResponse = client.call("/etcdserverpb.KV/Range", &range).await.unwrap();
    assert_eq!(found.kvs[0].value, "green");
    let put = PutRequest { key: "colour".into(), value: "blue".into(), ..PutRequest::default() };
    let written: PutResponse = client.call("/etcdserverpb.KV/Put", &put).await.unwrap();
    assert!(written.header.unwrap().revision > found.kvs[0].mod_revision);
    assert_eq!(succeed("reg get colour").await.stdout.trim_ascii(), b"blue");
}

/// The header block is the first example with the Huffman code in RFC 7541. Its host has 15 letters.
#[cfg(feature = "etcd")]
#[test]
fn the_authority_of_a_call_is_masked_however_its_bytes_arrive() {
    let connection = |block: &[u8]| {
        let header = [0, 0, block.len() as u8, 1, 4, 0, 0, 0, 1];
        let data = b"\0\0\x02\0\x01\0\0\0\x01\x41\x01";
        [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &header[..], block, data].concat()
    };
    let sent = connection(b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff");
    let masked = connection(b"\x82\x86\x84\x41\x0faaaaaaaaaaaaaaa");
    let plain = b"POST /v3/kv/put HTTP/1.1\r\n\r\n".to_vec();
    for (sent, expected) in [(sent, masked), (plain.clone(), plain)] {
        for size in 1..=sent.len() {
            let mut masker = quorate_etcd::Masker::default();
            let mut received = Default::default();
            sent.chunks(size).for_each(|chunk| masker.push(chunk, &mut received));
            assert_eq!(received[..], expected[..], "in pieces of {size}");
        }
    }
}
