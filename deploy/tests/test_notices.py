"""Checks the licence notices of the server's dependencies. A release runs the class `Packages` on every platform."""

import io
import json
import os
import re
import subprocess
import sys
import tarfile
import unittest
import zipfile
from pathlib import Path

from support import DIST, ROOT, EmptyProject, package

sys.path.insert(0, str(ROOT / "deploy"))

from pack import formats, notices, tools

# A crate for each licence that needs a notice, and a phrase of that notice.
SAMPLES = {
    "tokio": "Tokio Contributors",
    "ring": "Brian Smith",
    "subtle": "Redistributions in binary form",
    "unicode-normalization": "Unicode, Inc.",
    # This notice belongs to C code in a subfolder of the crate.
    "zstd-sys": "Meta Platforms",
    # This crate ships no licence file.
    "chitchat": "Permission is hereby granted",
}


def notices_in(path: Path) -> str:
    if path.suffix == ".whl":
        with zipfile.ZipFile(path) as wheel:
            found = [wheel.read(name) for name in wheel.namelist() if name.endswith(notices.FILE_NAME)]
    else:
        content = subprocess.check_output(["dpkg-deb", "--fsys-tarfile", path]) if path.suffix == ".deb" else path.read_bytes()
        with tarfile.open(fileobj=io.BytesIO(content)) as tar:
            found = [tar.extractfile(member).read() for member in tar if member.name.endswith(notices.FILE_NAME)]
    return b"".join(found).decode()


def notices_of(crate: str, text: str) -> str:
    parts = re.split(rf"(?m)^{notices.RULE}$", text)
    return "".join(notice for names, notice in zip(parts[1::2], parts[2::2], strict=True) if f"\n{crate} " in names)


class Packages(unittest.TestCase):
    def test_every_package_with_the_server_has_the_notices(self) -> None:
        patterns = ("windlass_server-*.whl", "windlass-queue-server-*.tgz", "*.tar.gz")
        for path in (*map(package, patterns), *DIST.glob("*.deb")):
            text = notices_in(path)
            for crate, phrase in SAMPLES.items():
                self.assertTrue(phrase in notices_of(crate, text), f"{path.name} lacks the notice of {crate}")


class Collection(EmptyProject):
    def test_notices_name_every_crate_that_cargo_deny_finds(self) -> None:
        deny = os.environ.get("CARGO_DENY")
        if not deny:
            self.skipTest("CARGO_DENY is not set")
        host = tools.run("rustc", "--print", "host-tuple").strip()
        options = ["--manifest-path", "scheduler/Cargo.toml", "--locked", "--exclude-dev", "--target", host]
        listed = json.loads(tools.run(deny, *options, "list", "--format", "json", "--layout", "crate"))
        crates = [" ".join(key.split()[:2]) for key in listed if " path+" not in key]
        text = notices_in(package("windlass_server-*.whl"))
        self.assertGreater(len(crates), 100)
        self.assertEqual([crate for crate in crates if f"\n{crate} (" not in text], [])

    def test_crate_without_a_notice_is_an_error_unless_it_offers_mit(self) -> None:
        formats.write(self.folder / "src/license.rs", "// Code is not a notice.")
        crate = {"name": "a", "version": "1.0.0", "authors": [], "license_file": None}
        crate["manifest_path"] = str(self.folder / "Cargo.toml")
        for licence in ("MIT", "Apache-2.0/MIT", "MIT OR Zlib"):
            self.assertIn("Copyright (c) the authors of a\n", notices.texts_of({**crate, "license": licence})[0])
        for licence in (None, "ISC", "MIT-0", "MIT OR Zlib AND ISC"):
            with self.assertRaisesRegex(tools.PackError, "a 1.0.0 has no licence file"):
                notices.texts_of({**crate, "license": licence})

    def test_image_gets_the_notices_from_the_command_in_its_dockerfile(self) -> None:
        dockerfile = (ROOT / "deploy/docker/Dockerfile").read_text()
        (command,) = re.findall(rf"&& (.*) > /{notices.FILE_NAME}\n", dockerfile)
        self.assertIn(SAMPLES["ring"], notices_of("ring", tools.run("sh", "-c", command)))
        self.assertRegex(dockerfile, rf"COPY --from=build \S+MIT \S+APACHE /{notices.FILE_NAME} /usr/share/doc/windlass/")
        self.assertIn("\n!deploy/pack/*.py\n", (ROOT / "deploy/docker/Dockerfile.dockerignore").read_text())
