//! Translates client and operator operations into commands for a node.

use bytes::Bytes;
use quorate_core::cluster::{Command, MemberRole, Read, Request, SuspensionState};
use quorate_core::registry::{self, Query};
use quorate_sim::{HostCx, Rng, System};

use super::member::REFUSED;
use super::model::Call;
use super::random_ops::operation;
use super::watcher::{FILLED, RegistryWatcher};
use super::{ClusterMemberCommand, ClusterOp, Coordination, RequestPurpose, keys};

impl Coordination {
    pub(super) fn run(&mut self, node: usize, errand: ClusterOp, cx: &mut HostCx<'_, Self>) {
        match errand {
            ClusterOp::Get { key, read } => self.get(key, read, cx),
            ClusterOp::Put { key, checked } => {
                let (call, command) = self.client.put(key, checked);
                self.call(call, command, cx);
            }
            ClusterOp::Delete { key, checked } => {
                let (call, command) = self.client.delete(key, checked);
                self.call(call, command, cx);
            }
            ClusterOp::Swap { key } => {
                let (call, command) = self.client.swap(key);
                self.call(call, command, cx);
            }
            ClusterOp::Fill { count, bytes } => self.fill(count, bytes, cx),
            ClusterOp::Campaign(spec) => {
                self.wishes[node].push(spec.clone());
                cx.command(ClusterMemberCommand::Campaign(spec));
            }
            ClusterOp::Finish => {
                self.finishing = true;
                cx.command(ClusterMemberCommand::Finish);
                for n in 0..self.watchers.len() {
                    if self.watchers[n].node == node {
                        self.finish_watching(n, cx);
                    }
                }
            }
            ClusterOp::Hang(ms) => drop(cx.command(ClusterMemberCommand::Hang(ms))),
            ClusterOp::StepDown { name, to } => {
                let (name, to) = (Bytes::from(name), to.map(|to| self.id(to)));
                let down = registry::Command::StepDown { name, to };
                self.ask(cx, 0, 1_000, RequestPurpose::Other, Request::Change(down));
            }
            ClusterOp::HandOver(to) => {
                let to = to.map(|to| self.id(to));
                self.ask(cx, 0, 1_000, RequestPurpose::Other, Request::HandOver { to });
            }
            ClusterOp::Add { node, seat } => {
                let node = self.id(node);
                self.ask(cx, 0, 4_000, RequestPurpose::Other, Request::Add { node, seat });
            }
            ClusterOp::Promote(node) => {
                let node = self.id(node);
                self.ask(cx, 0, 2_000, RequestPurpose::Other, Request::Promote { node });
            }
            ClusterOp::Remove(node) => {
                let node = self.id(node);
                self.ask(cx, 0, 4_000, RequestPurpose::Other, Request::Remove { node });
            }
            ClusterOp::Any(from) => self.any(node, from, cx),
            ClusterOp::Operate(n) => self.op(node, operation(&mut Rng::new(n), self.nodes), cx),
            ClusterOp::Reseat(_)
            | ClusterOp::RemoveAll
            | ClusterOp::Dissolve
            | ClusterOp::StandAside
            | ClusterOp::InitAgain
            | ClusterOp::RecoverBlindly => self.venture(node, &errand, cx),
            ClusterOp::Expel(target) => {
                self.expelled = target.map(|target| self.id(target)).into_iter().collect();
                cx.command(ClusterMemberCommand::Cluster(Command::Expel(self.expelled.clone())));
            }
            ClusterOp::Readmit(node) => self.readmit(node, cx),
            ClusterOp::Suspect => self.known[node] = u64::MAX,
            ClusterOp::Trust => drop(cx.command(ClusterMemberCommand::Cluster(Command::TakePart))),
            ClusterOp::Watch { prefix, slow, from } => {
                self.watchers.push(RegistryWatcher::new(node, &prefix, slow, from));
                self.watch(self.watchers.len() - 1, cx);
            }
        }
    }

