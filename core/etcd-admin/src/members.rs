//! The cluster's members, as etcd's clients know them.
//!
//! etcd gives a member its id and its peer URLs before it starts, while a node's id comes from a key
//! that it creates at its first start. This table joins the two. The consensus log remains the
//! authority on who is a member: methods take its members as `seated`, and ignore a started member
//! that is no longer among them, however it was removed.

use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use crate::Record;

/// Maximum number of members, started or not.
pub const MAX_MEMBERS: usize = 256;

/// How far a member has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Stage {
    /// It is one of those with which the cluster was founded, and has not started.
    Initial,
    /// It was added, and has not started.
    Added,
    /// It has been in the consensus cluster.
    Started,
    /// It is about to be removed, and sends its clients to the others.
    Leaving,
}

/// One member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Member {
    /// Its id for etcd's clients.
    pub id: u64,
    /// The name that it has published. Empty until it has started.
    pub name: String,
    /// The URLs by which it is recognized when it joins.
    pub peer_urls: Vec<String>,
    /// The URLs that it has published for clients.
    pub client_urls: Vec<String>,
    /// The node that has taken this place.
    pub node: Option<NodeId>,
    /// Whether it joins without a vote.
    pub is_learner: bool,
    /// How far it has come.
    pub stage: Stage,
}

/// Why a change is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// Another member has one of the peer URLs.
    UrlInUse,
    /// No member has this id, or these peer URLs.
    NotFound,
    /// Another node has started as this member, so the one that joins has lost its data.
    AlreadyStarted,
    /// There are [`MAX_MEMBERS`] members.
    TooMany,
}

/// The table of members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members(Vec<Member>);

impl Record for Members {
    const KEY: &'static str = ".quorate/etcd/members";
}

impl Member {
    /// Returns a member that has not started.
    #[must_use]
    pub fn new(id: u64, peer_urls: Vec<String>, stage: Stage) -> Member {
        Member {
            id,
            name: String::new(),
            peer_urls,
            client_urls: Vec::new(),
            node: None,
            is_learner: false,
            stage,
        }
    }

    /// Returns whether it has been in the consensus cluster.
    #[must_use]
    pub fn has_started(&self) -> bool {
        matches!(self.stage, Stage::Started | Stage::Leaving)
    }

    fn is_seated(&self, seated: &[NodeId]) -> bool {
        self.node.is_some_and(|node| seated.contains(&node))
    }

    fn has_any_of(&self, urls: &[String]) -> bool {
        self.peer_urls.iter().any(|own| urls.iter().any(|url| is_same_address(own, url)))
    }
}

/// The scheme does not matter, because all connections between nodes are encrypted.
fn is_same_address(one: &str, other: &str) -> bool {
    fn address(url: &str) -> &str {
        url.split_once("://").map_or(url, |(_, address)| address).trim_end_matches('/')
    }
    address(one).eq_ignore_ascii_case(address(other))
}

impl Members {
    /// Iterates over the members that have not been removed.
    pub fn list(&self, seated: &[NodeId]) -> impl Iterator<Item = &Member> {
        self.0.iter().filter(|member| !member.has_started() || member.is_seated(seated))
    }

