//! The JSON Schemas of each operation's request and response, derived from the Rust types.

use std::borrow::Cow;

use quorate_control::protocol::app::{AppAnswer, AppDoc, NodeDoc, OwnerDoc};
use quorate_control::protocol::audit::AuditRecord;
use quorate_control::protocol::backup::{BackupAnswer, BackupStatusDoc, CreatedDoc};
use quorate_control::protocol::cluster::{Answer, ClusterDoc, HolderDoc, KeyDoc, ReadDoc, TxnDoc};
use quorate_control::protocol::event::EventAnswer;
use quorate_control::protocol::joining::{JoinRole, JoinTokenAnswer, JoinTokenDoc};
use quorate_control::protocol::key::{DecisionDoc, KeyAnswer, KeysDoc, RotatedDoc};
use quorate_control::protocol::mirror::{
    self, EvictionDoc, GoingDoc, HeldDoc, MirrorAnswer, MirrorDoc, SideDoc,
};
use quorate_control::protocol::proof::{ProofDoc, RootDoc};
use quorate_control::protocol::ranges::{LimitsDoc, UsageDoc};
use quorate_control::protocol::rollout::{ReportDoc, RolloutAnswer, RolloutDoc};
use quorate_control::protocol::scrub::ScrubReportDoc;
use quorate_control::protocol::service::{InstanceDoc, ServiceAnswer};
use quorate_control::protocol::store::{PlanDoc, StoreAnswer, StoreDoc};
use quorate_control::protocol::token::{TokenAnswer, TokenDoc};
use quorate_control::protocol::zone::{ZoneAnswer, ZoneDoc};
use quorate_control::protocol::{
    CheckDoc, Code, ImportedDoc, ItemDoc, PeerDoc, Reply, StatusDoc, VersionDoc, WrittenDoc,
};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::event::{Pattern, Subject};
use quorate_core::apps::service::Registration;
use quorate_core::apps::words::Name;
use quorate_core::quorum::Succession;
use schemars::generate::{Contract, SchemaSettings};
use schemars::transform::{RecursiveTransform, ReplaceBoolSchemas};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use super::{bodies, constraints, keys, locks, registry, typed};

/// The prefix of references to named schemas.
pub(super) const COMPONENTS: &str = "#/components/schemas/";

/// Derives schemas, either of what the node accepts or of what it sends.
pub(super) struct Schemas(SchemaGenerator);

/// A definition whose name may be left to the path.
struct NewDefinition;

impl JsonSchema for NewDefinition {
    fn schema_name() -> Cow<'static, str> {
        "NewDefinition".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = Definition::json_schema(generator);
        let required = schema.get_mut("required").and_then(Value::as_array_mut);
        required.into_iter().for_each(|fields| fields.retain(|field| field != "name"));
        schema
    }
}

fn list(item: Value) -> Value {
    Value::Object(Map::from_iter([("type".into(), "array".into()), ("items".into(), item)]))
}

fn object<const N: usize>(fields: [(&str, Value); N]) -> Value {
    let required: Vec<&str> = fields.iter().map(|(name, _)| *name).collect();
    json!({ "type": "object", "required": required, "properties": Value::from_iter(fields) })
}

impl Schemas {
    /// `path` is the prefix of references, without the `#`.
    pub(super) fn new(contract: Contract, path: &'static str) -> Schemas {
        let mut settings = SchemaSettings::draft2020_12();
        if contract.is_deserialize() {
            settings = settings.with_transform(RecursiveTransform(constraints::bound_integer));
        }
        (settings.contract, settings.definitions_path) = (contract, path.into());
        // Some code generators reject the schema `true`.
        let mut booleans = ReplaceBoolSchemas::default();
        booleans.skip_additional_properties = true;
        Schemas(settings.with_transform(booleans).into_generator())
    }

    /// Returns the named schemas that the others refer to.
    pub(super) fn into_components(mut self) -> Map<String, Value> {
        self.0.take_definitions(true)
    }

    /// Returns whether the schema that `reference` names rejects an empty object.
    pub(super) fn needs_fields(&self, reference: &Value) -> bool {
        let name = reference["$ref"].as_str().and_then(|target| target.rsplit('/').next());
        let schema = name.and_then(|name| self.0.definitions().get(name));
        // `Restore` needs one of two fields.
        name == Some("Restore") || schema.unwrap_or(reference).get("required").is_some()
    }

    fn of<T: JsonSchema>(&mut self) -> Value {
        self.0.subschema_for::<T>().to_value()
    }

