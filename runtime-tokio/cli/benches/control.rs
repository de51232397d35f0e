//! Measures the cost of a request over the control socket: `cargo bench -p quorate --bench
//! control`.
//!
//! Runs a single-node cluster and varies the number of connections and of in-flight requests per
//! connection. Reports replies per second and the node's CPU time per reply. A local read measures
//! the socket's overhead alone; a put also includes a durable write. The last column is the
//! relative throughput of a second node that runs the flight recorder.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader as Lines};
use tokio::net::UnixStream;

/// The nodes take short turns, so that the machine's other load affects both.
const TURN: Duration = Duration::from_millis(100);
const TURNS: usize = 41;
/// Lines per response: the reply and its end-of-response line.
const LINES_PER_ANSWER: usize = 2;
/// Clock ticks per second, the unit in which `/proc` reports CPU time.
const TICKS_PER_SECOND: f64 = 100.0;

const READ: &str =
    r#"{"request":"cluster","timeout_ms":5000,"ask":{"get":{"key":"k","read":"local"}}}"#;
const PUT: &str = concat!(
    r#"{"request":"cluster","timeout_ms":5000,"ask":{"put":{"key":"k","#,
    r#""value":"0123456789012345678901234567890123456789012345678901234567890123","#,
    r#""lease":null,"given":{}}}}"#,
);

/// A running single-node cluster.
struct Node {
    process: Child,
    data: PathBuf,
}

impl Node {
    fn start(data: PathBuf, recorder: &str) -> Node {
        let up = ["up", "--json", "--listen", "127.0.0.1:0", "--flight-recorder", recorder];
        let mut process =
            quorate(&data, &up).stdout(Stdio::piped()).spawn().expect("the node starts");
        let mut banner = String::new();
        let out = process.stdout.take().expect("the node's stdout is piped");
        BufReader::new(out).read_line(&mut banner).expect("the node prints its banner");
        for args in [&["cluster", "init"][..], &["reg", "put", "k", "v"]] {
            let done = quorate(&data, args).stdout(Stdio::null()).status();
            assert!(done.expect("the command starts").success(), "{args:?}");
        }
        Node { process, data }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.process.kill().expect("the node is running");
        self.process.wait().expect("the node exits");
    }
}

fn main() {
    let home = tempfile::tempdir().expect("a directory");
    let nodes = ["off", "64MB"].map(|recorder| Node::start(home.path().join(recorder), recorder));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    println!("       connections in flight    answers/s  CPU us/answer  recording");
    for (name, request) in [("read", READ), ("put", PUT)] {
        for (connections, under_way) in [(1, 1), (16, 1), (256, 1), (1, 16), (16, 64)] {
            let before = cpu_seconds(&nodes[0].process);
            let (mut answers, mut rates, mut ratios) = (0, Vec::new(), Vec::new());
            for turn in 0..TURNS {
                let mut rate = [0.0; 2];
                for which in [turn % 2, 1 - turn % 2] {
                    let (started_at, data) = (Instant::now(), &nodes[which].data);
                    let count = runtime.block_on(hammer(data, request, connections, under_way));
                    rate[which] = count as f64 / started_at.elapsed().as_secs_f64();
                    answers += if which == 0 { count } else { 0 };
                }
                rates.push(rate[0]);
                ratios.push(rate[1] / rate[0]);
            }
            let cost = (cpu_seconds(&nodes[0].process) - before) * 1e6 / answers as f64;
            let (rate, ratio) = (median(rates), median(ratios));
            println!(
                "{name:<6} {connections:>11} {under_way:>9} {rate:>12.0} {cost:>14.1} {ratio:>10.3}"
            );
        }
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn quorate(data: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.env_remove("RUST_LOG").arg("--data").arg(data).args(args).stdin(Stdio::null());
    command
}

/// Sends requests for `TURN`, and returns the number of replies on all connections.
async fn hammer(data: &Path, request: &str, connections: usize, under_way: usize) -> usize {
    let until = Instant::now() + TURN;
    let batch = format!("{request}\n").repeat(under_way);
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..connections {
        let (batch, socket) = (batch.clone(), data.join("control.sock"));
        clients.spawn(async move {
            let mut stream = UnixStream::connect(socket).await.expect("the node listens");
            let (reader, mut writer) = stream.split();
            let (mut lines, mut answers, mut line) = (Lines::new(reader), 0, Vec::new());
            while Instant::now() < until {
                writer.write_all(batch.as_bytes()).await.expect("the node accepts the request");
                for _ in 0..under_way * LINES_PER_ANSWER {
                    line.clear();
                    lines.read_until(b'\n', &mut line).await.expect("the node replies");
                    assert!(!line.starts_with(br#"{"reply":"failure""#), "{}", line.escape_ascii());
                }
                answers += under_way;
            }
            answers
        });
    }
    clients.join_all().await.into_iter().sum()
}

/// Returns the CPU time that the node's process has used so far, in seconds.
fn cpu_seconds(node: &Child) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", node.id()))
        .expect("the quorate process is running");
    let (_, fields) = stat.rsplit_once(") ").expect("the process name is in parentheses");
    let ticks =
        fields.split(' ').skip(11).take(2).map(|field| field.parse::<f64>().expect("ticks"));
    ticks.sum::<f64>() / TICKS_PER_SECOND
}
