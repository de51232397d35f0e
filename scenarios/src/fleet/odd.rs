//! Invalid input for each refusal reason. Input that tests a limit exceeds it by one. Input just
//! within a limit is refused for a different reason.

use bytes::Bytes;
use quorate_core::quorum::nostr::{Draft, Event, MAX_EVENT_BYTES};
use quorate_core::quorum::report::{MAX_ERROR_BYTES, Report, SignedReport, Status};
use quorate_core::quorum::signal::{MAX_NAME_BYTES, MAX_URL_BYTES, Signal};
use quorate_core::quorum::{Command, Maintainers, Refusal, Succession};

use super::keys::MaintainerKey;
use super::{Fleet, NETWORK, Release, heirs, keys, maintainer, maintainers};

/// A maintainer that is in both the initial and the successor set.
const WHO: u8 = 3;
/// Offset that makes a vote newer than all others without being too far in the future.
const NEWER_S: u64 = 600;
const YEAR_S: u64 = 365 * 86_400;

/// Returns commands that must be refused with `why` by a node whose clock reads `now` seconds
/// since 1970.
#[allow(clippy::too_many_lines, reason = "a table: some lines for each refusal")]
pub(super) fn odd(fleet: &Fleet, node: usize, why: Refusal, now: u64) -> Vec<Command> {
    let upgrade = Release::new("7.0.0", 7);
    let reboot = Release { required_by_s: Some(7), ..upgrade.clone() };
    let signal = |of: &Release, change: &dyn Fn(&mut Draft)| {
        let mut draft = Signal::draft(&of.proposal(), now.saturating_add(NEWER_S), None);
        change(&mut draft);
        maintainer(WHO).sign(draft)
    };
    let tag = |name, value: &str| carried(&signal(&upgrade, &|draft| set(draft, name, value)));
    let of_reboot = |name, value: &str| carried(&signal(&reboot, &|draft| set(draft, name, value)));
    let changed = |change: &dyn Fn(&mut Draft)| carried(&signal(&upgrade, change));
    let other = (0..fleet.nodes).find(|other| *other != node).unwrap_or(node);
    let with_tag = |name, value: &str| {
        let mut draft = report(&upgrade, Fleet::identity(other)).draft(&maintainer(WHO).public());
        set(&mut draft, name, value);
        carried(&key().wrap(draft))
    };
    match why {
        Refusal::Giant => vec![raw(vec![b' '; MAX_EVENT_BYTES + 1])],
        Refusal::NotUtf8 => vec![raw(vec![0xff])],
        Refusal::Malformed => vec![raw(b"{}".to_vec()), raw(vec![b' '; MAX_EVENT_BYTES])],
        Refusal::UnknownKind => vec![changed(&|draft| draft.kind = 1), tag("d", "other")],
        Refusal::EmptyTag => {
            vec![tag("version", ""), changed(&|draft| draft.tags.push(vec![String::new()]))]
        }
        Refusal::MissingTag => vec![changed(&|draft| draft.tags.retain(|tag| tag[0] != "hash"))],
        Refusal::RepeatedTag => {
            vec![changed(&|draft| draft.tags.extend_from_within(1..2))]
        }
        Refusal::EmptyContent => {
            let draft = report(&upgrade, Fleet::identity(other)).draft(&maintainer(WHO).public());
            let silent = key().wrap(Draft { content: String::new(), ..draft });
            vec![changed(&|draft| draft.content.clear()), carried(&silent)]
        }
        Refusal::LongValue => vec![
            tag("network", &"n".repeat(MAX_NAME_BYTES + 1)),
            tag("version", &long_version(MAX_NAME_BYTES + 1)),
            of_reboot("genesis_url", &long_url(MAX_URL_BYTES + 1)),
            with_tag("error", &"e".repeat(MAX_ERROR_BYTES + 1)),
        ],
        Refusal::UnknownAction => vec![tag("action", "explode")],
        Refusal::BadHash => vec![tag("hash", "abcd")],
        Refusal::BadVersion => vec![tag("version", "1.2"), tag("version", "vv1.2.0")],
        Refusal::BadTime => vec![of_reboot("required_by", "+9"), of_reboot("required_by", "soon")],
        Refusal::BadUrl => vec![of_reboot("genesis_url", "file:///etc/passwd")],
        Refusal::BadRollback => {
            let back = |of: &Release, from: &str| {
                let from = vec!["rollback".to_owned(), from.to_owned()];
                carried(&signal(of, &|draft| draft.tags.push(from.clone())))
            };
            vec![back(&upgrade, "7.0.0"), back(&upgrade, "6.0.0"), back(&reboot, "8.0.0")]
        }
        Refusal::BadStatus => vec![with_tag("status", "maybe")],
        Refusal::BadAddress => {
            vec![with_tag("a", "1:2:3"), with_tag("node_id", "me"), with_tag("node_sig", "00")]
        }
        Refusal::WrongNetwork => vec![
            tag("network", "elsewhere"),
            tag("network", &"n".repeat(MAX_NAME_BYTES)),
            changed(&|draft| {
                set(draft, "network", "elsewhere");
                set(draft, "version", &long_version(MAX_NAME_BYTES));
            }),
            carried(&signal(&reboot, &|draft| {
                set(draft, "network", "elsewhere");
                set(draft, "genesis_url", &long_url(MAX_URL_BYTES));
            })),
            carried(&signal(&upgrade, &|draft| {
                set(draft, "network", "elsewhere");
                let rest = maintainer(WHO).sign(draft.clone()).to_json().len();
                draft.content += &"c".repeat(MAX_EVENT_BYTES - rest);
            })),
        ],
        Refusal::NotFollowed => {
            let draft = Signal::draft(&upgrade.proposal(), now, None);
            vec![carried(&maintainer(100).sign(draft))]
        }
        Refusal::UnknownNode => {
            let stranger = crate::memo::remembered_identity([99; 32]);
            vec![Command::Reported(report(&upgrade, stranger))]
        }
        // A fleet of one node has no other node to report.
        Refusal::UnknownRelease if other == node => Vec::new(),
        Refusal::UnknownRelease => {
            let never = Release::new("7.7.7", 77);
            vec![Command::Reported(report(&never, Fleet::identity(other)))]
        }
        Refusal::FarFuture => {
            vec![changed(&|draft| draft.created_at = now.saturating_add(3 * YEAR_S))]
        }
        Refusal::Expired => vec![changed(&|draft| draft.created_at = 1)],
        // Transports produce these refusals constantly.
        Refusal::Superseded | Refusal::Duplicate => Vec::new(),
        Refusal::WrongId => {
            let mut event = signal(&upgrade, &|_| {});
            // The id and its signature still match each other.
            event.created_at ^= 1;
            vec![carried(&event)]
        }
        Refusal::BadSignature => {
            let mut event = signal(&upgrade, &|_| {});
            event.sig.0[0] ^= 1;
            vec![carried(&event)]
        }
        Refusal::BadSuccession => {
            successions(fleet, now).into_iter().map(Command::Succeed).collect()
        }
    }
}

