//! The `doctor` checks of the registry's quota, and of the listener for etcd clients.

use std::net::IpAddr;
use std::sync::atomic::Ordering;

use quorate_core::registry::Level;
use quorate_platform::limits::memory_bytes;
use quorate_runtime_tokio::node::cluster::{Role, Status, Usage};

use crate::handles::NodeHandles;
use crate::protocol::CheckDoc;
use crate::protocol::ranges::EtcdDoc;

/// The share of the quota from which `doctor` warns, in percent.
const WARN_PERCENT: u64 = 80;

pub(crate) async fn examine(handles: &NodeHandles) -> Vec<CheckDoc> {
    let cluster = handles.node.cluster();
    let (Ok(status), Ok(levels)) = (cluster.status().await, cluster.levels().await) else {
        return Vec::new();
    };
    let setting = match handles.etcd.flag_sets_quota.load(Ordering::Relaxed) {
        true => "--quota-backend-bytes on every member",
        false => "`quorate reg limits --quota SIZE`",
    };
    let usage = cluster.usage().await.ok().flatten();
    let quota = usage.map(|usage| check_quota(status.bytes, usage, setting));
    let etcd = handles.etcd.report().map(|etcd| check_etcd(&etcd, &status, levels.cluster));
    quota.into_iter().chain(etcd).collect()
}

/// `setting` says how the quota is changed.
fn check_quota(bytes: u64, usage: Usage, setting: &str) -> CheckDoc {
    let percent = bytes.saturating_mul(100) / usage.quota.bytes.max(1);
    let finding = format!("the registry uses {percent} % of its quota");
    let remedy = format!("delete keys, or raise it with {setting}");
    if usage.is_full {
        return CheckDoc::fail(
            "quota",
            format!("{finding}, and refuses writes that do not fit: {remedy}"),
        );
    }
    let held = bytes.saturating_add(usage.history_bytes);
    if let Some(memory) = memory_bytes().filter(|memory| held > memory / 2) {
        let (held, memory) = (held >> 20, memory >> 20);
        let finding = format!(
            "the registry and its history take {held} MiB of this node's {memory} MiB: add memory, \
             or lower the limits with {setting} and `quorate reg limits --history-size SIZE`"
        );
        return CheckDoc::warn("quota", finding);
    }
    if percent < WARN_PERCENT {
        return CheckDoc::pass("quota", finding);
    }
    CheckDoc::warn("quota", format!("{finding}: {remedy}"))
}

fn check_etcd(etcd: &EtcdDoc, status: &Status, level: u8) -> CheckDoc {
    if let Some(problem) = &etcd.problem {
        return CheckDoc::warn("etcd", problem.clone());
    }
    let url = &etcd.url;
    let host = url
        .split_once("://")
        .and_then(|(_, address)| address.rsplit_once(':'))
        .map_or("", |it| it.0);
    let is_loopback = host == "localhost"
        || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let problem = match status.role {
        Role::Outside => "this node is in no cluster: see `quorate cluster status`",
        Role::Witness => "a witness has no data to serve: remove the setting `etcd` here",
        _ if level < Level::V3.number() => {
            "they need feature level 3, which the cluster reaches once every member is upgraded and running"
        }
        _ if is_loopback && status.members.len() > 1 => {
            let finding = format!(
                "serving etcd clients at {url}, which those on other machines cannot reach"
            );
            return CheckDoc::pass("etcd", finding);
        }
        _ => return CheckDoc::pass("etcd", format!("serving etcd clients at {url}")),
    };
    CheckDoc::warn("etcd", format!("etcd clients are refused; {problem}"))
}
