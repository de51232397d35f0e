//! The kinds of faults that come at times.

/// A kind of fault that comes at times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs, reason = "each is a fault of `Fault`, which says what it does")]
pub enum Kind {
    Partition,
    OneWayCut,
    PartialCut,
    FlappingCut,
    SlowLink,
    Reset,
    Crash,
    OldCopy,
    BitRot,
    Pause,
    SlowNode,
    SlowDisk,
    FullDisk,
    WallJump,
    Drift,
    Isolation,
    UniformPartition,
    MajorityRing,
    HubAndSpoke,
    /// Only where a plan has [`Regions`](crate::Regions).
    RegionCut,
    Clog,
    CrashLoop,
    WallWave,
    WallSteps,
    MisdirectedWrite,
    LyingSync,
}

impl Kind {
    /// Whether it takes the end of a node's durable log.
    pub(crate) fn takes_the_end(self) -> bool {
        matches!(self, Kind::OldCopy | Kind::LyingSync)
    }

    /// Whether it takes what is durable.
    pub(crate) fn destroys(self) -> bool {
        self.takes_the_end() || matches!(self, Kind::BitRot | Kind::MisdirectedWrite)
    }

    /// Whether it can strike so many nodes, which stand in regions or not.
    pub(crate) fn fits(self, nodes: usize, has_regions: bool) -> bool {
        nodes >= self.nodes_min() && (has_regions || self != Kind::RegionCut)
    }

    /// How many nodes it takes at least.
    pub(crate) fn nodes_min(self) -> usize {
        match self {
            Kind::Partition
            | Kind::OneWayCut
            | Kind::PartialCut
            | Kind::FlappingCut
            | Kind::SlowLink
            | Kind::Reset
            | Kind::Isolation
            | Kind::UniformPartition
            | Kind::RegionCut
            | Kind::Clog => 2,
            Kind::MajorityRing | Kind::HubAndSpoke => 3,
            _ => 1,
        }
    }
}
