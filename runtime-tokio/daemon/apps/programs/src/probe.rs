//! Health checks of programs on this machine, over TCP or HTTP.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Range;
use std::time::Duration;
use std::{fs, io};

use nix::ifaddrs::getifaddrs;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::ingress::Http;
use quorate_core::apps::definition::ingress::origin::Origin;
use quorate_core::apps::program::backend::Port;
use quorate_core::apps::service::host_of;
use quorate_core::apps::values::Ready;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy, sink};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};

use crate::interfaces::ip;
use crate::relay;

/// Maximum number of bytes read from an HTTP response.
const MAX_RESPONSE_BYTES: u64 = 4 << 20;
/// Maximum number of redirects to another scheme or host name that a check follows.
const MAX_REDIRECTS: usize = 4;
/// How long a port forwarder gets to close a connection that it cannot forward.
const FORWARDING: Duration = Duration::from_millis(500);
const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// Why a check has failed.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("http://{address}{path} {cause}")]
    Http { address: String, path: String, cause: HttpError },
    #[error("tcp:{0} did not answer in time")]
    Timeout(u16),
    #[error("nothing is listening on port {0}: {1}")]
    Refused(u16, io::Error),
    #[error("nothing is listening on port {0} of `{1}`: {2}")]
    RefusedByService(u16, String, io::Error),
    #[error(
        "port {0} is open on loopback only, but clients are sent to {1}: make the program listen \
         there"
    )]
    LoopbackOnly(u16, SocketAddr),
    #[error(
        "port {0} is forwarded to a container, and the connection was closed at once: nothing \
         listens in the container"
    )]
    ClosedByForwarder(u16),
    #[error("the port {0} in `http` or `tcp`: {1}")]
    IngressPort(u16, Box<ProbeError>),
    #[error("the port {0} in `http` or `tcp`: it did not answer in time")]
    IngressPortTimeout(u16),
    #[error("the port {0} in `http` or `tcp`: {1}")]
    OnlyLocal(u16, io::Error),
}

/// Why a page fails its check. Each message follows its URL.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("cannot be reached: {0}")]
    Unreachable(io::Error),
    #[error("did not answer in time")]
    Timeout,
    #[error("answers with something other than HTTP")]
    NotHttp,
    #[error("answers with status {0}")]
    Status(u16),
    #[error("did not finish its answer in time")]
    Unfinished,
    #[error("{0}, as {1}")]
    AsOrigin(Box<HttpError>, Origin),
    #[error(
        "redirects to itself, as {0}, so no client would get the page: {remedy}",
        remedy = loop_remedy(.0)
    )]
    RedirectLoop(Origin),
}

/// The health check of one program.
#[derive(Clone, Debug)]
pub struct Probe {
    readiness: Ready,
    /// The hosts under which the program is published. Only those that belong to this machine are
    /// ever contacted.
    published: Vec<String>,
    /// Whether the check fails if the program responds only on loopback.
    needs_published: bool,
    /// Whether the port is one that a container publishes.
    is_container_port: bool,
    /// Whether Docker's proxy listens on the port. Looked up again after each failure.
    has_proxy: Option<bool>,
    /// The settings of the ingress, which an HTTP check of their port imitates.
    ingress: Option<Http>,
    /// Whether the page is not meant as a health check, so that only a server error counts against it.
    is_lenient: bool,
    /// For a stack, the service and its container's addresses, which take the place of loopback.
    inside: Option<(String, Vec<IpAddr>)>,
    /// Whether it connects for a client, which must not seem to be on loopback. A check is, and may.
    is_for_client: bool,
}

/// The received part of an HTTP response.
#[derive(Default)]
struct Response {
    status: Option<u16>,
    location: Option<String>,
    /// Whether a body that it has promised is outstanding.
    is_unfinished: bool,
    /// Whether the server speaks only HTTP/2, as one for gRPC does.
    is_http2: bool,
}

impl Response {
    fn has_status(&self, range: Range<u16>) -> bool {
        self.status.is_some_and(|it| range.contains(&it))
    }
}

impl Probe {
    /// Creates a check that connects on loopback, and to the `published` hosts if nothing listens
    /// there.
    pub fn new(readiness: Ready, published: Vec<String>) -> Probe {
        Probe {
            readiness,
            published,
            needs_published: false,
            is_container_port: false,
            has_proxy: None,
            ingress: None,
            is_lenient: false,
            inside: None,
            is_for_client: false,
        }
    }

