"""Directories of the repository."""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
BACKUP_KEY = ("--passphrase-file", str(ROOT / "tests/harness/backup.passphrase"))
"""The options with which a test writes and reads a backup."""
