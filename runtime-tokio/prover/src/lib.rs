//! Maintains the Merkle tree of a store and creates proofs.
