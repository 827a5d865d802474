"""Finds out from a binary's headers which systems can run it."""

import re
import sys
from dataclasses import dataclass
from pathlib import Path

from .tools import PackError, run

# The platforms of a release. .github/workflows/release.yml builds each of them.
RELEASED = ("linux-x64", "linux-arm64", "linux-x64-musl", "linux-arm64-musl", "darwin-x64", "darwin-arm64")

# The libraries that every manylinux system has.
SYSTEM_LIBRARY = re.compile(r"(libc|libm|libdl|librt|libutil|libpthread|libgcc_s|ld-linux[\w-]*)\.so\.\d")
# The oldest glibc that Rust supports.
GLIBC_MIN = (2, 17)


@dataclass(frozen=True)
class Platform:
    """The system that a binary needs. `os` and `cpu` have the values that Node uses."""

    os: str
    cpu: str
    wheel_tag: str
    # The oldest glibc that has all symbols of the binary, such as "2.34". None if it does not use glibc.
    glibc: str | None = None

    @property
    def is_musl(self) -> bool:
        return self.os == "linux" and self.glibc is None

    @property
    def name(self) -> str:
        return f"{self.os}-{self.cpu}{'-musl' if self.is_musl else ''}"

    @property
    def rust_target(self) -> str:
        system = "apple-darwin" if self.os == "darwin" else f"unknown-linux-{'musl' if self.is_musl else 'gnu'}"
        return f"{'x86_64' if self.cpu == 'x64' else 'aarch64'}-{system}"


def of_binary(binary: Path) -> Platform:
    """Returns the platform of a binary for this operating system."""
    if sys.platform == "darwin":
        return from_otool(run("lipo", "-archs", binary).strip(), run("otool", "-l", binary))
    return from_readelf(run("readelf", "--wide", "--file-header", "--dynamic", "--version-info", binary, LC_ALL="C"))


def from_readelf(headers: str) -> Platform:
    """Returns the platform of a Linux binary from the output of `readelf`."""
    if re.search(r"Machine:.*X86-64", headers):
        cpu, machine = "x64", "x86_64"
    elif re.search(r"Machine:.*AArch64", headers):
        cpu, machine = "arm64", "aarch64"
    else:
        raise PackError("packages can be built only for x86-64 and arm64; use `cargo install` on this machine")
    libraries = re.findall(r"\(NEEDED\).*\[(.*)\]", headers)
    if not libraries:
        return Platform("linux", cpu, f"musllinux_1_2_{machine}")
    versions = [(2, int(minor)) for minor in re.findall(r"Name: GLIBC_2\.(\d+)", headers)]
    # Packed relocations are the one requirement whose name has no version.
    if "GLIBC_ABI_DT_RELR" in headers:
        versions.append((2, 36))
    major, minor = max([GLIBC_MIN, *versions])
    # The tag `linux` promises nothing about other machines: pip installs such a file, and PyPI refuses it.
    is_portable = all(SYSTEM_LIBRARY.fullmatch(library) for library in libraries)
    tag = f"manylinux_{major}_{minor}" if is_portable else "linux"
    return Platform("linux", cpu, f"{tag}_{machine}", f"{major}.{minor}" if versions else None)


def from_otool(machine: str, load_commands: str) -> Platform:
    """Returns the platform of a macOS binary from the outputs of `lipo -archs` and `otool -l`."""
    cpu = {"x86_64": "x64", "arm64": "arm64"}.get(machine)
    oldest = re.search(r"(?:minos|LC_VERSION_MIN_MACOSX\s+cmdsize \d+\s+version) (\d+)\.(\d+)", load_commands)
    if cpu is None or oldest is None:
        raise PackError(f"expected a macOS binary for either x86_64 or arm64, but it is for {machine}")
    major, minor = int(oldest[1]), int(oldest[2])
    # From macOS 11 on, pip knows only tags of major versions.
    if major >= 11 and minor > 0:
        major, minor = major + 1, 0
    return Platform("darwin", cpu, f"macosx_{major}_{minor}_{machine}")