    /// Returns the schema of one variant of a reply, without its tag.
    fn variant<T: JsonSchema>(&mut self, name: &str) -> Value {
        let mut all = T::json_schema(&mut self.0).to_value();
        let tag = if T::schema_name() == "Reply" { "reply" } else { "answer" };
        let mut variants = all["oneOf"].as_array_mut().into_iter().flatten();
        let found = variants.find(|it| it["properties"][tag]["const"] == name);
        let mut schema = found.unwrap_or_else(|| panic!("there is no reply `{name}`")).take();
        schema["properties"].as_object_mut().map(|fields| fields.remove(tag));
        schema["required"].as_array_mut().into_iter().for_each(|all| all.retain(|it| it != tag));
        schema
    }

    /// Returns the schema of an error response.
    pub(super) fn problem(&mut self) -> Value {
        let text = || json!({ "type": "string" });
        let status = json!({ "type": "integer" });
        let mut problem = object([
            ("type", text()),
            ("title", text()),
            ("status", status),
            ("code", self.of::<Code>()),
            ("detail", text()),
        ]);
        problem["properties"]["outcome"] = json!({
            "const": "unknown",
            "type": "string",
            "description": "Present if the change may have been made, or may still be",
        });
        problem
    }

    /// Returns the schema of a parameter in the `path` of the operation `id`.
    pub(super) fn path_parameter(&mut self, id: &str, path: &str, name: &str) -> Value {
        match (path.split('/').nth(2), name) {
            (Some("apps" | "zones"), "name") | (Some("services"), _) => self.of::<Name>(),
            (_, "subject") => self.of::<Subject>(),
            _ => constraints::path_parameter(id, path, name),
        }
    }

    /// Returns the schema of a query parameter of the operation `id`.
    pub(super) fn query_parameter(&mut self, id: &str, name: &str) -> Value {
        match (id, name) {
            (
                _,
                "yes" | "lossless" | "all" | "keys_only" | "overwrite" | "stopped"
                | "allow_incomplete" | "failed",
            ) => self.of::<bool>(),
            (_, "read") => self.of::<ReadDoc>(),
            (_, "role") => self.of::<JoinRole>(),
            (_, "tag" | "exclude") => self.of::<Vec<String>>(),
            (_, "service" | "database") | ("publish", "app") => self.of::<Name>(),
            ("listen", "app") => self.of::<Vec<Name>>(),
            ("listen", "subject") => self.of::<Vec<Pattern>>(),
            _ => constraints::query_parameter(id, name),
        }
    }

    /// Returns the schema of an operation's JSON body, if it has one.
    pub(super) fn request(&mut self, id: &str) -> Option<Value> {
        Some(match id {
            "count" => self.of::<typed::Count>(),
            "changeSet" => self.of::<typed::Members>(),
            "batch" => self.of::<typed::Batch>(),
            "txn" => self.of::<TxnDoc>(),
            "grantLease" => self.of::<locks::Grant>(),
            "campaign" => self.of::<locks::Campaign>(),
            "registerInstance" => self.of::<Registration>(),
            "applyApp" => self.of::<NewDefinition>(),
            "invite" => self.of::<bodies::Invitation>(),
            "join" => self.of::<bodies::Ticket>(),
            "setAlias" => self.of::<bodies::Alias>(),
            "sync" => self.of::<bodies::Sync>(),
            "createStore" => self.of::<bodies::NewStore>(),
            "pruneStore" => self.of::<bodies::Prune>(),
            "sealStore" => self.of::<bodies::Seal>(),
            "importKeys" => self.of::<bodies::Import>(),
            "createToken" => self.of::<bodies::NewToken>(),
            "addMember" => self.of::<bodies::NewMember>(),
            "recoverCluster" => self.of::<bodies::Recovery>(),
            "stepDown" => self.of::<bodies::StepDown>(),
            "readRegistryRange" => self.of::<bodies::RangeRead>(),
            "deleteRegistryRange" => self.of::<bodies::RangeDeletion>(),
            "compactRegistry" => self.of::<bodies::Compaction>(),
            "grantChosenLease" => self.of::<bodies::ChosenLease>(),
            "setRegistryLimits" => self.of::<LimitsDoc>(),
            "restoreApp" => self.of::<bodies::Restore>(),
            "labelNode" => self.of::<bodies::Labels>(),
            "setNodeWindow" => self.of::<bodies::Maintenance>(),
            "followZone" => self.of::<bodies::Follow>(),
            "witnessZone" => self.of::<bodies::Witness>(),
            "trustOwner" => self.of::<bodies::Trust>(),
            "createMirrorToken" => self.of::<bodies::MirrorToken>(),
            "useMirror" => self.of::<bodies::UseMirror>(),
            "rotateNodeKey" => self.of::<bodies::RotateKey>(),
            "revokeNodeKey" => self.of::<bodies::RevokeKey>(),
            "approveNodeKey" => self.of::<bodies::ApproveKey>(),
            "retryRollout" => self.of::<bodies::WhichVersion>(),
            "adoptMaintainers" => self.of::<Succession>(),
            "renewMirrors" | "auditMirrors" => self.of::<bodies::WhichMirror>(),
            _ => return None,
        })
    }

