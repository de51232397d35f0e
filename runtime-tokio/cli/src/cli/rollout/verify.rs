//! `quorate rollout verify`: checks a certificate offline.

use std::collections::BTreeSet;

use quorate_core::quorum::nostr::{PublicKey, verify as verify_signature};
use quorate_core::quorum::{Certificate, Maintainers};
use quorate_runtime_tokio::rollout::keys::npub;
use quorate_runtime_tokio::rollout::settings::Settings;

use super::args::Verify;
use super::sign::hash_of;
use crate::cli::input::{path_of, read};
use crate::cli::output::Output;
use quorate_control::protocol::Failure;

/// Maximum size of a certificate file, in bytes: enough for 64 votes of 16 KiB and the surrounding
/// JSON.
const MAX_FILE_BYTES: u64 = 2 << 20;

pub(super) fn verify(args: &Verify, output: &mut Output) -> Result<(), Failure> {
    let (maintainers, network) = trusted_maintainers(args)?;
    let text = read(&args.certificate, MAX_FILE_BYTES)?;
    let certificate: Certificate = serde_json::from_slice(&text).map_err(|error| {
        let message = format!("{}: not a certificate: {error}", args.certificate.display());
        Failure::usage(message)
    })?;
    let proposal = certificate.check(&maintainers, &network, verify_signature).map_err(|bad| {
        let message = format!("{} failed verification: {bad}", args.certificate.display());
        Failure::refused(message)
    })?;
    if let Some(path) = &args.artifact {
        let found = hash_of(path)?;
        if found != proposal.artifact {
            let message = format!(
                "{} is not the signed artifact: its hash is {found}, but the signed hash is {}",
                path.display(),
                proposal.artifact
            );
            return Err(Failure::refused(message));
        }
    }
    // The certificate may contain votes of untrusted keys, or the same key twice.
    let signers: BTreeSet<PublicKey> = certificate.signals.iter().map(|of| of.pubkey).collect();
    let signers: Vec<String> = maintainers.keys().intersection(&signers).map(npub).collect();
    let (action, version) = (proposal.action.as_str(), &proposal.version);
    let text = if output.is_json() {
        let document = serde_json::json!({
            "proposal": proposal.id().to_string(),
            "action": action,
            "version": version.to_string(),
            "network": network,
            "hash": proposal.artifact.to_string(),
            "genesis_url": proposal.genesis.as_ref().map(|genesis| &genesis.url),
            "required_by_s": proposal.genesis.as_ref().map(|genesis| genesis.required_by),
            "rollback_of": proposal.rollback_of.as_ref().map(ToString::to_string),
            "signed_by": signers,
            "artifact_checked": args.artifact.is_some(),
        });
        document.to_string()
    } else {
        let same = if args.artifact.is_some() { ": the file matches" } else { "" };
        let (signed, of) = (signers.len(), maintainers.keys().len());
        format!(
            "{signed} of {of} maintainers signed: {action} of {network} to {version}\n\
             artifact {}{same}",
            proposal.artifact
        )
    };
    output.raw(format!("{text}\n").as_bytes())
}

/// Returns the trusted maintainers, with their quorum, and the network to verify against.
fn trusted_maintainers(args: &Verify) -> Result<(Maintainers, String), Failure> {
    if let Some(path) = &args.rollout {
        let settings = Settings::read(path_of(path));
        let settings = settings.map_err(|error| Failure::usage(error.to_string()))?;
        return Ok((settings.maintainers, settings.network));
    }
    let (Some(quorum), Some(network)) = (args.quorum, &args.network) else {
        let message = "verification needs the trusted maintainers: pass a node's settings with --rollout, \
             or specify --follow, --quorum and --network";
        return Err(Failure::usage(message));
    };
    let maintainers = Maintainers::new(args.follow.iter().copied(), quorum);
    let maintainers = maintainers.map_err(|bad| Failure::usage(bad.to_string()))?;
    Ok((maintainers, network.clone()))
}
