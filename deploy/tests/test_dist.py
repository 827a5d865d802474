"""Tests `deploy/dist` itself: its arguments and errors, and the platforms that this machine cannot build for."""

import json
import os
import re
import shutil
import sys
import tarfile
import unittest

from support import ROOT, VERSION, EmptyProject
from test_contents import wheel_metadata

sys.path.insert(0, str(ROOT / "deploy"))

from pack import formats, platforms, server, tools

REPOSITORY = "https://example.org/windlass"


def readelf(machine, libraries=(), versions=()):
    lines = [f"  Machine:                           {machine}"]
    lines += [f" 0x0000000000000001 (NEEDED)             Shared library: [{name}]" for name in libraries]
    lines += [f"  0x0070:   Name: {name}  Flags: none  Version: 9" for name in versions]
    return "\n".join(lines)


class Platforms(unittest.TestCase):
    def test_linux_tag_follows_the_libraries_and_the_newest_symbol(self):
        x64, glibc = "Advanced Micro Devices X86-64", ["libc.so.6", "libgcc_s.so.1", "ld-linux-aarch64.so.1"]
        for headers, name, tag in (
            (readelf(x64, glibc, ["GLIBC_2.9", "GLIBC_2.28", "GLIBC_2.3.4"]), "linux-x64", "manylinux_2_28_x86_64"),
            (readelf(x64, glibc, ["GLIBC_2.34", "GLIBC_ABI_DT_RELR"]), "linux-x64", "manylinux_2_36_x86_64"),
            (readelf("AArch64", glibc, ["GLIBC_2.4"]), "linux-arm64", "manylinux_2_17_aarch64"),
            (readelf("AArch64"), "linux-arm64-musl", "musllinux_1_2_aarch64"),
            (readelf(x64, [*glibc, "libzstd.so.1"], ["GLIBC_2.34"]), "linux-x64", "linux_x86_64"),
            (readelf(x64, ["libc.musl-x86_64.so.1"]), "linux-x64-musl", "linux_x86_64"),
        ):
            platform = platforms.from_readelf(headers)
            self.assertEqual((platform.name, platform.wheel_tag), (name, tag))
        self.assertRaisesRegex(tools.PackError, "only for x86-64 and arm64", platforms.from_readelf, readelf("RISC-V"))

    def test_macos_tag_is_the_oldest_version_that_runs_the_binary(self):
        build = "      cmd LC_BUILD_VERSION\n  cmdsize 32\n platform 1\n    minos {}\n      sdk 15.5\n"
        legacy = "      cmd LC_VERSION_MIN_MACOSX\n  cmdsize 16\n  version 10.12\n      sdk 15.5\n"
        for machine, commands, name, tag in (
            ("arm64", build.format("11.0"), "darwin-arm64", "macosx_11_0_arm64"),
            ("arm64", build.format("13.3"), "darwin-arm64", "macosx_14_0_arm64"),
            ("x86_64", legacy, "darwin-x64", "macosx_10_12_x86_64"),
        ):
            platform = platforms.from_otool(machine, commands)
            self.assertEqual((platform.name, platform.wheel_tag), (name, tag))
        self.assertRaisesRegex(tools.PackError, "either", platforms.from_otool, "x86_64 arm64", legacy)

    def test_release_workflow_builds_every_released_platform(self):
        workflow = (ROOT / ".github/workflows/release.yml").read_text()
        self.assertCountEqual(re.findall(r"- platform: ([\w-]+)", workflow), platforms.RELEASED)