    /// Returns the member whose place `node` has taken.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Option<&Member> {
        self.0.iter().find(|member| member.node == Some(node))
    }

    /// Returns the node that had one of these peer URLs, and has lost its seat, as in a recovery.
    #[must_use]
    pub fn predecessor(&self, peer_urls: &[String], seated: &[NodeId]) -> Option<NodeId> {
        let is_gone = |member: &&Member| member.has_started() && !member.is_seated(seated);
        self.0.iter().filter(is_gone).find(|member| member.has_any_of(peer_urls))?.node
    }

    /// Returns whether clients may be served. A founder alone would acknowledge writes that the
    /// operator believes to be on a majority of the initial members.
    #[must_use]
    pub fn has_formed(&self, voters: usize) -> bool {
        let expected = self.0.iter().filter(|member| !member.is_learner).count();
        let is_founding = self.0.iter().any(|member| member.stage == Stage::Initial);
        !is_founding || 2 * voters > expected
    }

    /// Adds a member.
    ///
    /// # Errors
    ///
    /// One of its peer URLs is in use, or there are too many members.
    pub fn add(&mut self, member: Member, seated: &[NodeId]) -> Result<(), Error> {
        // A member that is gone stays known until it is replaced, while there is room.
        let has_room = self.0.len() < MAX_MEMBERS;
        self.0.retain(|other| {
            let is_gone = other.has_started() && !other.is_seated(seated);
            !is_gone || (has_room && !other.has_any_of(&member.peer_urls))
        });
        if self.0.iter().any(|other| other.has_any_of(&member.peer_urls)) {
            return Err(Error::UrlInUse);
        }
        if self.0.len() >= MAX_MEMBERS {
            return Err(Error::TooMany);
        }
        self.0.push(member);
        Ok(())
    }

    /// Gives a joining node the place of the member with its peer URLs, and returns that member.
    ///
    /// # Errors
    ///
    /// There is no such member, or another node has its place.
    pub fn claim(
        &mut self,
        node: NodeId,
        peer_urls: &[String],
        seated: &[NodeId],
    ) -> Result<&Member, Error> {
        let is_own = |member: &&Member| member.node == Some(node);
        let found = match self.of(node) {
            Some(_) => self.list(seated).find(is_own),
            None => self.list(seated).find(|member| member.has_any_of(peer_urls)),
        };
        let member = self.by_id(found.ok_or(Error::NotFound)?.id)?;
        if member.node != Some(node) && member.is_seated(seated) {
            return Err(Error::AlreadyStarted);
        }
        member.node = Some(node);
        Ok(member)
    }

    /// Records what a node of the consensus cluster has published. One that has no place yet gets the
    /// id of `published`.
    ///
    /// # Errors
    ///
    /// There are too many members.
    pub fn start(
        &mut self,
        node: NodeId,
        published: &Member,
        seated: &[NodeId],
    ) -> Result<(), Error> {
        let started = Member { node: Some(node), stage: Stage::Started, ..published.clone() };
        if let Some(member) = self.0.iter_mut().find(|member| member.node == Some(node)) {
            *member = Member { id: member.id, is_learner: member.is_learner, ..started };
            return Ok(());
        }
        // It was added by other means than those with which it was announced.
        self.0.retain(|other| other.has_started() || !other.has_any_of(&started.peer_urls));
        self.add(started, seated)
    }

    /// Replaces a member's peer URLs.
    ///
    /// # Errors
    ///
    /// There is no such member, or another has one of the URLs.
    pub fn update(&mut self, id: u64, urls: &[String], seated: &[NodeId]) -> Result<(), Error> {
        self.list(seated).find(|member| member.id == id).ok_or(Error::NotFound)?;
        if self.list(seated).any(|other| other.id != id && other.has_any_of(urls)) {
            return Err(Error::UrlInUse);
        }
        self.by_id(id)?.peer_urls = urls.to_vec();
        Ok(())
    }

    /// Begins to remove a member. Returns the node that still has to leave the consensus cluster.
    ///
    /// # Errors
    ///
    /// There is no such member.
    pub fn remove(&mut self, id: u64, seated: &[NodeId]) -> Result<Option<NodeId>, Error> {
        self.list(seated).find(|member| member.id == id).ok_or(Error::NotFound)?;
        let member = self.by_id(id)?;
        if member.is_seated(seated) {
            member.stage = Stage::Leaving;
            return Ok(member.node);
        }
        self.0.retain(|member| member.id != id);
        Ok(None)
    }

    /// Lets a node serve clients again, after its removal has failed.
    pub fn stay(&mut self, node: NodeId) {
        let is_leaving = |it: &&mut Member| it.node == Some(node) && it.stage == Stage::Leaving;
        self.0.iter_mut().filter(is_leaving).for_each(|member| member.stage = Stage::Started);
    }

    fn by_id(&mut self, id: u64) -> Result<&mut Member, Error> {
        self.0.iter_mut().find(|member| member.id == id).ok_or(Error::NotFound)
    }
}

