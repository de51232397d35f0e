//! An HTTP or HTTPS artifact server with injectable failures.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

/// A self-signed certificate for `localhost`, valid for a century, and its key.
const LOCALHOST: &str = include_str!("localhost.pem");

/// Serves the files of a directory.
pub(crate) struct Server {
    pub(crate) url: String,
    /// Number of connections accepted.
    pub(crate) asked: Arc<AtomicUsize>,
    /// Number of upcoming requests to answer with 503.
    pub(crate) failures: Arc<AtomicUsize>,
    /// Number of requests after which the server stops responding.
    pub(crate) answers: Arc<AtomicUsize>,
}

impl Server {
    pub(crate) fn http(folder: PathBuf) -> Server {
        Server::start(folder, None)
    }

    pub(crate) fn https(folder: PathBuf) -> Server {
        let certificate = CertificateDer::from_pem_slice(LOCALHOST.as_bytes()).unwrap();
        let key = PrivateKeyDer::from_pem_slice(LOCALHOST.as_bytes()).unwrap();
        let provider = Arc::new(quorate_runtime_tokio::net::tls::crypto_provider());
        let config = ServerConfig::builder_with_provider(provider);
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = config.with_single_cert(vec![certificate], key).unwrap();
        Server::start(folder, Some(Arc::new(config)))
    }

    /// Returns the certificate that HTTPS clients must trust.
    pub(crate) fn authority() -> &'static str {
        LOCALHOST
    }

    fn start(folder: PathBuf, tls: Option<Arc<ServerConfig>>) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let (requests, unwell) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let answers = Arc::new(AtomicUsize::new(usize::MAX));
        let server = Server {
            url: format!("{scheme}://localhost:{port}"),
            asked: Arc::clone(&requests),
            failures: Arc::clone(&unwell),
            answers: Arc::clone(&answers),
        };
        std::thread::spawn(move || {
            let mut waiting = Vec::new();
            for stream in listener.incoming() {
                let Ok(stream) = stream else { return };
                if requests.fetch_add(1, Ordering::SeqCst) >= answers.load(Ordering::SeqCst) {
                    waiting.push(stream);
                    continue;
                }
                let once = |left: usize| left.checked_sub(1);
                let fails = unwell.try_update(Ordering::SeqCst, Ordering::SeqCst, once).is_ok();
                // Ignore errors: a client disconnects if it rejects the certificate or the size.
                let _ = match &tls {
                    None => answer(stream, &folder, fails),
                    Some(config) => {
                        let tls = ServerConnection::new(Arc::clone(config)).unwrap();
                        answer(StreamOwned::<_, TcpStream>::new(tls, stream), &folder, fails)
                    }
                };
            }
        });
        server
    }
}

fn answer(mut stream: impl Read + Write, folder: &Path, fails: bool) -> std::io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        head.push(byte[0]);
    }
    let head = String::from_utf8(head).unwrap();
    let path = head.split(' ').nth(1).unwrap().trim_start_matches('/').to_owned();
    let (status, body) = match fs::read(folder.join(path)) {
        _ if fails => ("503 Service Unavailable", Vec::new()),
        Ok(body) => ("200 OK", body),
        Err(_) => ("404 Not Found", Vec::new()),
    };
    let head = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", body.len());
    stream.write_all(head.as_bytes())?;
    stream.write_all(&body)?;
    stream.flush()
}