    /// Creates a check that a port accepts connections at the address that clients are given.
    pub fn of_address(host: String, port: u16) -> Probe {
        Probe { needs_published: true, ..Probe::new(Ready::Tcp(port), vec![host]) }
    }

    /// Creates an application's check. `node` is the node's advertised address.
    pub fn of_app(definition: &Definition, node: Option<&str>) -> Probe {
        let ports = || definition.ports.iter().filter_map(|port| Port::read(port));
        let bound = ports().map(|port| port.ip).filter(|ip| !ip.is_empty());
        let services = definition.service.values().filter_map(|service| service.address.as_deref());
        let published = bound.chain(services).chain(node.map(host_of)).map(str::to_owned);
        let is_container_port = ports().any(|port| definition.ready == Ready::Tcp(port.host));
        let plain = Probe::new(definition.ready.clone(), published.collect());
        Probe { is_container_port, ingress: definition.http.clone(), ..plain }
    }

    /// Creates the check of a version that is on trial. An open port does not show that a web application
    /// works, so one that has no other check must answer `GET /` without a server error.
    pub fn of_trial(definition: &Definition, node: Option<&str>) -> Probe {
        let probe = Probe::of_app(definition, node);
        match &definition.http {
            Some(http) if definition.ready == Ready::Tcp(http.port) => {
                let address = format!("localhost:{}", http.port);
                let readiness = Ready::Http { address, path: "/".to_owned() };
                Probe { readiness, is_lenient: true, ..probe.for_client() }
            }
            // A program may believe `X-Forwarded-Proto` only from loopback, and redirect every client.
            Some(http) if matches!(&definition.ready, Ready::Http { address, .. } if port_of(address) == http.port) => {
                probe.for_client()
            }
            _ => probe,
        }
    }

    /// Makes the check connect to a container of `service`, which has these `addresses` while it runs.
    pub fn inside(self, service: &str, addresses: Vec<IpAddr>) -> Probe {
        Probe { inside: Some((service.to_owned(), addresses)), has_proxy: Some(false), ..self }
    }

    /// Makes it connect as it must for a client.
    pub fn for_client(self) -> Probe {
        Probe { is_for_client: true, ..self }
    }

    /// Runs the check once. A program without a network check always passes.
    pub async fn check(&mut self, within: Duration) -> Result<(), ProbeError> {
        let deadline = Instant::now() + within;
        let result = match self.readiness.clone() {
            Ready::Started | Ready::Notify => Ok(()),
            Ready::Tcp(port) => self.tcp(port, deadline, FORWARDING.min(within / 2)).await,
            Ready::Http { address, path } => {
                let result = self.http(&address, &path, deadline).await;
                // The query may contain a secret.
                let path = path.split_once('?').map_or(path.as_str(), |(path, _)| path);
                let inside =
                    self.inside.as_ref().map(|(it, _)| format!("{it}:{}", port_of(&address)));
                let address = inside.unwrap_or(address);
                result.map_err(|cause| ProbeError::Http { address, path: path.to_owned(), cause })
            }
        };
        if result.is_err() {
            self.has_proxy = None;
        }
        result
    }

    /// Like [`check`](Self::check), but also requires that clients can reach each of `ports`.
    pub async fn check_with_ports(
        &mut self,
        ports: impl IntoIterator<Item = u16>,
        within: Duration,
    ) -> Result<(), ProbeError> {
        self.check(within).await?;
        for port in ports {
            let connected = timeout(within, self.connect_tcp(port)).await;
            let connected = connected.map_err(|_| ProbeError::IngressPortTimeout(port))?;
            let stream = connected.map_err(|why| ProbeError::IngressPort(port, Box::new(why)))?;
            // It does not connect from that address, which MySQL would block after some aborted logins.
            let source = stream.peer_addr().map_or(Ok(None), |it| relay::own_address(it.ip()));
            source.map_err(|why| ProbeError::OnlyLocal(port, why))?;
        }
        Ok(())
    }

