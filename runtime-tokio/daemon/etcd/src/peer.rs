//! How members that were started with etcd's flags found a cluster and admit each other.
//!
//! As in etcd, a node may join if the cluster expects a member with its peer URL. With peer
//! certificates it must also prove that it has one for the host of that URL. Nodes encrypt their
//! connections with keys of their own, so the proof is a signature of both ends' keys.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_control::joining::JoinPolicy;
use quorate_control::protocol::Failure;
use quorate_control::protocol::joining::JoinRole;
use quorate_core::apps::service::host_of;
use quorate_core::machine::NodeId;
use quorate_etcd_admin::Record;
use quorate_etcd_admin::members::{Error, Member, Members, Stage};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::cluster::Read;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tonic::Status;

use crate::errors::{failure, status};
use crate::kv::blocking;
use crate::options::{Peer, usage};
use crate::snapshot::read::stored_hash;
use crate::tls::{Signed, common_name};
use crate::url::Url;
use crate::{founding, members, records};

#[derive(Serialize, Deserialize)]
struct Attestation {
    urls: Vec<String>,
    /// The certificates in base64, if it has any.
    chain: Vec<String>,
    scheme: u16,
    signature: String,
    founding: Option<Founding>,
}

/// What all initial members must agree on, apart from their addresses.
#[derive(Serialize, Deserialize)]
struct Founding {
    token_hash: [u8; 32],
    snapshot_hash: Option<[u8; 32]>,
}

pub(crate) fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(ToString::to_string).collect()
}

fn refused(why: impl std::fmt::Display) -> Failure {
    Failure::refused(why.to_string())
}

fn statement(from: NodeId, to: NodeId, urls: &[String]) -> String {
    format!("quorate etcd peer {from} to {to} at {}", urls.join(","))
}

/// Adds the URLs of the awaited members that have the same addresses, such as a host's name.
async fn with_aliases(node: &Node, mut urls: Vec<String>) -> Result<Vec<String>, Status> {
    let table = records::update(&node.cluster(), |table: &mut Members| Ok(table.clone())).await?;
    let awaited: Vec<String> = table.list(&[]).flat_map(|it| it.peer_urls.clone()).collect();
    if urls.len() > members::MAX_URLS || urls.iter().any(|url| awaited.contains(url)) {
        return Ok(urls);
    }
    blocking(move || {
        let own: Vec<Url> = urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
        // A joining node's own names are not resolved, because anyone can send them.
        let is_address = |url: &&Url| url.address.parse::<std::net::SocketAddr>().is_ok();
        let is_own = |url: Url| own.iter().filter(is_address).any(|it| it.resolves_like(&url));
        urls.extend(awaited.into_iter().filter(|url| Url::parse(url).is_ok_and(is_own)));
        urls
    })
    .await
}

impl Attestation {
    fn read(text: &str) -> Result<Attestation, Failure> {
        serde_json::from_str(text)
            .map_err(|_| refused("both nodes must be started with etcd's flags"))
    }

    fn signed(&self) -> Option<Signed> {
        let decode = |text: &String| BASE64_STANDARD.decode(text).ok();
        let chain = self.chain.iter().map(|it| decode(it).map(CertificateDer::from));
        Some(Signed {
            chain: chain.collect::<Option<_>>()?,
            scheme: self.scheme.into(),
            signature: decode(&self.signature)?,
        })
    }
}

impl Peer {
    fn founding(&self) -> Result<Option<Founding>, Failure> {
        let Some(token) = &self.cluster_token else { return Ok(None) };
        let snapshot_hash = self.snapshot.as_deref().map(stored_hash).transpose()?.flatten();
        Ok(Some(Founding { token_hash: Sha256::digest(token).into(), snapshot_hash }))
    }

    /// Checks that the peer certificate can be used.
    ///
    /// # Errors
    ///
    /// Returns which file is unusable, or that other members would refuse the certificate.
    pub fn check(&self) -> Result<(), Failure> {
        let any = NodeId([0; 32]);
        let verified = self.verify(&self.attest(any, any)?, any, any, None);
        let advice = "Other members check it, even with http URLs: correct --peer-cert-file and \
                      --peer-trusted-ca-file, or remove the flags for peer TLS on all members";
        verified.map_err(|why| usage(&format!("{}. {advice}", why.message)))
    }
}

impl JoinPolicy for Peer {
    fn found<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, Result<(), Failure>> {
        let found = async move {
            let mut table = Members::default();
            for urls in &self.initial {
                let member = Member::new(members::random_id(), texts(urls), Stage::Initial);
                table.add(member, &[]).map_err(|_| usage("two members have the same peer URL"))?;
            }
            let claimed = table.claim(node.id(), &texts(&self.urls), &[]);
            claimed.map_err(|_| usage("this member is not in --initial-cluster"))?;
            let mut records = Vec::new();
            // Publishing these later would take revisions, and clients expect the first to be 1.
            if let Some(url) = self.client_urls.first() {
                let mut own = Member::new(0, texts(&self.urls), Stage::Started);
                own.name.clone_from(&self.name);
                own.client_urls.clone_from(&self.client_urls);
                let started = table.start(node.id(), &own, &[]);
                started.map_err(|why| failure(&members::refused(why)))?;
                records.push((members::url_key(node.id()), url.clone().into_bytes()));
            }
            records.push((Members::KEY.into(), table.encode()));
            founding::found(node, records, self.snapshot.clone()).await
        };
        found.boxed()
    }

