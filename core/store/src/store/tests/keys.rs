//! Tests of key rotation, revocation and approval together with encryption and invitations.

use super::*;
use crate::entry::Newcomers;
use crate::invitation::Invitation;

impl Site {
    /// Creates the node's next key, without writing anything.
    fn new_key(&mut self, seed: u8) -> NodeId {
        self.identity = self.identity.rotate(identity(seed), WallTime(0)).unwrap();
        self.store.identity_mut().unwrap().update(&self.identity);
        identity(seed).id()
    }

    fn rotate(&mut self, seed: u8) -> NodeId {
        let key = self.new_key(seed);
        self.write(&[self.store.rotation(&self.identity).unwrap()]).unwrap();
        key
    }

    fn revoke(&mut self, node: u8) {
        let keys = self.store.revocations(&identity(node).id(), None).into_iter();
        let changes: Vec<_> = keys.map(|(key, height)| Change::Revoke { key, height }).collect();
        self.write(&changes).unwrap();
    }

    fn give_keys(&mut self) {
        let mut out = Vec::new();
        self.store.hand_out(&self.identity, WallTime(self.wall), &mut out).unwrap();
        self.take(out);
    }

    fn decrypt_all(&mut self) {
        self.store.open(&self.entries(), &mut Vec::new());
    }
}

/// Returns a founder and the two members that it has invited.
fn three(newcomers: Option<Newcomers>) -> [Site; 3] {
    let mut sites = [0, 1, 2].map(Site::new);
    let seal = newcomers.map(|newcomers| Change::Seal { newcomers });
    let invitations = [1, 2].map(|guest| Change::Invite { node: identity(guest).id() });
    sites[0].write(&seal.into_iter().chain(invitations).collect::<Vec<_>>()).unwrap();
    let entries = sites[0].entries();
    sites[1..].iter_mut().for_each(|site| drop(site.ingest(&entries)));
    sites
}

#[test]
fn a_member_that_lags_does_not_give_a_new_store_key_to_a_replaced_key() {
    let [mut founder, mut rotating, mut lagging] = three(Some(Newcomers::ReadAll));
    let mut thief = rotating.clone();
    rotating.rotate(10);
    founder.ingest(&rotating.entries());
    founder.write(&[put("secret", "v")]).unwrap();
    lagging.ingest(&[founder.entries().pop().unwrap()]);
    lagging.give_keys();
    let mut entries = founder.entries();
    entries.extend(lagging.entries());
    thief.ingest(&entries);
    thief.decrypt_all();
    assert_eq!(thief.text("secret"), None);
}

#[test]
fn an_approved_key_reads_what_was_written_while_its_node_was_revoked() {
    let [mut founder, mut victim, _] = three(Some(Newcomers::ReadFromNow));
    founder.revoke(1);
    founder.write(&[put("meanwhile", "v")]).unwrap();
    founder.write(&[Change::RotateKey]).unwrap();
    victim.new_key(10);
    founder.write(&founder.store.approval(&victim.identity.key_chain())).unwrap();
    founder.give_keys();
    victim.ingest(&founder.entries());
    victim.decrypt_all();
    assert_eq!(victim.text("meanwhile"), Some(b"v".to_vec()));
}

#[test]
fn a_thief_cannot_escape_a_revocation_by_forking_an_earlier_key() {
    let [mut founder, mut victim, _] = three(None);
    victim.rotate(10);
    founder.ingest(&victim.entries());
    founder.revoke(1);
    founder.prove(&ForkProof::revoking(&identity(1), founder.store.id(), 0));
    assert!(founder.store.membership().is_revoked(&identity(1).id()));
}

#[test]
fn unreadable_entries_of_a_stolen_key_do_not_block_the_counters_of_the_next() {
    let [mut founder, mut victim, _] = three(Some(Newcomers::ReadAll));
    let ops = &[Op::Sealed { epoch: Hash([9; 32]), nonce: [0; 24], text: b"noise" }];
    let (store, hlc) = (founder.store.id(), crate::hlc::Hlc(1));
    let draft = Draft { store, seq: 1, prev: Hash::ZERO, parents: Vec::new(), hlc, ops };
    victim.ingest(&[Entry::sign(&identity(1), draft).unwrap()]);
    victim.new_key(10);
    founder.write(&founder.store.approval(&victim.identity.key_chain())).unwrap();
    victim.ingest(&founder.entries());
    victim.write(&[Change::Add { key: key("n"), delta: 1 }]).unwrap();
}

#[test]
fn an_invitation_by_a_later_key_convinces_a_member_that_missed_the_rotation() {
    for inviter in [0, 1] {
        let mut sites = three(None);
        let (site, guest) = (&mut sites[inviter], identity(5).id());
        site.rotate(10);
        site.write(&[Change::Invite { node: guest }]).unwrap();
        let positions = site.store.invitation_positions(&guest);
        let entries = positions.iter().map(|at| site.log[at].bytes().clone());
        let invitation = Invitation::new(entries.collect());
        assert!(invitation.admits(&guest, &sites[2].store), "invited by {inviter}");
        let (_, path) = invitation.entries().split_last().unwrap();
        let admits_key = Invitation::new(path.to_vec()).admits(&identity(10).id(), &sites[2].store);
        assert!(!admits_key, "a rotation alone invites no node");
    }
}
