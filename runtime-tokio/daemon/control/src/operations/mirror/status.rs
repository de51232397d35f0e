//! `quorate mirror status`

use std::collections::BTreeMap;
use std::io;

use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::mirror::Mirror as Machine;
use quorate_core::mirror::accounting::{Accounting, MirroredStore};
use quorate_units::format_millis;

use super::hosting::{mirroring, with_accounting};
use super::print::{counted, row};
use crate::client::text::{short, size};
use crate::declaration::prelude::*;
use crate::mirror::stores::{bucket, describe_bucket};
use crate::protocol::mirror::{BucketDoc, EvictionReason};

pub(super) const DECLARATION: Declaration =
    declare::<Status>()
        .commands(&[sends::<Status>("mirror status", EXAMPLES).store(StoreOption::Own)]);

const EXAMPLES: &[&str] = &["quorate mirror status", "quorate mirror status --owner 27aab1eee5"];

/// Show the stores on this mirror, with their owners and leases
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Status {
    /// Show only this owner: an id or id prefix
    #[arg(long, value_name = "NODE-ID")]
    pub owner: Option<String>,
    /// Show only this store: an id or id prefix
    #[arg(long, value_name = "STORE", conflicts_with = "owner")]
    pub store: Option<String>,
}

impl Operation for Status {
    const FAMILY: Family = Family::Mirror;
    const NAME: &str = "status";
    type Reply = StatusReply;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<StatusReply>,
    ) -> Result<(), Failure> {
        let mirror = mirroring(context.handles)?;
        let (nothing, bucket) = (self.nothing_found(), bucket(mirror));
        let found = with_accounting(mirror, move |machine, accounting| {
            self.documents(machine, accounting, bucket)
        });
        let found = found.await?;

        if let Some(message) = nothing.filter(|_| found.is_empty()) {
            return Err(Failure::not_found(message));
        }
        for document in found {
            replies.send(document).await?;
        }
        Ok(())
    }
}

impl Status {
    /// Returns the message for an owner or a store that is not here.
    fn nothing_found(&self) -> Option<String> {
        match (&self.owner, &self.store) {
            (Some(owner), _) => {
                Some(format!("no owner whose id begins with `{owner}` has a store on this mirror"))
            }
            (_, Some(store)) => {
                Some(format!("this mirror has no store whose id begins with `{store}`"))
            }
            _ => None,
        }
    }

    fn documents(
        &self,
        machine: &Machine,
        accounting: &Accounting,
        bucket: Option<BucketDoc>,
    ) -> Vec<StatusReply> {
        let Status { owner, store } = self;
        let all = owner.is_none() && store.is_none();
        let begins = |wanted: &Option<String>, id: String| {
            wanted.as_ref().is_some_and(|wanted| id.starts_with(&wanted.to_ascii_lowercase()))
        };

        let mut documents = Vec::new();
        if all {
            documents.push(overall(machine, accounting, bucket).into());
        }
        for (id, account) in accounting.accounts() {
            if all || begins(owner, id.to_string()) {
                documents.push(StatusReply::Owner(OwnerDoc {
                    owner: id.to_string(),
                    charged_bytes: account.charged_bytes,
                    quota_bytes: account.quota_bytes,
                    stores: account.stores.iter().map(ToString::to_string).collect(),
                }));
            }
        }
        for (id, stored) in accounting.stores() {
            let of_owner = || stored.owners().any(|(of, _)| begins(owner, of.to_string()));
            if all || begins(store, id.to_string()) || of_owner() {
                documents.push(held_doc(accounting, id, stored, machine.ms()).into());
            }
        }
        documents
    }
}

fn overall(machine: &Machine, accounting: &Accounting, bucket: Option<BucketDoc>) -> MirrorDoc {
    let evicted = machine.gone().into_iter();
    let evicted = evicted
        .map(|(why, (stores, bytes))| (EvictionReason::from(why), GoneDoc { stores, bytes }));
    MirrorDoc {
        stores: accounting.stores().count() as u64,
        owners: accounting.accounts().count() as u64,
        held_bytes: accounting.held_bytes(),
        reserved_bytes: accounting.reserved_bytes(),
        quota_bytes: accounting.terms().quota_bytes,
        owner_quota_bytes: accounting.terms().owner_quota_bytes,
        trusted: accounting.trusted().keys().map(ToString::to_string).collect(),
        gone: evicted.collect(),
        bucket,
        shared: machine.shared_owners().map(shared_doc).collect(),
    }
}

fn shared_doc((owner, mirror): (NodeId, NodeId)) -> SharedDoc {
    SharedDoc { owner: owner.to_string(), mirror: mirror.to_string() }
}

