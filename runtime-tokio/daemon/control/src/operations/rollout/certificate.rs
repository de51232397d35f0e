//! `quorate rollout certificate`

use std::io::{self, Write};

use quorate_core::quorum::nostr::Event;
use quorate_core::quorum::signal::Version;
use quorate_core::quorum::tally::TallyResult;
use quorate_core::quorum::{self, Quorum};

use super::lookup::{WhichVersion, parse_version, rollout_of};
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Certificate>()
    .commands(&[sends::<Certificate>("rollout certificate", EXAMPLES)])
    .routes(&[get("/v1/rollout/certificate", "rolloutCertificate", Permission::ReadAll)
        .summary("Get the signatures that certify a release")
        .sends(|it| Ok(Certificate { version: it.query::<WhichVersion>()?.version }.into()))
        .query(&[("version", "The release; the latest by default")])]);

const EXAMPLES: &[&str] = &["quorate rollout certificate --version 1.2.0 > 1.2.0.json"];

/// Print the certificate (the signed votes) of the release that has a quorum
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Certificate {
    /// Print the certificate of this version
    #[arg(long, value_name = "VERSION")]
    version: Option<String>,
}

impl Operation for Certificate {
    const FAMILY: Family = Family::Rollout;
    const NAME: &str = "certificate";
    type Reply = CertificateDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<CertificateDoc>,
    ) -> Result<(), Failure> {
        let rollout = rollout_of(context.handles)?;
        let version = self.version.as_deref().map(parse_version).transpose()?;

        let wanted = version.clone();
        let found =
            rollout.look(move |machine| certificate_of(machine, wanted.as_ref()).cloned()).await;
        let Some(quorum::Certificate { signals }) = found? else {
            let message = match version {
                Some(version) => format!("this node has not seen a signature quorum for {version}"),
                None => "no release currently has a signature quorum: specify a version".to_owned(),
            };
            return Err(Failure::not_found(message));
        };
        replies.send(CertificateDoc { signals }).await
    }
}

/// Returns the latest certificate for `version`. Without a version, returns that of the proposal
/// that currently has a quorum, or else the latest certificate.
fn certificate_of<'a>(
    machine: &'a Quorum,
    version: Option<&Version>,
) -> Option<&'a quorum::Certificate> {
    let state = machine.kept();
    let found = match (version, machine.standing()) {
        (Some(version), _) => {
            state.certificates().iter().rev().find(|(proposal, _)| proposal.version == *version)
        }
        (None, TallyResult::Quorum(proposal)) => state.certificate(proposal.id()),
        (None, _) => state.certificates().last(),
    };
    found.map(|(_, certificate)| certificate)
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RolloutCertificate")]
struct CertificateDoc {
    signals: Vec<Event>,
}

impl Document for CertificateDoc {
    const TAGS: Tags<'static> = Tags::answer("rollout", "certificate");
}

impl Show for CertificateDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let certificate = quorum::Certificate { signals: self.signals.clone() };
        writeln!(out, "{}", serde_json::to_string(&certificate).map_err(io::Error::other)?)
    }
}
