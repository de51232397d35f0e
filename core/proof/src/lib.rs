//! Merkle proofs of the state of a store, and their verifier.
