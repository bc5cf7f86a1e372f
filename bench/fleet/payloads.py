"""Seeded payloads. Files are written block by block, so their size is not limited by memory."""

import hashlib
import os
import random
import shutil
import struct
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from pathlib import Path

BLOCK_BYTES = 1 << 20
FIRST_MTIME_S = 1_700_000_000

# Larger than a tar block, so that growing a file shifts the rest of an archive.
RESIZE_BYTES = 1_000
RELEASE_FILES_PER_DIRECTORY = 20
STAMPED_FILES = 600
BUNDLES = 200
REPLACED_BYTES = 16 << 20
WEIGHTS = 16 << 20
LIBRARIES = ("asgiref==3.8.1", "numpy==2.1.3", "pillow==11.0.0", "sqlalchemy==2.0.36", "sqlparse==0.5.2")
# The PyPI packages of two consecutive releases, and the part of their installation that is delivered.
PUBLISHED: dict[str, tuple[str, list[tuple[str, ...]]]] = {
    "binary": ("bin/ruff", [("ruff==0.8.3",), ("ruff==0.8.4",)]),
    "environment": ("lib", [("django==5.1.3", *LIBRARIES), ("django==5.1.4", *LIBRARIES)]),
}


class Payload(ABC):
    """A generated directory. The same seed produces the same content and the same revisions."""

    def __init__(self, directory: Path, seed: int, text: bool) -> None:
        self.directory = directory
        self.files: list[Path] = []
        self._random = random.Random(seed)
        self._text = text
        self._revision = 0
        directory.mkdir()

    def size_bytes(self) -> int:
        return sum(file.stat().st_size for file in self.files)

    def revise(self) -> None:
        """Changes the content for another delivery."""
        self._revision += 1
        self._change()

    @abstractmethod
    def _change(self) -> None: ...

    def _write(self, file: Path, size_bytes: int) -> None:
        with file.open("wb") as output:
            for offset in range(0, size_bytes, BLOCK_BYTES):
                output.write(self._block(min(BLOCK_BYTES, size_bytes - offset)))
        self._stamp(file)

    def _stamp(self, file: Path) -> None:
        # rsync skips a file whose size and mtime, in whole seconds, are unchanged.
        mtime = FIRST_MTIME_S + 60 * self._revision
        os.utime(file, (mtime, mtime))

    def _block(self, size_bytes: int) -> bytes:
        if not self._text:
            return self._random.randbytes(size_bytes)
        draw, block = self._random.randrange, bytearray()
        while len(block) < size_bytes:
            line = b'{"host":"web-%d","status":200,"latency_ms":%d,"path":"/api/v1/items/%d"}\n'
            block += line % (draw(99), draw(999), draw(10**6))
        return bytes(block[:size_bytes])


class Flat(Payload):
    """Files of one size in one directory. A revision replaces the content of every file."""

    def __init__(self, directory: Path, seed: int, text: bool, *, files: int, file_bytes: int) -> None:
        super().__init__(directory, seed, text)
        self.files = [directory / f"f{number}" for number in range(files)]
        self._file_bytes = file_bytes
        self._change()

    def _change(self) -> None:
        for file in self.files:
            self._write(file, self._file_bytes)


class Release(Payload):
    """Files of one size in subdirectories. In a revision, three files grow."""

    def __init__(self, directory: Path, seed: int, text: bool, *, files: int, file_bytes: int) -> None:
        super().__init__(directory, seed, text)
        self.files = [directory / f"d{number // RELEASE_FILES_PER_DIRECTORY}/f{number}" for number in range(files)]
        for file in self.files:
            file.parent.mkdir(exist_ok=True)
            self._write(file, file_bytes)

    def _change(self) -> None:
        for file in self._random.sample(self.files, min(3, len(self.files))):
            with file.open("ab") as output:
                output.write(self._block(RESIZE_BYTES))
            self._stamp(file)


class Replaced(Flat):
    """One incompressible file whose revisions have nothing in common, as an encrypted image's do."""

    def __init__(self, directory: Path, seed: int) -> None:
        super().__init__(directory, seed, text=False, files=1, file_bytes=REPLACED_BYTES)


class Stamped(Payload):
    """Incompressible files that begin with the time of their build, as gzip files do."""

    def __init__(self, directory: Path, seed: int) -> None:
        super().__init__(directory, seed, text=False)
        self.files = [directory / f"f{number}" for number in range(STAMPED_FILES)]
        for file in self.files:
            self._write(file, self._random.randrange(5_000, 50_000))

    def _change(self) -> None:
        for file in self.files:
            with file.open("r+b") as output:
                output.write(self._block(4))
            self._stamp(file)


class Bundles(Payload):
    """Scripts that are named after their hashes. A revision changes the hash that each imports, and so every name."""

    def __init__(self, directory: Path, seed: int) -> None:
        super().__init__(directory, seed, text=False)
        self._bodies = [self._block(self._random.randrange(3_000, 30_000)).hex() for _ in range(BUNDLES)]
        self._change()

    def _change(self) -> None:
        while self.files:
            self.files.pop().unlink()

        imported = self._block(4).hex()
        for body in self._bodies:
            script = f'import"./chunk-{imported}.js";{body}'.encode()
            file = self.directory / f"chunk-{hashlib.sha256(script).hexdigest()[:8]}.js"
            file.write_bytes(script)
            self._stamp(file)
            self.files.append(file)


class Weights(Payload):
    """Normally distributed bfloat16 values. In a revision, 1% of them get another mantissa."""

    def __init__(self, directory: Path, seed: int) -> None:
        super().__init__(directory, seed, text=False)
        self.files = [directory / "weights"]
        # The sign and the upper seven bits of the exponent.
        exponents = bytes(struct.pack("<f", self._random.gauss(0, 0.02))[3] for _ in range(256))
        self._values = bytearray(self._block(2 * WEIGHTS))
        self._values[1::2] = self._values[1::2].translate(exponents)
        self._save()

    def _change(self) -> None:
        for index in self._random.sample(range(WEIGHTS), WEIGHTS // 100):
            self._values[2 * index] ^= self._random.randrange(1, 128)
        self._save()

    def _save(self) -> None:
        self.files[0].write_bytes(self._values)
        self._stamp(self.files[0])


class Published(Payload):
    """Alternates between the releases that `install` has put into `cache`."""

    def __init__(self, directory: Path, cache: Path, kind: str) -> None:
        super().__init__(directory, seed=0, text=False)
        self._releases = [cache / f"{kind}-{number}" / PUBLISHED[kind][0] for number in range(2)]
        self._change()

    def _change(self) -> None:
        release = self._releases[self._revision % 2]
        shutil.rmtree(self.directory)
        if release.is_dir():
            shutil.copytree(release, self.directory)
        else:
            self.directory.mkdir()
            shutil.copy(release, self.directory)
        self.files = sorted(path for path in self.directory.rglob("*") if path.is_file())
        for file in self.files:
            self._stamp(file)


def install(cache: Path, kind: str) -> None:
    """Installs both releases with pip, as two builds would. It needs the network, unless `cache` has them."""
    for number, packages in enumerate(PUBLISHED[kind][1]):
        release = cache / f"{kind}-{number}"
        if not release.exists():
            # Compiled files contain the path of their source, and its mtime in seconds.
            build = cache / "build"
            shutil.rmtree(build, ignore_errors=True)
            time.sleep(1)
            pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--ignore-installed"]
            subprocess.run([*pip, "--prefix", build, *packages], stdout=sys.stderr, check=True)
            # Debian's pip installs below `local`.
            (build / "local" if (build / "local").exists() else build).rename(release)