/// Returns successions that each have one defect.
fn successions(fleet: &Fleet, now: u64) -> Vec<Succession> {
    let (first, next) = (maintainers(fleet.quorum), heirs(fleet.quorum));
    let signed = |next: &Maintainers, by: &[u8], draft: &Draft| {
        let signatures = by.iter().map(|who| maintainer(*who).sign(draft.clone())).collect();
        Succession { next: next.clone(), signatures }
    };
    let (all, draft): (Vec<u8>, _) = ((0..8).collect(), next.draft(NETWORK, now));
    let after = |set: &Maintainers| {
        set.next(keys(2, 7), 1).expect("one of five maintainers should be a valid set")
    };
    // `astray` descends from different maintainers, and `ahead` skips a set.
    let astray = after(
        &Maintainers::new(keys(0, 4), 1).expect("one of four maintainers should be a valid set"),
    );
    let ahead = after(&after(&after(&first)));
    let mut forged = signed(&next, &all, &draft);
    forged.signatures.iter_mut().for_each(|event| event.sig.0[0] ^= 1);
    vec![
        signed(&next, &[WHO; 5], &draft),
        signed(&next, &[0, 1, 2, 3, 4], &draft),
        signed(&next, &[5, 6, 7], &draft),
        signed(&next, &all, &next.draft("elsewhere", now)),
        signed(&next, &all, &after(&first).draft(NETWORK, now)),
        signed(&next, &all, &Draft { kind: 1, ..draft.clone() }),
        signed(&astray, &all, &astray.draft(NETWORK, now)),
        signed(&ahead, &all, &ahead.draft(NETWORK, now)),
        forged,
    ]
}

/// Serializes a refusal in a capsule as its text.
pub(super) mod in_words {
    use quorate_core::quorum::Refusal;
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    /// A refusal's text, or its number in older capsules.
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Named {
        Words(String),
        Number(u8),
    }

    pub(in super::super) fn serialize<S: Serializer>(
        why: &Refusal,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.serialize_str(why.as_str())
    }

    pub(in super::super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Refusal, D::Error> {
        let words = match Named::deserialize(from)? {
            Named::Words(words) => words,
            Named::Number(at) => return Ok(Refusal::ALL[usize::from(at) % Refusal::ALL.len()]),
        };
        let why = Refusal::ALL.iter().copied().find(|why| why.as_str() == words);
        why.ok_or_else(|| D::Error::custom(format_args!("unknown refusal reason `{words}`")))
    }
}

fn raw(text: Vec<u8>) -> Command {
    Command::Carried(Bytes::from(text))
}

fn carried(event: &Event) -> Command {
    Command::Carried(event.to_json().into())
}

/// Returns the key for report envelopes, which may be any key.
fn key() -> MaintainerKey {
    MaintainerKey::of(251)
}

fn report(of: &Release, by: quorate_core::identity::Identity) -> SignedReport {
    let status = Status::Failure("it failed".to_owned());
    Report::new(&of.proposal(), by.id(), status, super::START_S).sign(&by)
}

fn set(draft: &mut Draft, name: &str, value: &str) {
    let tag = draft.tags.iter_mut().find(|tag| tag[0] == name);
    tag.expect("the draft should have a tag of this name")[1] = value.to_owned();
}

fn long_version(bytes: usize) -> String {
    let start = "7.0.0-";
    format!("{start}{}", "a".repeat(bytes - start.len()))
}

fn long_url(bytes: usize) -> String {
    let start = "https://";
    format!("{start}{}", "a".repeat(bytes - start.len()))
}
