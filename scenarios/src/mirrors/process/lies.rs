//! False messages between owners and mirrors. Each is valid in all but one respect.

use quorate_core::hash::Hash;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::mirror::Message;
use quorate_core::mirror::accounting::{LEASE_MS, Reason, Refusal};
use quorate_core::mirror::audit::{EntryPosition, PLACES};
use quorate_core::mirror::statement::{Notice, Receipt, Signed, Statement, Token};
use quorate_core::store::Founding;
use quorate_sim::{HostCx, System as _};

use crate::memo::remembered_identity;
use crate::mirrors::{FalseReply, Mirrors, OwnerLie, ProcessCommand};

/// The seed of a key that no node has.
const NOBODY: [u8; 32] = [251; 32];
/// Number of notices that a liar acknowledges.
const NOTED: u64 = 4;

impl Mirrors {
    pub(in crate::mirrors) fn lie(
        &self,
        owner: usize,
        mirror: usize,
        lie: OwnerLie,
        cx: &mut HostCx<'_, Self>,
    ) {
        let (me, to, stranger) =
            (self.id(owner), self.id(mirror), remembered_identity(NOBODY).id());
        let request = |nonce: u8, token| Message::Ask {
            serial: 1,
            founding: Founding { founder: me, nonce: [nonce; 16] },
            contacts: Vec::new(),
            priority: 255,
            token,
        };
        let (address, until) = (String::new(), WallTime(u64::MAX));
        let good = Token { mirror: to, address, owner: me, quota_bytes: None, until };
        let shows = |by: [u8; 32], token| {
            vec![request(1, Some(Signed::sign(&remembered_identity(by), Statement::Token(token))))]
        };
        let challenge = |of: usize, count| {
            let Founding { founder: author, .. } = self.founding(of);
            let positions = vec![EntryPosition { author, seq: 1 }; count];
            vec![Message::Challenge {
                nonce: 1,
                store: self.founding(of).store(),
                places: positions,
            }]
        };
        let messages = match lie {
            OwnerLie::Stores(count) => (1..=count).map(|nonce| request(nonce, None)).collect(),
            OwnerLie::DeleteOf(other) => vec![Message::Delete(self.founding(other).store())],
            OwnerLie::ForgedToken => shows(Self::seed(owner), good),
            OwnerLie::OldToken => shows(Self::seed(mirror), Token { until: WallTime(1), ..good }),
            OwnerLie::TokenTakenBack => shows(Self::seed(mirror), good),
            OwnerLie::TokenOfAnother => {
                shows(Self::seed(mirror), Token { owner: stranger, ..good })
            }
            OwnerLie::TokenOfElsewhere => shows(NOBODY, Token { mirror: stranger, ..good }),
            OwnerLie::ChallengeOf(other) => challenge(other, PLACES),
            OwnerLie::LongChallenge => challenge(owner, PLACES + 1),
            OwnerLie::Noted => (0..NOTED).map(Message::Noted).collect(),
        };
        for message in messages {
            cx.command(ProcessCommand::Say(to, Box::new(message)));
        }
    }
}

/// Returns the false message that the mirror with this key seed sends before replying to `request`.
pub(super) fn false_message(
    kind: FalseReply,
    seed: [u8; 32],
    owner: NodeId,
    request: &Message,
) -> Option<Message> {
    let &Message::Ask { serial, ref founding, .. } = request else { return None };
    let (me, stranger) = (remembered_identity(seed), remembered_identity(NOBODY));
    let (mirror, store, at) = (me.id(), founding.store(), WallTime(0));
    let (tips, entries, lease_ms) = (Vec::new(), u64::MAX, LEASE_MS);
    let holds = Receipt { mirror, owner, store, serial, tips, entries, bytes: 0, lease_ms, at };
    let lost = Notice { mirror, owner, store, serial, reason: Reason::Operator, bytes: 0, at };
    let receipt = |by, receipt| Message::Receipt(Signed::sign(by, Statement::Receipt(receipt)));
    let notice = |by, notice| Message::Notice(Signed::sign(by, Statement::Notice(notice)));
    Some(match kind {
        FalseReply::ReceiptOfAnother => receipt(&me, Receipt { owner: stranger.id(), ..holds }),
        FalseReply::ReceiptOfElsewhere => {
            receipt(&stranger, Receipt { mirror: stranger.id(), ..holds })
        }
        FalseReply::ReceiptOfOtherStore => receipt(&me, Receipt { store: Hash::ZERO, ..holds }),
        FalseReply::OldReceipt => receipt(&me, Receipt { serial: !serial, ..holds }),
        FalseReply::OldRefusal => Message::Refused { serial: !serial, reason: Refusal::Full },
        FalseReply::ForgedNotice => notice(&stranger, lost),
        FalseReply::NoticeOfAnother => notice(&me, Notice { owner: stranger.id(), ..lost }),
        FalseReply::NoticeOfElsewhere => {
            notice(&stranger, Notice { mirror: stranger.id(), ..lost })
        }
        FalseReply::NoticeOfOtherStore => notice(&me, Notice { store: Hash::ZERO, ..lost }),
        FalseReply::OtherStoreDeleted => Message::Deleted(Hash::ZERO),
    })
}
