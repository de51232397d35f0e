//! This package contains only integration tests: see `tests/`.