    async fn tcp(
        &mut self,
        port: u16,
        deadline: Instant,
        grace: Duration,
    ) -> Result<(), ProbeError> {
        let connected = timeout_at(deadline, self.connect_tcp(port)).await;
        let mut stream = connected.map_err(|_| ProbeError::Timeout(port))??;
        if self.has_proxy.is_none() && !self.is_container_port {
            self.has_proxy = spawn_blocking(move || has_docker_proxy(port)).await.ok();
        }
        // A forwarder accepts first and connects to the container afterwards. Other servers may
        // legitimately close a silent connection.
        if (self.is_container_port || self.has_proxy == Some(true))
            && let Ok(Ok(0) | Err(_)) = timeout(grace, stream.read(&mut [0])).await
        {
            return Err(ProbeError::ClosedByForwarder(port));
        }
        Ok(())
    }

    pub async fn connect_tcp(&self, port: u16) -> Result<TcpStream, ProbeError> {
        let refused = |error| match &self.inside {
            Some((service, _)) => ProbeError::RefusedByService(port, service.clone(), error),
            None => ProbeError::Refused(port, error),
        };
        let own = if self.needs_published { self.own_addresses().await } else { Vec::new() };
        let Some(first) = own.first() else {
            return self.connect(&LOOPBACK, port).await.map_err(refused);
        };
        let error = match self.connect_any(&own, port).await {
            Ok(stream) => return Ok(stream),
            Err(error) => error,
        };
        let address = SocketAddr::new(*first, port);
        Err(match self.connect_any(&LOOPBACK, port).await {
            Ok(_) => ProbeError::LoopbackOnly(port, address),
            Err(_) => refused(error),
        })
    }

    /// Connects on one of the loopback addresses, or else on a published one.
    async fn connect(&self, loopback: &[IpAddr], port: u16) -> io::Result<TcpStream> {
        match &self.inside {
            Some((_, addresses)) if addresses.is_empty() => {
                return Err(io::Error::other("it is not running"));
            }
            Some((_, addresses)) => return self.connect_any(addresses, port).await,
            None => {}
        }
        match self.connect_any(loopback, port).await {
            Ok(stream) => Ok(stream),
            Err(error) => {
                self.connect_any(&self.own_addresses().await, port).await.map_err(|_| error)
            }
        }
    }

    /// Tries each address in turn. Returns the first successful connection, or the first error.
    async fn connect_any(&self, addresses: &[IpAddr], port: u16) -> io::Result<TcpStream> {
        let mut first = None;
        for to in addresses.iter().map(|ip| SocketAddr::new(*ip, port)) {
            let connected = match self.is_for_client {
                true => relay::connect(to).await,
                false => relay::connect_as(None, to).await,
            };
            match connected {
                Ok(stream) => return Ok(stream),
                Err(error) => drop(first.get_or_insert(error)),
            }
        }
        Err(first.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()))
    }

    /// Returns the published addresses that belong to this machine. Behind NAT, the advertised
    /// address belongs to another machine.
    async fn own_addresses(&self) -> Vec<IpAddr> {
        let mut all = Vec::new();
        for host in &self.published {
            let found = lookup_host((host.as_str(), 0)).await.into_iter().flatten();
            all.extend(found.map(|address| address.ip()));
        }
        if all.iter().any(|ip| !ip.is_loopback()) {
            let own = spawn_blocking(interface_addresses).await.unwrap_or_default();
            all.retain(|ip| ip.is_loopback() || own.contains(ip));
        }
        all
    }

    async fn http(&self, address: &str, path: &str, deadline: Instant) -> Result<(), HttpError> {
        let ingress = self.ingress.as_ref().filter(|it| it.port == port_of(address));
        let Some((ingress, mut origin)) = ingress.zip(ingress.and_then(Http::checked_origin))
        else {
            let headers = format!("Host: {address}\r\n");
            return self.judge(&self.get(address, path, &headers, deadline).await?);
        };
        let mut visited = Vec::new();
        loop {
            let response = self.get(address, path, &forwarding_headers(&origin), deadline).await?;
            let location = response.location.as_ref().filter(|_| response.has_status(300..400));
            let Some(next) = location.and_then(|it| ingress.redirected_origin(&origin, path, it))
            else {
                return self
                    .judge(&response)
                    .map_err(|why| HttpError::AsOrigin(Box::new(why), origin));
            };
            visited.push(origin);
            if visited.contains(&next) || visited.len() > MAX_REDIRECTS {
                return if self.is_lenient { Ok(()) } else { Err(HttpError::RedirectLoop(next)) };
            }
            origin = next;
        }
    }

    fn judge(&self, response: &Response) -> Result<(), HttpError> {
        let passing = if self.is_lenient { 200..500 } else { 200..400 };
        match response.status {
            None if response.is_http2 && self.is_lenient => Ok(()),
            None => Err(HttpError::NotHttp),
            Some(status) if !passing.contains(&status) => Err(HttpError::Status(status)),
            Some(_) if response.is_unfinished && !self.is_lenient => Err(HttpError::Unfinished),
            Some(_) => Ok(()),
        }
    }

    async fn get(
        &self,
        address: &str,
        path: &str,
        headers: &str,
        deadline: Instant,
    ) -> Result<Response, HttpError> {
        let named = host_of(address).parse::<IpAddr>().ok();
        let loopback = named.as_ref().map_or(&LOOPBACK[..], std::slice::from_ref);
        let request = format!(
            "GET {path} HTTP/1.1\r\n{headers}User-Agent: quorate\r\nConnection: close\r\n\r\n"
        );
        let mut response = Response::default();
        let exchange = async {
            let mut stream = self.connect(loopback, port_of(address)).await?;
            stream.write_all(request.as_bytes()).await?;
            read_response(stream, &mut response).await
        };
        let ended = timeout_at(deadline, exchange).await;
        response.is_unfinished &= ended.is_err();
        match (response.status, ended) {
            (None, Ok(Err(error))) => Err(HttpError::Unreachable(error)),
            (None, Err(_)) => Err(HttpError::Timeout),
            _ => Ok(response),
        }
    }
}