fn held_doc(accounting: &Accounting, store: &Hash, stored: &MirroredStore, now_ms: u64) -> HeldDoc {
    let leases = stored.leases.iter().map(|(owner, lease)| LeaseDoc {
        owner: owner.to_string(),
        priority: lease.priority,
        raised_priority: Some(accounting.priority(store, lease))
            .filter(|it| !lease.ended && *it > lease.priority),
        left_ms: (!lease.ended).then(|| lease.until_ms.saturating_sub(now_ms)),
    });
    HeldDoc {
        store: store.to_string(),
        bytes: stored.bytes,
        limit_bytes: accounting.limit_bytes(store),
        leases: leases.collect(),
        leaving: stored.leaving.map(|leaving| leaving.reason.into()),
    }
}

one_of! {
    pub enum StatusReply {
        Mirror(MirrorDoc),
        Owner(OwnerDoc),
        Store(HeldDoc),
    }
}

/// The overall status of a mirror.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MirrorDoc {
    pub stores: u64,
    pub owners: u64,
    pub held_bytes: u64,
    pub reserved_bytes: u64,
    pub quota_bytes: u64,
    pub owner_quota_bytes: u64,
    pub trusted: Vec<String>,
    /// The stores and bytes evicted since the node started, by reason.
    pub gone: BTreeMap<EvictionReason, GoneDoc>,
    /// The bucket in which the mirror keeps its stores, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<BucketDoc>,
    /// The owners that are admitted because another mirror of the bucket admits them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared: Vec<SharedDoc>,
}

/// An owner that another mirror of the bucket admits.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SharedDoc {
    pub owner: String,
    pub mirror: String,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct GoneDoc {
    pub stores: u64,
    pub bytes: u64,
}

impl Document for MirrorDoc {
    const TAGS: Tags<'static> = Tags::answer("mirror", "status");
}

impl Show for MirrorDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let MirrorDoc { stores, owners, held_bytes, reserved_bytes, quota_bytes, .. } = self;
        let (used, quota) = (size(*held_bytes), size(*quota_bytes));
        let stores = counted(stores, "store");
        let owners = counted(owners, "owner");
        row(out, "holds", &format!("{stores} for {owners}, {used} of {quota}"))?;
        let default_quota = size(self.owner_quota_bytes);
        row(
            out,
            "reserved",
            &format!("{}; the default quota per owner is {default_quota}", size(*reserved_bytes)),
        )?;
        if let Some(bucket) = &self.bucket {
            row(out, "bucket", &format!("{}: {}", bucket.location, describe_bucket(bucket)))?;
        }
        for node in &self.trusted {
            row(out, "trusts", short(node))?;
        }
        for SharedDoc { owner, mirror, .. } in &self.shared {
            row(out, "admits", &format!("{}, as the mirror {} does", short(owner), short(mirror)))?;
        }
        for (reason, GoneDoc { stores, bytes }) in &self.gone {
            row(
                out,
                "evicted",
                &format!("{}, {}: {reason}", counted(stores, "store"), size(*bytes)),
            )?;
        }
        Ok(())
    }
}

/// One owner's usage of a mirror.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "MirrorOwner")]
pub struct OwnerDoc {
    pub owner: String,
    pub charged_bytes: u64,
    pub quota_bytes: u64,
    pub stores: Vec<String>,
}

impl Document for OwnerDoc {
    const TAGS: Tags<'static> = Tags::answer("mirror", "owner");
}

impl Show for OwnerDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let OwnerDoc { owner, charged_bytes, quota_bytes, stores } = self;
        let used = size(*charged_bytes);
        let quota = size(*quota_bytes);
        row(
            out,
            "owner",
            &format!("{}  {used} of {quota} in {}", short(owner), counted(stores.len(), "store")),
        )
    }
}

/// A store kept by a mirror.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HeldDoc {
    pub store: String,
    pub bytes: u64,
    pub limit_bytes: u64,
    pub leases: Vec<LeaseDoc>,
    /// The reason why the store is about to be evicted, if it is.
    pub leaving: Option<EvictionReason>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LeaseDoc {
    pub owner: String,
    pub priority: u8,
    /// The priority to which reads have raised the store, if they have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raised_priority: Option<u8>,
    /// The remaining time of the lease in milliseconds, or `None` if it has ended.
    pub left_ms: Option<u64>,
}

impl Document for HeldDoc {
    const TAGS: Tags<'static> = Tags::answer("mirror", "store");
}

impl Show for HeldDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let leaving =
            self.leaving.map_or(String::new(), |why| format!(", about to be evicted: {why}"));
        row(out, "store", &format!("{}  {}{leaving}", short(&self.store), size(self.bytes)))?;
        for lease in &self.leases {
            let left = lease
                .left_ms
                .map_or("(expired)".to_owned(), |ms| format!("for {}", format_millis(ms)));
            let raised = lease.raised_priority.map_or(String::new(), |raised| {
                format!("; reads have raised its priority from {} to {raised}", lease.priority)
            });
            row(out, "", &format!("leased by {} {left}{raised}", short(&lease.owner)))?;
        }
        Ok(())
    }
}