    /// Performs a careless operator action, but never one that would end the cluster or found a
    /// second.
    fn venture(&mut self, node: usize, errand: &ClusterOp, cx: &mut HostCx<'_, Self>) {
        let cluster = cx.view().machine(node).map(|member| &member.cluster);
        let members = cluster.map_or(0, |cluster| cluster.log().members().all().count());
        let remove = |node| Request::Remove { node: self.id(node) };
        let requests = match *errand {
            ClusterOp::Reseat(other) => {
                let node = self.id(other);
                vec![
                    remove(other),
                    Request::Add { node, seat: MemberRole::Learner },
                    Request::Promote { node },
                ]
            }
            // Removing all other members and then dissolving would end the cluster.
            ClusterOp::RemoveAll if self.dissolves != Some(true) => {
                let requests = (0..self.nodes).map(remove).collect();
                self.dissolves = Some(false);
                requests
            }
            ClusterOp::Dissolve if members > 3 && self.dissolves != Some(false) => {
                self.dissolves = Some(true);
                vec![Request::Dissolve]
            }
            ClusterOp::StandAside => {
                (self.known[node], self.suspended_at[node]) = (u64::MAX, self.truth.upto);
                cx.command(ClusterMemberCommand::Cluster(Command::StandAside));
                Vec::new()
            }
            ClusterOp::InitAgain if members > 1 => {
                cx.command(ClusterMemberCommand::Cluster(Command::Init { ticket: REFUSED }));
                Vec::new()
            }
            ClusterOp::RecoverBlindly => {
                let without = [self.id(node)].into();
                cx.command(ClusterMemberCommand::Cluster(Command::Recover {
                    ticket: REFUSED,
                    without,
                }));
                Vec::new()
            }
            _ => Vec::new(),
        };
        for request in requests {
            self.ask(cx, 0, 4_000, RequestPurpose::Other, request);
        }
    }

    fn fill(&mut self, count: u32, bytes: u32, cx: &mut HostCx<'_, Self>) {
        for n in 0..count {
            let key = Bytes::from(format!("{FILLED}{}", n % 4));
            let value = Bytes::from(vec![n as u8; bytes as usize]);
            let (lease, previous, fence) = (None, None, None);
            let put = registry::Command::Put { key, value, lease, previous, fence };
            self.ask(cx, 0, 5_000, RequestPurpose::Other, Request::Change(put));
        }
    }

    /// Takes the next step in re-adding a node with a rolled-back disk, according to its status.
    pub(super) fn readmit(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        let member = cx.view().machine(node);
        let request = match member.and_then(|member| member.cluster.stands_aside()) {
            Some(SuspensionState::Member) => Request::Remove { node: self.id(node) },
            Some(SuspensionState::Removed) => {
                Request::Add { node: self.id(node), seat: MemberRole::Voter }
            }
            Some(SuspensionState::Unheard) | None => return,
        };
        self.ask(cx, 0, 3_000, RequestPurpose::Other, request);
    }

    /// Makes a watcher catch up at the end, restarting its watch if that has ended.
    fn finish_watching(&mut self, n: usize, cx: &mut HostCx<'_, Self>) {
        self.watchers[n].slow = false;
        if self.watchers[n].watch.is_none() {
            self.watch(n, cx);
        } else {
            self.take(n, cx);
        }
    }

    fn call(&mut self, call: Call, command: registry::Command, cx: &mut HostCx<'_, Self>) {
        let open = self.client.begin((cx.node(), cx.now()), call, true, self.truth.upto);
        let timeout_ms = self.timeout_ms();
        self.ask(cx, 0, timeout_ms, RequestPurpose::Call(open), Request::Change(command));
    }

    fn get(&mut self, key: u8, read: Read, cx: &mut HostCx<'_, Self>) {
        let counts = match read {
            Read::Linearizable => true,
            Read::ByLease => self.clocks_within_bound,
            Read::Local => false,
        };
        let open =
            self.client.begin((cx.node(), cx.now()), Call::Get(key), counts, self.truth.upto);
        let (query, timeout_ms) = (Query::Get { key: keys::key(key) }, self.timeout_ms());
        self.ask(cx, 0, timeout_ms, RequestPurpose::Call(open), Request::Query { query, read });
    }

    /// Returns a request timeout that varies from request to request.
    fn timeout_ms(&self) -> u64 {
        let least = if self.quiet.is_some() { 1_500 } else { 300 };
        least + self.tickets * 397 % 2_800
    }
}

/// Returns the command that founds the cluster.
pub(super) fn found() -> ClusterMemberCommand {
    ClusterMemberCommand::Cluster(Command::Init { ticket: super::INIT })
}