#[cfg(test)]
mod tests {
    use alloc::{format, vec};

    use super::*;

    const A: NodeId = NodeId([1; 32]);
    const B: NodeId = NodeId([2; 32]);
    const REBUILT: NodeId = NodeId([3; 32]);

    fn urls(host: u64) -> Vec<String> {
        vec![format!("https://host{host}:2380")]
    }

    fn started(members: &mut Members, node: NodeId, host: u64, seated: &[NodeId]) {
        members.claim(node, &urls(host), seated).unwrap();
        members.start(node, &Member::new(99, urls(host), Stage::Started), seated).unwrap();
    }

    #[test]
    fn each_of_several_lost_members_is_known_when_it_is_replaced() {
        let mut members = founded();
        started(&mut members, B, 2, &[A, B]);
        started(&mut members, REBUILT, 3, &[A, B, REBUILT]);
        for (host, lost) in [(2, B), (3, REBUILT)] {
            assert_eq!(members.predecessor(&urls(host), &[A]), Some(lost));
            members.add(Member::new(10 + host, urls(host), Stage::Added), &[A]).unwrap();
            assert_eq!(members.predecessor(&urls(host), &[A]), None);
        }
        assert_eq!(members.predecessor(&urls(1), &[A]), None);
    }

    /// Of three initial members, the first has started.
    fn founded() -> Members {
        let mut members = Members::default();
        for id in 1..=3 {
            members.add(Member::new(id, urls(id), Stage::Initial), &[]).unwrap();
        }
        started(&mut members, A, 1, &[A]);
        members
    }

    #[test]
    fn a_member_keeps_the_id_that_it_was_given() {
        let mut members = founded();
        assert!(!members.has_formed(1));
        started(&mut members, B, 2, &[A, B]);
        assert_eq!(members.of(B).map(|it| it.id), Some(2));
        assert!(members.has_formed(2));
    }

    #[test]
    fn only_an_announced_member_joins_and_only_once() {
        let mut members = founded();
        assert_eq!(members.claim(B, &urls(4), &[A]), Err(Error::NotFound));
        assert!(members.claim(B, &["http://HOST2:2380/".into()], &[A]).is_ok());
        assert_eq!(members.claim(REBUILT, &urls(2), &[A, B]), Err(Error::AlreadyStarted));
        let again = Member::new(5, urls(2), Stage::Added);
        assert_eq!(members.add(again, &[A, B]), Err(Error::UrlInUse));
    }

    #[test]
    fn a_removed_node_stays_out_and_its_address_can_be_used_again() {
        let mut members = founded();
        started(&mut members, B, 2, &[A, B]);
        assert_eq!(members.remove(2, &[A, B]), Ok(Some(B)));
        assert_eq!(members.list(&[A]).map(|it| it.id).collect::<Vec<_>>(), [1, 3]);
        assert_eq!(members.claim(B, &urls(2), &[A]), Err(Error::NotFound));
        assert_eq!(members.remove(2, &[A]), Err(Error::NotFound));
        members.add(Member::new(5, urls(2), Stage::Added), &[A]).unwrap();
        assert_eq!(members.claim(REBUILT, &urls(2), &[A]).map(|it| it.id), Ok(5));
    }

    #[test]
    fn a_member_that_never_started_is_removed_at_once() {
        let mut members = founded();
        assert_eq!(members.remove(3, &[A]), Ok(None));
        assert_eq!(members.claim(B, &urls(3), &[A]), Err(Error::NotFound));
    }
}
