//! The replies that several of these operations send.

use std::io::{self, Write};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::client::output::{Output, Show};
use crate::client::text::short;
use crate::protocol::cluster::MemberRoleDoc;
use crate::protocol::{Document, Tags};

/// A cluster was created.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CreatedCluster")]
pub struct MadeDoc {
    pub cluster: String,
}

impl Document for MadeDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "made");
}

impl Show for MadeDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let cluster = &self.cluster;
        writeln!(
            out,
            "created the cluster {cluster}, with this node as its only voter\nAdd two more \
             voters to tolerate the failure of any one: quorate cluster add NODE-ID"
        )
    }
}

/// A node is now a cluster member with the given role.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SeatedMember")]
pub(super) struct SeatedDoc {
    pub(super) node: String,
    pub(super) seat: MemberRoleDoc,
}

impl Document for SeatedDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "seated");
}

impl Show for SeatedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let seat = match self.seat {
            MemberRoleDoc::Voter => "is a voter",
            MemberRoleDoc::Witness => "is a witness",
            MemberRoleDoc::Learner => "is a learner",
        };
        writeln!(out, "{} {seat}", short(&self.node))
    }
}