class Command(EmptyProject):
    def setUp(self):
        super().setUp()
        for name in ("strip", "readelf"):
            (self.folder / "tools" / name).symlink_to(shutil.which(name))
        self.out = self.folder / "构建 output"

    def dist(self, *arguments, status=0):
        return self.run_command(sys.executable, ROOT / "deploy/dist", "--out", self.out, *arguments, status=status)

    def small_server(self, version=VERSION):
        """Compiles a program that only prints a version, because packing the real server takes seconds."""
        (self.folder / "small.c").write_text(f'#include <stdio.h>\nint main() {{ puts("windlass {version}"); }}')
        self.run_command("cc", "small.c", "-o", "small", PATH=os.environ["PATH"])
        return self.folder / "small"

    def fake_cargo(self, profile):
        """Installs a cargo that can build only this profile."""
        message = json.dumps({"reason": "compiler-artifact", "executable": str(self.small_server())})
        crates, graph = [{"id": "a", "name": "windlass-scheduler"}], {"nodes": [{"id": "a", "deps": []}]}
        metadata = json.dumps({"packages": crates, "resolve": graph, "workspace_members": ["a"]})
        cases = f"'build --profile={profile}') echo '{message}';; metadata*) echo '{metadata}';; *) exit 1"
        script = f'#!/bin/sh\ncase "$1 $2" in {cases};; esac\n'
        formats.write(self.folder / "tools/cargo", script, 0o755)

    def test_profile_selects_the_build(self):
        self.fake_cargo("release")
        self.dist("archive", "--profile", "release")
        self.assertEqual(len(list(self.out.glob("*.tar.gz"))), 1)

    def test_default_binary_is_the_dist_build_and_old_packages_are_replaced(self):
        self.fake_cargo("dist")
        for name in ("windlass_server-0.0.1-py3-none-any.whl", "notes.txt"):
            formats.write(self.out / name, "")
        self.dist("archive")
        (archive,) = self.out.glob("windlass*")
        self.assertTrue(archive.name.startswith(f"windlass-{VERSION}-linux-"), archive)
        self.assertTrue((self.out / "notes.txt").exists())

    def test_errors_name_the_cause_and_keep_earlier_packages(self):
        earlier = self.out / "windlass-0.0.1.tgz"
        formats.write(earlier, "")
        for arguments, status, message in (
            (["rpm"], 2, "the formats are python, npm, deb, archive"),
            (["--maintainer", "A name"], 2, "needs a name and an e-mail address"),
            (["deb"], 1, "needs dpkg-deb"),
            ([], 1, "skipping deb: dpkg-deb is not installed\ndeploy/dist: cargo is not installed"),
            (["--binary", "absent"], 1, "there is no file absent"),
            (["--binary", self.small_server("0.0.1")], 1, f"'windlass 0.0.1', but the packages are for windlass {VERSION}"),
        ):
            self.assertIn(message, self.dist(*arguments, status=status).stderr)
        self.assertEqual(list(self.out.iterdir()), [earlier])

    def test_packages_without_licence_notices_cannot_be_built_for_publishing(self) -> None:
        arguments = ["--binary", self.small_server(), "archive"]
        self.assertIn("need the licence notices", self.dist(*arguments, "--repository", REPOSITORY, status=1).stderr)
        self.assertEqual(list(self.out.iterdir()), [])
        self.assertIn("do not distribute", self.dist(*arguments).stderr)

    def test_wheels_for_publishing_link_to_files_of_their_version(self) -> None:
        self.out.mkdir()
        context = formats.Context(server.prepare(self.small_server(), self.folder), self.folder, self.out, REPOSITORY)
        for build in formats.BUILDERS["python"]:
            build(context)
        for pattern in ("windlass_queue-*.whl", "windlass_server-*.whl"):
            metadata = wheel_metadata(*self.out.glob(pattern))
            self.assertIn(f"Source, {REPOSITORY}", metadata.get_all("Project-URL"))
            links = re.findall(r"\]\(([^)#]*)", metadata.get_payload())
            self.assertTrue(links)
            for link in links:
                self.assertTrue((ROOT / link.removeprefix(f"{REPOSITORY}/blob/v{VERSION}/")).is_file(), link)

    def test_lintian_finds_no_error_in_the_debian_package(self) -> None:
        if shutil.which("lintian") is None:
            self.skipTest("lintian is not installed")
        # The real server would take lintian most of a minute. The release workflow lints that package.
        binary = self.small_server()
        self.env["PATH"] = os.environ["PATH"]
        self.dist("--binary", binary, "--repository", REPOSITORY, "--maintainer", "Test <test@example.org>", "deb")
        self.run_command("lintian", "--profile", "debian", "--fail-on", "error", *self.out.glob("*.deb"))

    def test_launcher_for_publishing_names_the_repository_and_all_platforms(self):
        self.out.mkdir()
        prepared = server.prepare(self.small_server(), self.folder)
        formats.npm_launcher(formats.Context(prepared, self.folder, self.out, REPOSITORY))
        with tarfile.open(self.out / f"windlass-server-{VERSION}.tgz") as tar:
            manifest = json.load(tar.extractfile("package/package.json"))
        self.assertEqual(manifest["repository"]["url"], "git+https://example.org/windlass.git")
        self.assertEqual(manifest["homepage"], REPOSITORY)
        expected = {f"@windlass-queue/server-{name}": VERSION for name in platforms.RELEASED}
        self.assertEqual(manifest["optionalDependencies"], expected)
