//! In-process tests of the host and the node library: failing and slow disks, links, lanes and
//! clusters.

mod cluster;
mod content;
mod durability;
mod images;
mod lanes;
mod links;
mod node;
mod power;
mod recorder;
mod storage;
mod support;
