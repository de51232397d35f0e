//! HTTPS with a certificate supplied by the operator.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::process::{TestNode, owner_header};

const ONE: &str = include_str!("certificate/one.pem");
const TWO: &str = include_str!("certificate/two.pem");

/// Sends a request from a client that trusts only `certificate`, and returns the response.
fn ask(to: &str, certificate: &str) -> std::io::Result<String> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()).unwrap();
    let provider = Arc::new(quorate_runtime_tokio::net::tls::crypto_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = ServerName::try_from("node.example").unwrap();
    let connection = ClientConnection::new(Arc::new(config), name).unwrap();
    let mut stream = StreamOwned::new(connection, TcpStream::connect(to)?);
    let head = "GET /v1/stores/main/keys/k HTTP/1.1\r\nHost: node.example\r\nConnection: close\r\n";
    stream.write_all(format!("{head}{}\r\n", owner_header(to)).as_bytes())?;
    let mut answer = String::new();
    // The server may close the connection without a TLS close_notify.
    match stream.read_to_string(&mut answer) {
        Err(error) if answer.is_empty() => Err(error),
        _ => Ok(answer),
    }
}

#[test]
fn a_renewed_certificate_counts_at_once_and_a_broken_one_never() {
    let mut node = TestNode::new();
    let file = node.data.with_file_name("http.pem");
    let path = file.to_str().unwrap().to_owned();
    let write = |text: &str, later_s: u64| {
        fs::write(&path, text).unwrap();
        let at = SystemTime::now() + Duration::from_secs(later_s);
        fs::File::options().append(true).open(&path).unwrap().set_modified(at).unwrap();
    };
    node.run(&["put", "k", "green"]).ok();
    write("no certificate", 0);
    let up =
        ["up", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--http-certificate", &path];
    assert!(node.run(&up).refused(2).contains("http.pem"));
    write(ONE, 1);
    node.start_with(&["--http", "127.0.0.1:0", "--http-certificate", &path]);
    let to = node.http();
    let to = to.trim_start_matches("https://");
    assert!(ask(to, ONE).unwrap().ends_with("green"));
    assert!(ask(to, TWO).is_err());
    write(TWO, 2);
    assert!(ask(to, TWO).unwrap().ends_with("green"));
    write("half a", 3);
    assert!(ask(to, TWO).unwrap().ends_with("green"));
}
