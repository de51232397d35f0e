//! `quorate console`: signs a browser in, with a link that works once.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use clap::Args;
use quorate_control::operations::token::{Create, SignIn, SignInDoc};
use quorate_control::owner::sign_in_link;
use quorate_control::protocol::{Blob, Failure, OUTDATED};
use quorate_control::session::{Session, ended};
use serde_json::json;

use super::link::{self, Link, relay};
use crate::cli::output::{Output, note};

const TOKEN_LIFETIME_MS: u64 = 12 * 3_600_000;

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Console {
    /// The node's HTTP address, on its own machine [default: the one that it listens on]
    #[arg(long, value_name = "ADDRESS")]
    http: Option<String>,
    /// Only print the link that signs in
    #[arg(long)]
    no_browser: bool,
}

pub(in crate::cli) async fn run(
    data: &Path,
    console: Console,
    out: &mut Output,
) -> Result<(), Failure> {
    let Some(link) = link::current() else {
        let (url, code) = create_code(data, None).await?;
        let url = console.http.map_or(url, |address| format!("http://{address}"));
        return show(&sign_in_link(&url, &code), console.no_browser, out);
    };

    // A token in the person's name shows in the audit log, and outlasts a restart of the node.
    let token = create_token(data).await?;
    let (remote, fragment) = match create_code(data, Some(token.clone())).await {
        Ok((url, code)) => (url, format!("code={code}")),
        // The console of 0.3.0 takes the token itself, and is needed during an upgrade.
        Err(failure) if failure.detail.contains_key(OUTDATED) => {
            ("http://127.0.0.1:4480".to_owned(), format!("token={token}"))
        }
        Err(failure) => return Err(failure),
    };
    let (scheme, remote) = remote.split_once("://").ok_or_else(ended)?;
    let remote = console.http.unwrap_or_else(|| remote.to_owned());
    link.helper(&["reach", &remote])?.finish()?;

    let cannot =
        |error| Failure::failed(format!("cannot serve the console on this machine: {error}"));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(cannot)?;
    let address = listener.local_addr().map_err(cannot)?;
    show(&format!("{scheme}://{address}/console/#{fragment}"), console.no_browser, out)?;
    note(&format!(
        "it leads to {} until Ctrl-C, and signs in as an admin for 12 hours",
        link.server()
    ));
    loop {
        let (stream, _) = listener.accept().map_err(cannot)?;
        let remote = remote.clone();
        thread::spawn(move || serve(link, &stream, &remote).inspect_err(|it| note(&it.message)));
    }
}

/// Returns the node's URL on its own machine, and a sign-in code for `token` or else for the owner.
pub(in crate::cli) async fn create_code(
    data: &Path,
    token: Option<String>,
) -> Result<(String, String), Failure> {
    let mut session = Session::open_soon(data, true).await?;
    let SignInDoc { url, code } = session.call(SignIn { token }).await?;
    Ok((url, code))
}

async fn create_token(data: &Path) -> Result<String, Failure> {
    let create = Create {
        name: link::person(),
        prefix: Blob::default(),
        read_only: false,
        write_only: false,
        admin: true,
        lifetime_ms: Some(TOKEN_LIFETIME_MS),
        rate: None,
    };
    Ok(Session::open(data, true).await?.call(create).await?.token)
}

fn serve(link: &Link, mut stream: &TcpStream, address: &str) -> Result<(), Failure> {
    let requests = stream.try_clone().map_err(|it| Failure::failed(it.to_string()))?;
    let relayed = relay(&mut link.helper(&["forward", address])?, requests, &mut stream);
    // The browser may have closed it.
    let _ = stream.shutdown(Shutdown::Both);
    relayed
}

/// Prints `url`, and has a browser open it.
fn show(url: &str, no_browser: bool, out: &mut Output) -> Result<(), Failure> {
    let line = if out.is_json() { json!({ "url": url }).to_string() } else { url.to_owned() };
    out.raw(format!("{line}\n").as_bytes())?;
    if !no_browser && open_in_browser(url).is_err() {
        note("open that address in a browser");
    }
    Ok(())
}

/// Other users can read a browser's arguments, so it gets a private page that leads to `url`.
fn open_in_browser(url: &str) -> io::Result<()> {
    let page = tempfile::Builder::new().prefix("quorate-console-").suffix(".html").tempfile()?;
    fs::write(&page, format!(r#"<meta http-equiv="refresh" content="0; url={url}">"#))?;
    let mut opener = Command::new(if cfg!(target_os = "macos") { "open" } else { "xdg-open" });
    opener.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    opener.arg(page.path()).spawn().map(drop)?;
    // The browser may read it after this command has ended.
    page.keep().map(drop).map_err(|error| error.error)
}