    /// Returns the schema of an operation's JSON response, if it can have one. For a list of replies
    /// it is that of one.
    pub(super) fn response(&mut self, id: &str) -> Option<Value> {
        let subjects =
            [Schemas::of_stores, Schemas::of_cluster, Schemas::of_apps, Schemas::of_releases];
        subjects.iter().find_map(|subject| subject(self, id))
    }

    fn of_stores(&mut self, id: &str) -> Option<Value> {
        Some(match id {
            "getKey" | "count" => self.of::<ItemDoc>(),
            "putKey" | "deleteKey" | "changeSet" | "batch" => self.of::<WrittenDoc>(),
            "listKeys" => self.of::<keys::KeyPage>(),
            "heads" | "history" => object([("items", list(self.of::<VersionDoc>()))]),
            "getRoot" | "publishRoot" => self.of::<RootDoc>(),
            "proveKey" | "proveListing" => self.of::<ProofDoc>(),
            "listStores" => object([("stores", list(self.of::<StoreDoc>()))]),
            "createStore" => self.variant::<StoreAnswer>("created"),
            "archiveStore" => self.variant::<StoreAnswer>("archived"),
            "pruneStore" => self.of::<PlanDoc>(),
            "sealStore" => self.variant::<StoreAnswer>("sealed"),
            "encryptionStatus" => self.variant::<StoreAnswer>("status"),
            "importKeys" => self.of::<ImportedDoc>(),
            "status" => self.of::<StatusDoc>(),
            "audit" => self.of::<AuditRecord>(),
            "listPeers" => self.of::<PeerDoc>(),
            "doctor" | "trustDisk" => self.of::<CheckDoc>(),
            "scrub" => self.of::<ScrubReportDoc>(),
            "invite" => self.variant::<Reply>("ticket"),
            "join" => self.variant::<Reply>("joined"),
            "removeNode" | "leave" => self.variant::<Reply>("removed"),
            "listAliases" | "setAlias" => self.variant::<Reply>("name"),
            "sync" => self.variant::<Reply>("synced"),
            "listTokens" => self.of::<TokenDoc>(),
            "createToken" => self.variant::<TokenAnswer>("created"),
            "revokeToken" => self.variant::<TokenAnswer>("revoked"),
            "listJoinTokens" => list(self.of::<JoinTokenDoc>()),
            "createJoinToken" => self.variant::<JoinTokenAnswer>("created"),
            "revokeJoinToken" => self.variant::<JoinTokenAnswer>("revoked"),
            "backupSchedule" => self.of::<BackupStatusDoc>(),
            "runBackup" | "createSnapshot" => self.of::<CreatedDoc>(),
            "restoreBackup" => self.variant::<BackupAnswer>("restored"),
            "listSnapshots" => self.variant::<BackupAnswer>("snapshots"),
            "rotateStoreKey" | "removeAlias" | "dissolveCluster" | "openapi" => {
                json!({ "type": "object" })
            }
            _ => return None,
        })
    }

    fn of_cluster(&mut self, id: &str) -> Option<Value> {
        Some(match id {
            "getRegistryKey" => self.of::<KeyDoc>(),
            "putRegistryKey" => self.variant::<Answer>("written"),
            "deleteRegistryKey" => self.variant::<Answer>("deleted"),
            "listRegistryKeys" => self.of::<registry::Page>(),
            "txn" => self.variant::<Answer>("txn"),
            "grantLease" | "grantChosenLease" => self.variant::<Answer>("granted"),
            "readRegistryRange" => {
                json!({ "anyOf": [self.of::<KeyDoc>(), self.variant::<Answer>("range")] })
            }
            "deleteRegistryRange" => self.variant::<Answer>("deleted_range"),
            "registryLimits" | "setRegistryLimits" => self.of::<UsageDoc>(),
            "keepLeaseAlive" => self.variant::<Answer>("renewed"),
            "revokeLease" | "resign" | "compactRegistry" => self.variant::<Answer>("done"),
            "holder" => self.variant::<Answer>("name"),
            "campaign" => self.variant::<Answer>("held"),
            "stepDown" => self.variant::<Answer>("stepped_down"),
            "waitForLeader" => self.of::<HolderDoc>(),
            "clusterStatus" => self.of::<ClusterDoc>(),
            "initCluster" => self.variant::<Answer>("made"),
            "addMember" | "promoteMember" => self.variant::<Answer>("seated"),
            "removeMember" => self.variant::<Answer>("unseated"),
            "upgradeCluster" => self.variant::<Answer>("upgraded"),
            "recoverCluster" => self.variant::<Answer>("recovered"),
            "transferLeader" => self.variant::<Answer>("transferred"),
            _ => return None,
        })
    }

