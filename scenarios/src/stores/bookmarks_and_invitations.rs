//! Checks the data that users carry between stores: bookmarks and invitations.

use bytes::Bytes;
use quorate_core::bookmark::{Bookmark, Lost, ReadPosition, changes};
use quorate_core::hash::Hash;
use quorate_core::invitation::Invitation;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::membership::Act;
use quorate_core::watch::Pattern;
use quorate_sim::{Rng, View};

use super::Stores;
use super::draw::pattern;
use super::marks::lost;
use super::reference::{Head, OpEffect};
use super::store_machine::StoreMachine;
use super::watchers::matches;

/// A reader's position in a chain: the last complete sequence number, and the next operation of the
/// following entry.
type Reached = (u64, u16);

/// A client that reads changes and can resume at any node.
#[derive(Clone, Debug)]
pub(super) struct Reader {
    bookmark: Bookmark,
    pattern: Pattern,
    reached: SortedMap<NodeId, Reached>,
    /// Each chain's tip, as sequence number and hash, at the node that issued the bookmark.
    needs: SortedMap<NodeId, (u64, Hash)>,
}

impl StoreMachine {
    /// Delivers some of the changes since a reader's bookmark, or everything to a new reader.
    /// Returns the updated reader.
    pub(super) fn follow(
        &self,
        reader: Option<Reader>,
        rng: &mut Rng,
        view: &View<'_, Stores>,
    ) -> Option<Reader> {
        let (chains, reference) = (self.store.chains(), &self.reference);
        let Some(mut reader) = reader else {
            let reached =
                self.habits.ids.iter().map(|it| (*it, (reference.height(*it), 0))).collect();
            return self.reader(&ReadPosition::all(chains), pattern(rng), reached);
        };
        let position = reader.bookmark.told(chains);
        assert_eq!(
            position.as_ref().err().copied(),
            self.lost(&reader),
            "the error for a bookmark (left) must match the model (right): {reader:?}"
        );
        let mut position = match position {
            Ok(position) => position,
            Err(why) => {
                view.mark(lost(&why));
                return (why == Lost::Behind).then_some(reader);
            }
        };
        let mut last = SortedMap::new();
        for ((key, _), heads) in
            self.seen.heads.0.iter().filter(|((key, _), _)| matches(&reader.pattern, key))
        {
            let is_news = |it: &&Head| (it.link.seq - 1, it.op) >= reader.reached[&it.link.author];
            for head in heads.iter().filter(is_news) {
                let written = (head.clock, head.link.author, head.link.seq, head.op);
                last.entry(key).and_modify(|last| *last = written.max(*last)).or_insert(written);
            }
        }
        let mut wanted: Vec<_> = last.into_iter().map(|(key, written)| (written, key)).collect();
        wanted.sort_unstable();
        let found = changes(self.store.dag(), chains, &position, &reader.pattern)
            .expect("the number of changes is below the limit");
        let keys: Vec<Bytes> = found.iter().map(|it| it.key.clone().into()).collect();
        assert!(
            keys.iter().eq(wanted.iter().map(|(_, key)| *key)),
            "the changes since a bookmark must match the model: expected {wanted:?}, found the \
             keys {keys:?}, for {reader:?}"
        );
        for at in 0..rng.below(wanted.len() as u64 + 1) as usize {
            view.mark("a reader resumes from its bookmark");
            position.pass(&found[at], chains);
            if at < 3 {
                let left = changes(self.store.dag(), chains, &position, &reader.pattern);
                assert_eq!(
                    left.as_deref(),
                    Some(&found[at + 1..]),
                    "after a reader consumes a change, the remaining ones (left) must be those that followed it (right)"
                );
            }
            let ((clock, author, seq, op), _) = wanted[at];
            for (&(by, held_seq), applied) in &reference.held {
                if held_seq <= reference.end(by)
                    && (applied.known.header().hlc, by, held_seq) < (clock, author, seq)
                {
                    reader.reached.entry(by).and_modify(|it| *it = (held_seq, 0).max(*it));
                }
            }
            let goes_on = wanted
                .get(at + 1)
                .is_some_and(|((_, by, held_seq, _), _)| (*by, *held_seq) == (author, seq));
            reader.reached.insert(author, if goes_on { (seq - 1, op + 1) } else { (seq, 0) });
        }
        self.reader(&position, reader.pattern, reader.reached)
    }

