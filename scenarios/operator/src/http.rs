//! A client of a node's HTTP API, as a process on the node's host.

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::os::Process;
use tokio::time::timeout;

use crate::addresses::{ETCD, HTTP, INGRESS, SHOP_NAME};
use crate::plan::Host;
use crate::world::{PATIENCE, World, address};

#[derive(Debug)]
pub struct Response {
    /// Zero if the node did not answer.
    pub status: u16,
    pub body: String,
}

impl Response {
    pub fn is_ok(&self) -> bool {
        (200..300).contains(&self.status)
    }

    pub fn document(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

/// A request in progress. Dropping it closes the connection.
pub struct Curl(Process);

impl Curl {
    /// `request` is the method, the path and an optional body, separated by spaces.
    pub fn start(host: Host, request: &str, headers: &[&str]) -> Curl {
        let mut words = request.splitn(3, ' ');
        let [method, path, body] = [(); 3].map(|()| words.next().unwrap_or_default());
        let (to, name) = match path.split('/').nth(1) {
            Some("v3") => (ETCD, ETCD),
            Some("shop") => (INGRESS, SHOP_NAME),
            _ => (HTTP, HTTP),
        };
        let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
        // With HTTP/1.0, the body of the response is not chunked.
        let request = format!(
            "{method} {path} HTTP/1.0\r\nhost: {name}\r\ncontent-length: {}\r\n{headers}\r\n{body}",
            body.len()
        );
        Curl(Process::start("curl", address(host), async move {
            let Ok(mut stream) = TcpStream::connect(to).await else { return 7 };
            let _ = stream.write_all(request.as_bytes()).await;
            let mut buffer = [0; 4_096];
            while let Ok(length @ 1..) = stream.read(&mut buffer).await {
                Process::current().state.borrow_mut().stdout.extend(&buffer[..length]);
            }
            0
        }))
    }

    /// Returns what has arrived so far.
    pub fn response(&self) -> Response {
        let state = self.0.state.borrow();
        let text = String::from_utf8_lossy(&state.stdout);
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or_default();
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        Response { status: status.unwrap_or(0), body: body.to_owned() }
    }
}

impl Drop for Curl {
    fn drop(&mut self) {
        self.0.kill();
    }
}

/// Makes a request, and waits for the whole response.
pub async fn request(host: Host, request: &str, headers: &[&str]) -> Response {
    let curl = Curl::start(host, request, headers);
    let _ = timeout(PATIENCE, curl.0.wait()).await;
    curl.response()
}

/// Creates an access token, and returns its header.
pub async fn log_in(world: &World, host: Host) -> Result<String, String> {
    let created = world.look(host, &format!("token create t{} --json", world.unique())).await;
    Ok(bearer(created.document()["token"].as_str().ok_or(created.stderr)?))
}

pub fn bearer(token: &str) -> String {
    format!("authorization: Bearer {token}")
}