    fn attest(&self, me: NodeId, to: NodeId) -> Result<String, Failure> {
        let urls = texts(&self.urls);
        let statement = statement(me, to, &urls);
        let founding = self.founding()?;
        let mut attestation =
            Attestation { urls, chain: Vec::new(), scheme: 0, signature: String::new(), founding };
        if let Some(tls) = &self.tls {
            let signed = tls.sign(statement.as_bytes()).map_err(|why| usage(&why.to_string()))?;
            attestation.chain = signed.chain.iter().map(|it| BASE64_STANDARD.encode(it)).collect();
            attestation.scheme = signed.scheme.into();
            attestation.signature = BASE64_STANDARD.encode(signed.signature);
        }
        Ok(serde_json::to_string(&attestation).expect("it has only strings and numbers"))
    }

    fn verify(
        &self,
        attestation: &str,
        from: NodeId,
        me: NodeId,
        dialled: Option<&str>,
    ) -> Result<(), Failure> {
        let attestation = Attestation::read(attestation)?;
        let Some(tls) = &self.tls else { return Ok(()) };
        let urls = attestation.urls.iter().map(|url| Url::parse(url).map(|url| url.address));
        let mut addresses: Vec<String> = urls.collect::<Result<_, _>>().map_err(refused)?;
        addresses.extend(dialled.map(String::from));
        let hosts: Vec<&str> = addresses.iter().map(|address| host_of(address)).collect();
        let signed = attestation.signed().filter(|it| !it.chain.is_empty() && !hosts.is_empty());
        let signed = signed.ok_or_else(|| refused("one of the two has no peer certificate"))?;
        let statement = statement(from, me, &attestation.urls);
        tls.verify(&signed, statement.as_bytes(), &hosts)
            .map_err(|why| refused(format!("the peer certificate of {}: {why}", hosts[0])))?;
        let name = common_name(&signed.chain[0]).unwrap_or_default();
        if !self.allowed_names.is_empty() && !self.allowed_names.contains(&name) {
            let name = name.escape_debug();
            return Err(refused(format!("`{name}` is not in --peer-cert-allowed-cn")));
        }
        Ok(())
    }

    fn compare_founding(&self, attestation: &str) -> Result<(), Failure> {
        let Some((own, other)) = self.founding()?.zip(Attestation::read(attestation)?.founding)
        else {
            return Ok(());
        };
        if own.token_hash != other.token_hash {
            return Err(refused("it has another --initial-cluster-token"));
        }
        if own.snapshot_hash != other.snapshot_hash {
            return Err(refused("all members need the same --initial-snapshot, or none"));
        }
        Ok(())
    }

    fn awaited<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, Result<Vec<String>, Failure>> {
        let awaited = async move {
            let read = node.cluster().get(Members::KEY, Read::Local).await.map_err(status);
            let table: Members =
                read.and_then(|(_, item)| records::decode(item)).map_err(|it| failure(&it))?;
            let added = table.list(&[]).filter(|member| member.stage == Stage::Added);
            Ok(added
                .filter_map(|it| Some(Url::parse(it.peer_urls.first()?).ok()?.address))
                .collect())
        };
        awaited.boxed()
    }

    fn admit<'a>(
        &'a self,
        node: &'a Node,
        peer: NodeId,
        attestation: &'a str,
    ) -> BoxFuture<'a, Result<JoinRole, Failure>> {
        let admit = async move {
            let urls = Attestation::read(attestation)?.urls;
            let urls = with_aliases(node, urls).await.map_err(|status| failure(&status))?;
            let claim = |table: &mut Members, seated: &[NodeId]| {
                let advice = match table.claim(peer, &urls, seated) {
                    Ok(member) if member.is_learner => return Ok(JoinRole::Learner),
                    Ok(_) => return Ok(JoinRole::Voter),
                    Err(Error::AlreadyStarted) => {
                        "this member has started before, with another data directory: run \
                         `etcdctl member remove` for it, and then `etcdctl member add`"
                    }
                    Err(_) => {
                        "its cluster expects no such member: run `etcdctl member add` with this \
                         member's peer URL, as --initial-cluster spells it"
                    }
                };
                Err(Status::failed_precondition(advice))
            };
            members::update(&node.cluster(), claim).await.map_err(|status| failure(&status))
        };
        admit.boxed()
    }
}