fn port_of(address: &str) -> u16 {
    address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(80)
}

/// Returns the headers that the ingress sets for a client on this machine.
fn forwarding_headers(Origin { scheme, host, .. }: &Origin) -> String {
    format!(
        "Host: {host}\r\nX-Forwarded-Host: {host}\r\nX-Forwarded-Proto: {scheme}\r\n\
         X-Forwarded-For: 127.0.0.1\r\nX-Real-Ip: 127.0.0.1\r\n"
    )
}

fn loop_remedy(origin: &Origin) -> &'static str {
    match origin.scheme {
        "https" => "if it insists on HTTPS, make it trust the header `X-Forwarded-Proto`",
        _ => "check a page that answers without a redirect",
    }
}

/// Reads a response to its end, so that the server does not see a broken connection. Records each fact
/// as soon as it is known. A chunked body may be an endless stream, so its first chunk is enough.
///
/// hyper would fail checks that are served by a script, which may print only a status line.
async fn read_response(stream: TcpStream, into: &mut Response) -> io::Result<()> {
    let Response { status, location, is_unfinished, is_http2 } = into;
    let mut response = BufReader::new(stream.take(MAX_RESPONSE_BYTES));
    let (mut line, mut length) = (Vec::new(), MAX_RESPONSE_BYTES);
    let mut is_chunked = false;
    // Such a server begins with a SETTINGS frame: a length, the type 4, no flags and the stream 0.
    *is_http2 = matches!(response.fill_buf().await?, [0, _, _, 4, 0, 0, 0, 0, 0, ..]);
    if *is_http2 {
        return Ok(());
    }
    // Informational responses precede the final one.
    while status.is_none() {
        line.clear();
        if response.read_until(b'\n', &mut line).await? == 0 {
            let cause = "the connection was closed without a response";
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, cause));
        }
        let text = String::from_utf8_lossy(&line);
        let code = text.strip_prefix("HTTP/1.").and_then(|rest| rest.get(2..5)?.parse().ok());
        let Some(code): Option<u16> = code else { return Ok(()) };
        *status = (code >= 200).then_some(code);
        loop {
            line.clear();
            response.read_until(b'\n', &mut line).await?;
            let spelled = String::from_utf8_lossy(line.trim_ascii());
            let header = spelled.to_ascii_lowercase();
            if header.is_empty() {
                break;
            }
            if header.starts_with("location:") {
                *location = spelled.split_once(':').map(|(_, value)| value.trim().to_owned());
            }
            if let Some(value) = header.strip_prefix("content-length:") {
                length = value.trim().parse().unwrap_or(length);
                *is_unfinished = true;
            }
            is_chunked |= header.starts_with("transfer-encoding:") && header.ends_with("chunked");
        }
    }
    if matches!(status, Some(204 | 304)) {
        return Ok(());
    }
    if !is_chunked {
        return copy(&mut response.take(length), &mut sink()).await.map(drop);
    }
    *is_unfinished = true;
    loop {
        line.clear();
        response.read_until(b'\n', &mut line).await?;
        let size = String::from_utf8_lossy(&line);
        let size =
            u64::from_str_radix(size.split(';').next().unwrap_or("").trim(), 16).unwrap_or(0);
        // A line break follows each chunk, also the last one, which is empty.
        copy(&mut (&mut response).take(size.saturating_add(2)), &mut sink()).await?;
        *is_unfinished = false;
        if size == 0 {
            return Ok(());
        }
    }
}