    fn of_apps(&mut self, id: &str) -> Option<Value> {
        Some(match id {
            "listApps" => list(self.of::<AppDoc>()),
            "appStatus" => self.of::<AppDoc>(),
            "showApp" => self.variant::<AppAnswer>("defined"),
            "appLogs" => list(self.variant::<AppAnswer>("said")),
            "applyApp" | "removeApp" | "startApp" | "stopApp" | "restartApp" | "rollBackApp"
            | "moveApp" | "restoreApp" => self.variant::<AppAnswer>("done"),
            "planRebalance" | "rebalance" => self.variant::<AppAnswer>("rebalanced"),
            "explainApp" => self.variant::<AppAnswer>("judged"),
            "owner" => self.of::<OwnerDoc>(),
            "listNodes" => list(self.of::<NodeDoc>()),
            "cordonNode" | "uncordonNode" | "drainNode" | "labelNode" | "setNodeWindow" => {
                self.of::<NodeDoc>()
            }
            "listZones" => list(self.of::<ZoneDoc>()),
            "zoneStatus" => self.of::<ZoneDoc>(),
            "inviteZone" => self.variant::<ZoneAnswer>("ticket"),
            "promoteZone" | "followZone" | "witnessZone" | "partZone" => {
                self.variant::<ZoneAnswer>("done")
            }
            "listServices" => object([("services", list(self.variant::<ServiceAnswer>("listed")))]),
            "findInstances" => object([("instances", list(self.of::<InstanceDoc>()))]),
            "registerInstance" | "deregisterInstance" => self.variant::<ServiceAnswer>("done"),
            "findTargets" => list(object([
                ("targets", list(self.of::<String>())),
                (
                    "labels",
                    json!({ "type": "object", "additionalProperties": self.of::<String>() }),
                ),
            ])),
            "publish" => self.variant::<EventAnswer>("published"),
            _ => return None,
        })
    }

    fn of_releases(&mut self, id: &str) -> Option<Value> {
        Some(match id {
            "rollouts" => self.of::<RolloutDoc>(),
            "rollout" => {
                json!({ "allOf": [self.of::<RolloutDoc>(), object([("reports", list(self.of::<ReportDoc>()))])] })
            }
            "rolloutCertificate" => self.variant::<RolloutAnswer>("certificate"),
            "maintainers" | "adoptMaintainers" => self.variant::<RolloutAnswer>("maintainers"),
            "holdRollouts" | "resumeRollouts" => self.variant::<RolloutAnswer>("held"),
            "retryRollout" => self.variant::<RolloutAnswer>("retried"),
            "markAway" | "markBack" => self.variant::<RolloutAnswer>("away"),
            "mirror" => object([
                ("mirror", self.of::<Option<MirrorDoc>>()),
                ("owners", list(self.of::<mirror::OwnerDoc>())),
                ("stores", list(self.of::<HeldDoc>())),
            ]),
            "planCollection" => object([("items", list(self.of::<GoingDoc>()))]),
            "collect" => object([("items", list(self.of::<EvictionDoc>()))]),
            "listEvictions" => self.of::<EvictionDoc>(),
            "nodeKeys" => self.of::<KeysDoc>(),
            "rotateNodeKey" => self.of::<RotatedDoc>(),
            "revokeNodeKey" | "approveNodeKey" => self.of::<DecisionDoc>(),
            "forgetNodeKey" => self.variant::<KeyAnswer>("forgotten"),
            "deleteMirrored" | "leaveMirrors" => self.variant::<MirrorAnswer>("deleted"),
            "trustOwner" | "distrustOwner" => self.variant::<MirrorAnswer>("trusted"),
            "listMirrorTokens" => self.of::<mirror::GivenDoc>(),
            "createMirrorToken" => self.variant::<MirrorAnswer>("token"),
            "revokeMirrorTokens" => self.variant::<MirrorAnswer>("taken_back"),
            "listMirrors" | "useMirror" | "renewMirrors" | "auditMirrors" => self.of::<SideDoc>(),
            _ => return None,
        })
    }
}
