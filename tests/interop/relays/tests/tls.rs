//! A Nostr relay behind TLS is trusted only if its certificate is valid for its name under the
//! system's certificate authorities.

#[path = "../../../../runtime-tokio/cli/tests/processes/process.rs"]
mod process;
mod support;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use process::Done;
use quorate_runtime_tokio::rollout::keys::nsec;
use support::*;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

/// Starts a TLS proxy for `localhost` in front of the relay at `url`. Returns its URL and
/// certificate.
async fn behind_tls(url: &str) -> (String, String) {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let provider = Arc::new(quorate_runtime_tokio::net::tls::crypto_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let to = url.trim_start_matches("ws://").trim_end_matches('/').to_owned();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (acceptor, to) = (acceptor.clone(), to.clone());
            tokio::spawn(async move {
                let Ok(mut outside) = acceptor.accept(stream).await else { return };
                let mut inside = TcpStream::connect(to).await.unwrap();
                let _ = tokio::io::copy_bidirectional(&mut outside, &mut inside).await;
            });
        }
    });
    (format!("wss://localhost:{port}"), made.cert.pem())
}

/// Runs `quorate rollout sign` with `authorities` as the system's certificate authorities.
fn sign(home: &Path, url: &str, authorities: &Path) -> Done {
    let key_file = home.join("nsec");
    fs::write(&key_file, nsec(&key(1))).unwrap();
    fs::set_permissions(&key_file, fs::Permissions::from_mode(0o600)).unwrap();
    let hash = "07".repeat(32);
    let what = ["rollout", "sign", "upgrade", "--version", "1.0.0", "--network", NETWORK];
    let how = ["--hash", &hash, "--key", key_file.to_str().unwrap(), "--relay", url];
    let mut command = process::quorate(&home.join("no-node"), &[&what[..], &how[..]].concat());
    command.env("SSL_CERT_FILE", authorities).env_remove("SSL_CERT_DIR");
    Done::of(&command.output().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_behind_tls_is_believed_if_an_authority_of_the_system_vouches_for_it() {
    let (_relay, url) = relay(builder()).await;
    let (secure, certificate) = behind_tls(&url).await;
    let home = tempfile::tempdir().unwrap();
    let (right, other) = (home.path().join("right.pem"), home.path().join("other.pem"));
    fs::write(&right, certificate).unwrap();
    fs::write(&other, behind_tls(&url).await.1).unwrap();

    let by_number = secure.replace("localhost", "127.0.0.1");
    // Both attempts retry until the publication times out, so run them in parallel.
    let both = std::thread::scope(|scope| {
        [(&secure, &other), (&by_number, &right)]
            .map(|(url, authorities)| scope.spawn(|| sign(home.path(), url, authorities)))
            .map(|signing| signing.join().unwrap())
    });
    for refused in both {
        assert_ne!(refused.code, 0, "{refused:?}");
        assert!(refused.err.contains("certificate"), "{refused:?}");
    }
    let nobody = sign(home.path(), &secure, &home.path().join("nothing.pem"));
    assert!(nobody.err.contains("no certificate authorities"), "{nobody:?}");

    let (_pool, mut events) = pool(settings(&[&url], keys(1..=5)));
    sign(home.path(), &secure, &right).ok();
    // The failed attempts published nothing, so this is the successful attempt's vote.
    assert_eq!(Node::start().take(next(&mut events).await), []);
}
