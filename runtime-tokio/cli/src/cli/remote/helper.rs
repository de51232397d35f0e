//! What this binary does on a server for a command on another machine.
//!
//! Its verbs and their output are a protocol between versions, so they may only be added to.

use std::env::consts::ARCH;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream, ToSocketAddrs};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::thread;
use std::time::Duration;

use quorate_control::protocol::Failure;
use quorate_control::protocol::wire::Frame;
use quorate_control::server::PERSON;
use quorate_platform::sys;

use super::link::SOCKET_FILE;
use super::node_id::ask_for_id;
use super::ssh::forward;
use super::{artifacts, images};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time that a node gets to answer, so that the command can try another server.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);

fn failed(error: impl ToString) -> Failure {
    Failure::failed(error.to_string())
}

pub(in crate::cli) fn run(arguments: &[&str]) -> Result<(), Failure> {
    // Standard output would hold back whatever does not end with a line break.
    #[expect(clippy::disallowed_methods, reason = "no simulation runs the helper")]
    let mut out = File::from(io::stdout().as_fd().try_clone_to_owned().map_err(failed)?);
    match *arguments {
        ["connect", data, person, node] => connect(data.as_ref(), person, node, &mut out),
        ["ports", image] => {
            writeln!(out, "{}", images::ports_here(image).unwrap_or_default()).map_err(failed)
        }
        ["forward", address] => {
            let stream = reach(address)?;
            let requests = stream.try_clone().map_err(failed)?;
            relay(move |input| {
                forward(input, &mut &requests).and(requests.shutdown(Shutdown::Write))
            });
            forward(&mut &stream, &mut out).map_err(failed)
        }
        ["engine"] => {
            let (_, socket) = images::engine_of_node();
            let stream = UnixStream::connect(socket).map_err(|error| {
                failed(format!("no container engine is running there ({socket}: {error})"))
            })?;
            pass_on(stream, &mut out).map_err(failed)
        }
        ["reach", address] => reach(address).map(drop),
        ["listen", ref addresses @ ..] => listen(addresses, &mut out),
        ["image", name, tag, id, base] => images::receive([name, tag, id, base], &mut out),
        ["artifact", data, key, base] => {
            runtime()?.block_on(artifacts::receive(data.as_ref(), key, base, &mut out))
        }
        _ => Err(Failure::usage("this version of Quorate lacks that command: upgrade the server")),
    }
}

fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(failed)
}

/// Passes standard input on in the background. The other direction reports a broken connection.
fn relay(copy: impl FnOnce(&mut dyn Read) -> io::Result<()> + Send + 'static) {
    thread::spawn(move || drop(copy(&mut sys::stdin())));
}

/// Prints this machine's architecture, and then is a control connection. `node` is the ID that the node must have,
/// or empty.
fn connect(data: &Path, person: &str, node: &str, out: &mut File) -> Result<(), Failure> {
    let open = || {
        UnixStream::connect(data.join(SOCKET_FILE)).map_err(|error| {
            let what = if data.parent().is_some_and(|it| it.ends_with("stores")) {
                "the node has no such store: see `quorate store list`".to_owned()
            } else {
                format!(
                    "no node is running on {} ({error}): see `journalctl -u 'quorate*'` there",
                    data.display()
                )
            };
            Failure::unreachable(what)
        })
    };
    let silent = |error| Failure::unreachable(format!("its node does not answer: {error}"));
    let mut stream = open()?;
    // A node that was not restarted after an upgrade closes the connection.
    if !introduce(&stream, person).map_err(silent)? {
        stream = open()?;
    }
    if !node.is_empty() && runtime()?.block_on(ask_for_id(data))?.to_string() != node {
        return Err(Failure::unreachable(
            "it has another node than the context knows: mount its data disk, or use `quorate server replace`",
        ));
    }
    writeln!(out, "{ARCH}").map_err(failed)?;
    pass_on(stream, out)
        .map_err(|error| Failure::unreachable(format!("its node has gone: {error}")))
}

/// Connects standard input and `out` to `stream`, until that ends.
fn pass_on(mut stream: UnixStream, out: &mut File) -> io::Result<()> {
    let requests = stream.try_clone()?;
    relay(move |input| forward(input, &mut &requests).and(requests.shutdown(Shutdown::Write)));
    forward(&mut stream, out)
}

/// Sends the user's name for the audit log. Returns `false` if the node is too old to accept it.
fn introduce(mut stream: &UnixStream, person: &str) -> io::Result<bool> {
    stream.write_all(format!("{PERSON}{}\n", person.replace('\n', " ")).as_bytes())?;
    stream.set_read_timeout(Some(GREETING_TIMEOUT))?;
    // The node sends nothing after its answer, so no later reply is left in this buffer.
    for line in io::BufRead::lines(io::BufReader::new(stream)) {
        match serde_json::from_str(&line?) {
            Ok(Frame::Starting { .. }) => {}
            Ok(Frame::End) => return stream.set_read_timeout(None).map(|()| true),
            _ => break,
        }
    }
    Ok(false)
}

fn reach(address: &str) -> Result<TcpStream, Failure> {
    let mut result = Err(io::Error::other("it has no address"));
    for candidate in address.to_socket_addrs().map_err(|it| failed(format!("{address}: {it}")))? {
        result = result.or_else(|_| TcpStream::connect_timeout(&candidate, CONNECT_TIMEOUT));
    }
    result.map_err(|error| failed(format!("{address}: {error}")))
}

/// Prints the ports that are taken on one line, and listens at the others until its input ends.
fn listen(ports: &[&str], out: &mut File) -> Result<(), Failure> {
    let bind = |port: &&str| {
        TcpListener::bind(format!("[::]:{port}")).or_else(|error| match error.kind() {
            io::ErrorKind::AddrInUse => Err(error),
            _ => TcpListener::bind(format!("0.0.0.0:{port}")),
        })
    };
    let listeners: Vec<io::Result<TcpListener>> = ports.iter().map(bind).collect();
    let taken = ports.iter().zip(&listeners).filter(|(_, it)| it.is_err()).map(|(port, _)| *port);
    writeln!(out, "{}", taken.collect::<Vec<_>>().join(" ")).map_err(failed)?;
    forward(&mut sys::stdin(), &mut io::sink()).map_err(failed)
}