fn interface_addresses() -> Vec<IpAddr> {
    let all = getifaddrs().into_iter().flatten().filter_map(|interface| interface.address);
    all.filter_map(|address| ip(&address)).collect()
}

/// Returns whether Docker's userland proxy serves this port, as it does for a container that a unit
/// or a script has started.
fn has_docker_proxy(port: u16) -> bool {
    if quorate_platform::is_portable() {
        return false;
    }
    let arguments = format!("\0-host-port\0{port}\0");
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes
        .filter_map(|process| fs::read(process.path().join("cmdline")).ok())
        .any(|command| String::from_utf8_lossy(&command).contains(&arguments))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::net::TcpListener;

    use super::*;

    const LONG: Duration = Duration::from_secs(30);

    async fn listen(host: &str) -> (TcpListener, u16) {
        let listener = TcpListener::bind((host, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        (listener, port)
    }

    fn http(port: u16) -> Probe {
        Probe::new(format!("http://127.0.0.1:{port}/health").parse().unwrap(), Vec::new())
    }

    async fn accept_request(listener: &TcpListener) -> TcpStream {
        let (mut stream, mut request) = (listener.accept().await.unwrap().0, Vec::new());
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await.unwrap());
        }
        assert!(request.starts_with(b"GET /health "));
        stream
    }

    #[tokio::test]
    async fn the_final_status_decides() {
        let (listener, port) = listen("127.0.0.1").await;
        for (response, cause) in [
            ("HTTP/1.1 204 \r\n\r\n", None),
            ("HTTP/1.1 200 OK\n", None),
            ("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", None),
            ("HTTP/1.0 503 No\r\n\r\n", Some("status 503")),
            ("no", Some("other than HTTP")),
            ("", Some("closed without a response")),
        ] {
            let serve = async {
                accept_request(&listener).await.write_all(response.as_bytes()).await.unwrap();
            };
            let mut probe = http(port);
            match (tokio::join!(probe.check(LONG), serve).0, cause) {
                (Err(error), Some(cause)) => assert!(error.to_string().contains(cause), "{error}"),
                (result, cause) => {
                    assert!(result.is_ok() && cause.is_none(), "{result:?} {cause:?}");
                }
            }
        }
    }

    fn web_application(port: u16, is_https: bool, ready: &str) -> Definition {
        let http = json!({ "port": port, "host": "notes.test", "https": is_https });
        let definition = json!({ "name": "notes", "run": ["a"], "ready": ready, "http": http });
        serde_json::from_value(definition).unwrap()
    }

    /// Runs `probe` against a server whose status line and headers `answer` derives from the request.
    async fn check_against(
        mut probe: Probe,
        listener: &TcpListener,
        answer: impl Fn(&str) -> &'static str,
    ) -> Result<(), ProbeError> {
        let mut check = std::pin::pin!(probe.check(LONG));
        loop {
            let mut stream = tokio::select! {
                result = &mut check => return result,
                accepted = listener.accept() => accepted.unwrap().0,
            };
            let mut request = String::new();
            let read = async {
                while !request.ends_with("\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap().into());
                }
            };
            tokio::select! {
                result = &mut check => return result,
                () = read => {}
            }
            let response = format!("HTTP/1.1 {}\r\n\r\n", answer(&request));
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_check_of_the_ingress_port_gets_past_the_programs_guards() {
        const TO_HTTPS: &str = "301 \r\nLocation: https://notes.test/Ping";
        let (listener, port) = listen("127.0.0.1").await;
        let url = format!("http://127.0.0.1:{port}/Ping");
        for (is_https, page, cause) in [
            (true, "200 ", None),
            (true, "302 \r\nLocation: /login", None),
            (true, "500 ", Some("status 500, as https://notes.test")),
            (true, TO_HTTPS, Some("redirects to itself")),
            (false, "200 ", None),
            (false, "500 ", Some("status 500")),
        ] {
            let answer = |request: &str| match request {
                _ if !request.contains("\nHost: notes.test\r") => "421 ",
                _ if !request.contains("\nX-Forwarded-Proto: https\r") => TO_HTTPS,
                _ => page,
            };
            let probe = Probe::of_app(&web_application(port, is_https, &url), None);
            match (check_against(probe, &listener, answer).await, cause) {
                (Err(error), Some(cause)) => assert!(error.to_string().contains(cause), "{error}"),
                (result, cause) => {
                    assert!(result.is_ok() && cause.is_none(), "{result:?} {cause:?}");
                }
            }
        }
    }

    #[tokio::test]
    async fn a_trial_without_an_http_check_fails_only_for_a_server_error() {
        let (listener, port) = listen("127.0.0.1").await;
        let definition = web_application(port, true, &format!("tcp:{port}"));
        for (page, passes) in [("404 ", true), ("503 ", false)] {
            let result =
                check_against(Probe::of_trial(&definition, None), &listener, |_| page).await;
            assert_eq!(result.is_ok(), passes, "{page}: {result:?}");
        }
    }

    #[tokio::test]
    async fn the_body_is_read_to_its_end_and_no_further() {
        let (listener, port) = listen("127.0.0.1").await;
        let serve = async {
            let (mut stream, body) = (accept_request(&listener).await, vec![b'x'; 1 << 20]);
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
            stream.write_all(head.as_bytes()).await.unwrap();
            stream.write_all(&body).await.unwrap();
            // A client that closes with unread data resets the connection.
            assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
        };
        let mut probe = http(port);
        let both = timeout(LONG, async { tokio::join!(probe.check(2 * LONG), serve) });
        both.await.unwrap().0.unwrap();
    }

    /// The clock is paused once the response is sent, and then advances to the check's deadline.
    #[tokio::test]
    async fn a_stream_passes_but_a_hung_body_does_not() {
        let (listener, port) = listen("127.0.0.1").await;
        for (rest, passes) in [
            ("Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n", true),
            ("\r\nok", true),
            ("Transfer-Encoding: chunked\r\n\r\n", false),
            ("Content-Length: 80\r\n\r\nok", false),
        ] {
            let serve = async {
                let mut stream = accept_request(&listener).await;
                stream.write_all(format!("HTTP/1.1 200 OK\r\n{rest}").as_bytes()).await.unwrap();
                tokio::time::pause();
                // Without an earlier timer, the clock could reach the deadline before the read.
                tokio::time::sleep(LONG / 2).await;
                stream
            };
            let mut probe = http(port);
            let (result, _open) = tokio::join!(probe.check(LONG), serve);
            tokio::time::resume();
            assert_eq!(result.is_ok(), passes, "{rest:?}: {result:?}");
        }
    }

    /// Only Linux has several loopback addresses by default.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_port_is_checked_at_the_published_address() {
        let (listener, port) = listen("127.0.0.7").await;
        let published = || vec!["127.0.0.7".to_owned()];
        Probe::new(Ready::Tcp(port), published()).check(LONG).await.unwrap();
        let mut probe = Probe::of_address("127.0.0.7".into(), port);
        probe.check(LONG).await.unwrap();
        drop(listener);
        let (_listener, port) = listen("127.0.0.1").await;
        let error = Probe::of_address("127.0.0.7".into(), port).check(LONG).await.unwrap_err();
        assert!(error.to_string().contains("loopback only"), "{error}");
        let foreign = Probe::of_address("192.0.2.77".into(), port);
        assert!(foreign.own_addresses().await.is_empty());
    }

    #[tokio::test]
    async fn an_immediate_close_fails_only_behind_a_forwarder() {
        let (listener, port) = listen("127.0.0.1").await;
        for (is_container_port, hangs_up, passes) in
            [(true, true, false), (true, false, true), (false, true, true)]
        {
            let mut probe = Probe { is_container_port, ..Probe::new(Ready::Tcp(port), Vec::new()) };
            let serve = async { (!hangs_up).then_some(listener.accept().await.unwrap()) };
            let (result, _open) = tokio::join!(probe.check(LONG), serve);
            assert_eq!(result.is_ok(), passes, "{result:?}");
        }
        drop(listener);
        let error = Probe::new(Ready::Tcp(port), Vec::new()).check(LONG).await.unwrap_err();
        assert!(error.to_string().contains("nothing is listening"), "{error}");
    }
}
