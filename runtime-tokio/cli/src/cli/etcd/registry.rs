//! Starts the client of a registry in etcd, logs its outages, and records its revision.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use quorate_control::protocol::Failure;
use quorate_etcd::client::Target;
use quorate_etcd::{Driver, TlsFiles};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::cluster::{ClusterError, Error};
use quorate_runtime_tokio::task;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::Registry;

/// Holds the highest revision that this node has seen.
const REVISION_FILE: &str = "etcd-revision";
const DEFAULT_PATH: &str = "quorate";

/// Interval at which the revision is saved and the connection is examined.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time between warnings during one outage.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Makes `node` use `registry` until the returned handle is dropped.
pub(in crate::cli) async fn connect(
    node: &Node,
    data: &Path,
    registry: Registry,
) -> Result<AbortOnDropHandle<()>, Failure> {
    let Registry { text, url, ca, certificate, key, user } = registry;
    let usage = |why: String| Failure::usage(format!("registry: {why}"));
    let is_secure = url.is_secure || ca.is_some() || certificate.is_some();
    let tls = is_secure.then_some(TlsFiles { certificate, key, authorities: ca });
    tls.iter().try_for_each(TlsFiles::check_client).map_err(usage)?;
    let members = url.members.clone();
    let target = move || {
        let user = user.as_ref().map(|(name, file)| match read_password(file) {
            Ok(password) => Ok((name.clone(), password)),
            Err(error) => Err(format!("cannot read {}: {error}", file.display())),
        });
        Ok(Target { members: members.clone(), tls: tls.clone(), user: user.transpose()? })
    };
    target().map_err(usage)?;
    let file = data.join(REVISION_FILE);
    let known =
        fs::read_to_string(&file).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
    let transport = node.use_external_registry(text, url.members, known).await.map_err(|error| match error {
        ClusterError::Refused(Error::InCluster(id)) => usage(format!(
            "this node is in the Quorate cluster {id}, whose locks would not exclude those in etcd. Start it \
             without the setting, and leave that cluster with `quorate cluster remove` or `quorate cluster dissolve`"
        )),
        ClusterError::Refused(Error::OldCopy) => Failure::refused(
            "this data directory is a copy or an old backup, so its databases may lack acknowledged commits. Start \
             with an empty one or, if no newer data exists, run `quorate doctor --trust-disk`"),
error => Failure::failed(error.to_string()),
    })?;
    let prefix = format!("/{}/", if url.path.is_empty() { DEFAULT_PATH } else { &url.path });
    Ok(AbortOnDropHandle::new(task::spawn(run(
        Driver::new(transport, target, &prefix),
        file,
        known,
    ))))
}

fn read_password(file: &Path) -> io::Result<String> {
    let text = fs::read_to_string(file)?;
    Ok(text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned())
}

async fn run(mut driver: Driver, file: PathBuf, mut saved: u64) {
    let mut warned_at: Option<Instant> = None;
    loop {
        let _ = timeout(CHECK_INTERVAL, driver.run()).await;
        match driver.transport.problem() {
            Some(problem) if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) => {
                warn!(%problem, "cannot use the registry in etcd");
                warned_at = Some(Instant::now());
            }
            None if warned_at.take().is_some() => info!("the registry in etcd is available"),
            _ => {}
        }
        let revision = driver.transport.revision();
        if revision > saved {
            let file = file.clone();
            saved = revision;
            // A slow disk must not delay renewals.
            tokio::task::spawn_blocking(move || {
                save(&file, revision)
                    .unwrap_or_else(|error| warn!(%error, "cannot save etcd's revision"));
            });
        }
    }
}

fn save(file: &Path, revision: u64) -> io::Result<()> {
    let next = file.with_extension("new");
    fs::write(&next, format!("{revision}\n")).and_then(|()| fs::rename(next, file))
}
