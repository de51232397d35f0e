"""Keeps disks full to the last byte: `disk_filler.py FILE…`. Whatever is freed is taken within milliseconds."""

import os
import sys
import time
from contextlib import suppress


def main() -> None:
    files = [os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND) for path in sys.argv[1:]]
    pieces = [bytes(size) for size in (1 << 20, 1 << 10)]
    while True:
        for file in files:
            for piece in pieces:
                with suppress(OSError):
                    while os.write(file, piece):
                        pass
        time.sleep(0.002)


if __name__ == "__main__":
    main()