    fn reader(
        &self,
        position: &ReadPosition,
        pattern: Pattern,
        reached: SortedMap<NodeId, Reached>,
    ) -> Option<Reader> {
        let reference = &self.reference;
        let bookmark = Bookmark::of(position, self.store.chains())
            .expect("a bookmark must exist for every position of a reader");
        let end = |author: &NodeId| {
            Some((
                *author,
                (reference.height(*author), reference.hash((*author, reference.height(*author)))?),
            ))
        };
        let needs = reached.keys().map(end).collect::<Option<_>>()?;
        Some(Reader { bookmark, pattern, reached, needs })
    }

    fn lost(&self, reader: &Reader) -> Option<Lost> {
        let (reference, mut lost) = (&self.reference, None);
        for (&author, &(needed, hash)) in &reader.needs {
            let is_cut =
                self.store.chains().of(&author).is_some() && needed > reference.end(author);
            let is_other = reference.hash((author, needed)).is_some_and(|stored| stored != hash);
            if is_cut || is_other || reader.reached[&author].0 < reference.mark(author) {
                return Some(Lost::Forgotten);
            }
            lost = lost.or((needed > reference.height(author)).then_some(Lost::Behind));
        }
        lost
    }

    /// Checks a random member's invitation against every store.
    pub(super) fn show(&self, rng: &mut Rng, view: &View<'_, Stores>) {
        let (guest, members) = (rng.any(&self.habits.ids), &self.reference.members);
        let Some(member) = members.get(&guest).filter(|it| !it.mirror) else { return };
        let path: Vec<_> =
            self.store.invitation_positions(&guest).into_iter().map(|at| self.entry(at)).collect();
        assert_eq!(
            path.len(),
            member.depth as usize,
            "an invitation's length (left) must equal the member's distance from the founder (right)"
        );
        let mut node = guest;
        for plain in path.iter().rev() {
            assert!(
                plain
                    .deeds
                    .iter()
                    .any(|deed| matches!(deed, OpEffect::States(Act::Invite(of)) if *of == node)),
                "each entry of an invitation must invite the author of the next"
            );
            node = members[&node].invited_by;
            assert_eq!(
                plain.at().0,
                node,
                "the author of an invitation entry (left) must be the member's inviter (right)"
            );
        }
        let invitation = Invitation::new(path.iter().map(|it| it.entry.bytes().clone()).collect());
        let included = &path[path.len() - invitation.entries().len()..];
        assert!(
            included.iter().map(|it| it.entry.bytes()).eq(invitation.entries()),
            "an invitation must contain the last entries of the path from the founder: it contains others"
        );
        assert!(
            included.is_empty()
                || Invitation::decode(&invitation.encode()).as_ref() == Some(&invitation),
            "an invitation must decode to itself"
        );
        let mut forged = invitation.entries().to_vec();
        if let Some((last, plain)) = forged.last_mut().zip(included.last()) {
            let mut bytes = last.to_vec();
            bytes[plain.entry.head().len() - 20] ^= 1;
            *last = bytes.into();
            assert!(
                !Invitation::new(forged).admits(&guest, &self.store),
                "an invitation with an invalid signature must be rejected: it was accepted"
            );
        }
        for (_, other) in view.machines() {
            let last = included
                .iter()
                .map(|it| it.at())
                .rfind(|(author, _)| other.reference.members.contains_key(author));
            let admits = last.is_some_and(|(author, seq)| seq <= other.reference.end(author));
            view.mark(if admits { "an invitation admits" } else { "an invitation does not admit" });
            assert_eq!(
                invitation.admits(&guest, &other.store),
                admits,
                "whether the invitation {included:?} admits its invitee (left) must match the model (right)"
            );
            assert!(
                !invitation.admits(&NodeId([9; 32]), &other.store),
                "an invitation must admit only its invitee: it admitted another node"
            );
        }
    }
}
