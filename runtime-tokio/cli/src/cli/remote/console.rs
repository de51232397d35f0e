//! `quorate console`. A node takes nobody behind a tunnel for its owner, so the browser gets a token.

use std::fs;
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use clap::Args;
use quorate_control::protocol::token::{TokenAnswer, TokenAsk};
use quorate_control::protocol::{Blob, Failure, Reply, Request};
use quorate_control::session::{Session, ended};
use serde_json::json;

use super::link::{self, Link, relay};
use crate::cli::output::{Output, note};

const TOKEN_LIFETIME_MS: u64 = 12 * 3_600_000;

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Console {
    /// The node's HTTP address, on its own machine
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:4480")]
    http: String,
    /// Only print the console's address
    #[arg(long)]
    no_browser: bool,
}

pub(in crate::cli) async fn run(
    data: &Path,
    console: Console,
    out: &mut Output,
) -> Result<(), Failure> {
    let Some(link) = link::current() else {
        let url = format!("http://{}/console/", console.http);
        return show(&url, (!console.no_browser).then_some(&url), out);
    };
    link.helper(&["reach", &console.http])?.finish()?;
    let cannot =
        |error| Failure::failed(format!("cannot serve the console on this machine: {error}"));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(cannot)?;
    let address = listener.local_addr().map_err(cannot)?;
    let url = format!("http://{address}/console/#token={}", create_token(data).await?);
    // Other users can read a browser's arguments, but not the link's directory.
    let page = data.join("console.html").to_string_lossy().into_owned();
    fs::write(&page, format!(r#"<meta http-equiv="refresh" content="0; url={url}">"#))
        .map_err(cannot)?;
    show(&url, (!console.no_browser).then_some(&page), out)?;
    note(&format!(
        "it leads to {} until Ctrl-C. Its token can do anything there for 12 hours",
        link.server()
    ));
    loop {
        let (stream, _) = listener.accept().map_err(cannot)?;
        let address = console.http.clone();
        thread::spawn(move || serve(link, &stream, &address).inspect_err(|it| note(&it.message)));
    }
}

async fn create_token(data: &Path) -> Result<String, Failure> {
    let ask = TokenAsk::Create {
        name: link::person(),
        prefix: Blob::default(),
        read_only: false,
        write_only: false,
        admin: true,
        lifetime_ms: Some(TOKEN_LIFETIME_MS),
        rate: None,
    };
    match Session::open(data, true).await?.last_reply(Request::Token { ask }).await? {
        Some(Reply::Token(TokenAnswer::Created { token, .. })) => Ok(token),
        _ => Err(ended()),
    }
}

fn serve(link: &Link, mut stream: &TcpStream, address: &str) -> Result<(), Failure> {
    let requests = stream.try_clone().map_err(|it| Failure::failed(it.to_string()))?;
    let relayed = relay(&mut link.helper(&["forward", address])?, requests, &mut stream);
    // The browser may have closed it.
    let _ = stream.shutdown(Shutdown::Both);
    relayed
}

/// Prints `url`, and has a browser open `page`.
fn show(url: &str, page: Option<&String>, out: &mut Output) -> Result<(), Failure> {
    let line = if out.is_json() { json!({ "url": url }).to_string() } else { url.to_owned() };
    out.raw(format!("{line}\n").as_bytes())?;
    let mut opener = Command::new(if cfg!(target_os = "macos") { "open" } else { "xdg-open" });
    opener.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    if page.is_some_and(|it| opener.arg(it).spawn().is_err()) {
        note("open that address in a browser");
    }
    Ok(())
}
