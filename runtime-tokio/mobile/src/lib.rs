//! An embedded node for Kotlin and Swift.
