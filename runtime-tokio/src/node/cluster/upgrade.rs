//! Reading and raising the cluster's feature level.

use quorate_cluster::registry::{Command, Level, MAX_TTL_MS};
use quorate_machine::NodeId;

use super::{Cluster, ClusterError, Error, Halt, Levels, Refusal, Request};

/// Returns whether `refusal` is for a limit that a higher feature level raises.
fn exceeds_first_limits(request: &Request, refusal: &Refusal) -> bool {
    match (refusal, request) {
        (Refusal::BadTtl, Request::Change(Command::Grant { ttl_ms, .. })) => *ttl_ms > MAX_TTL_MS,
        (Refusal::BadValue, Request::Change(Command::Campaign { .. })) => false,
        _ => [Refusal::BadValue, Refusal::Full, Refusal::TooManyLeases, Refusal::TooManyPerLease]
            .contains(refusal),
    }
}

/// Why the feature level was not raised.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UpgradeError {
    /// Not every member is known to support the level.
    #[error(
        "not all members support feature level {level}: {outdated:?} run an older version, {unreachable:?} are unreachable"
    )]
    Lagging {
        /// The requested feature level.
        level: u8,
        /// Members that run an older version.
        outdated: Vec<NodeId>,
        /// Members whose version is unknown because they cannot be reached.
        unreachable: Vec<NodeId>,
    },
    /// The request failed with a general cluster error.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

impl Cluster {
    /// Returns this node's view of the cluster's feature level and the levels that its members
    /// support, without contacting other nodes.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn levels(&self) -> Result<Levels, ClusterError> {
        let mut levels = self.handle.query(|machine, _| machine.cluster().levels()).await?;
        if self.is_external() {
            // An external registry has the features of the first level.
            let members = self.status().await?.members.into_iter();
            levels.members = members.map(|it| (it.node, it.reachable.then_some(1))).collect();
            let unlinked = levels.members.iter().filter(|(_, level)| level.is_none());
            levels.unverified = unlinked.map(|(node, _)| *node).collect();
            (levels.cluster, levels.supported) = (1, 1);
        }
        Ok(levels)
    }

    /// Returns the reason why this node has stopped participating in the cluster, if it has.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn halted(&self) -> Result<Option<Halt>, ClusterError> {
        Ok(self.handle.peek(|machine| machine.cluster().halted()).await?)
    }

    /// Returns whether this node accepts no entries until its log has been compacted.
    #[doc(hidden)]
    pub async fn is_log_full(&self) -> Result<bool, ClusterError> {
        Ok(self.handle.peek(|machine| machine.cluster().is_log_full()).await?)
    }

    /// Raises the feature level if `error` is for the lack of it, and the cluster may do that by itself.
    /// Returns whether the request should be repeated.
    pub(super) async fn has_raised_level_for(&self, error: &ClusterError) -> bool {
        // The limit on a request's size rises with the level.
        let causes = [Error::Refused(Refusal::Undecodable), Error::TooLarge];
        causes.map(ClusterError::from).contains(error) && self.has_raised_level().await
    }

    /// The same, if `request` has also met a limit that a higher level raises.
    pub(super) async fn has_made_room_for(&self, request: &Request, error: &ClusterError) -> bool {
        match error {
            ClusterError::Refused(Error::Refused(why)) if exceeds_first_limits(request, why) => {
                self.levels().await.is_ok_and(|it| it.cluster < Level::V3.number())
                    && self.has_raised_level().await
            }
            _ => self.has_raised_level_for(error).await,
        }
    }

    async fn has_raised_level(&self) -> bool {
        if self.is_external() {
            return false;
        }
        let raise = async {
            let id = self.status().await.ok()?.cluster?;
            id.raises_its_level().then_some(())?;
            let raised = self.upgrade().await;
            raised
                .inspect_err(|error| tracing::debug!(%error, "cannot raise the feature level"))
                .ok()?;
            // This node applies the new level before it answers a linearizable read.
            let query = super::Query::Get { key: bytes::Bytes::new() };
            self.request_once(Request::Query { query, read: super::Read::Linearizable }).await.ok()
        };
        Box::pin(raise).await.is_some()
    }

    /// Raises the cluster's feature level to the highest that this node supports, and returns it. This cannot be
    /// undone: afterwards no member starts with an older version, and no such node can be added. A cluster below
    /// level 3 is raised to that if a member supports no more.
    ///
    /// # Errors
    ///
    /// [`UpgradeError::Lagging`] unless every voter, witness and learner is reachable and supports the level.
    pub async fn upgrade(&self) -> Result<u8, UpgradeError> {
        let Levels { cluster, supported, .. } = self.levels().await?;
        let ranges = Level::V3.number();
        match self.upgrade_to(supported).await {
            Err(UpgradeError::Lagging { unreachable, .. })
                if unreachable.is_empty() && cluster < ranges =>
            {
                self.upgrade_to(ranges).await
            }
            result => result,
        }
    }

    /// Like [`upgrade`](Self::upgrade), but to `level`.
    ///
    /// # Errors
    ///
    /// As for `upgrade`.
    #[doc(hidden)]
    pub async fn upgrade_to(&self, level: u8) -> Result<u8, UpgradeError> {
        let (mut outdated, mut unreachable) = (Vec::new(), Vec::new());
        let named = match self.request_once(Request::Upgrade { level }).await {
            Ok(_) => return Ok(level),
            Err(ClusterError::Refused(Error::WrongSeat(node))) => {
                outdated.push(node);
                node
            }
            Err(ClusterError::Refused(Error::Unreachable(node))) => {
                unreachable.push(node);
                node
            }
            Err(error) => return Err(error.into()),
        };
        // The leader reports only one lagging member. Find the others from this node's own links.
        for (node, supported) in self.levels().await?.members {
            match supported {
                _ if node == named => {}
                None => unreachable.push(node),
                Some(supported) if supported < level => outdated.push(node),
                Some(_) => {}
            }
        }
        Err(UpgradeError::Lagging { level, outdated, unreachable })
    }
}
