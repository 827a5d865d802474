"""One function for each package. It collects the files in a folder of its own and packs them."""

import email.utils
import gzip
import importlib.util
import json
import re
import shutil
import sys
import tarfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from string import Template

from . import notices, platforms
from .server import Server
from .tools import ROOT, PackError, run

DEPLOY = ROOT / "deploy"
LICENCES = ("LICENSE-MIT", "LICENSE-APACHE")
# Debian requires an address too, which only the publisher can give.
DEFAULT_MAINTAINER = "The Windlass contributors"
NPM_PLATFORM_PREFIX = "@windlass-queue/server-"
# The completion file of each shell, below /usr/share on Debian.
COMPLETIONS = {
    "bash": "bash-completion/completions/windlass",
    "zsh": "zsh/vendor-completions/_windlass",
    "fish": "fish/vendor_completions.d/windlass.fish",
}


@dataclass(frozen=True)
class Context:
    """The inputs of all packages. `work` is for temporary files, and the packages go to `out`."""

    server: Server
    work: Path
    out: Path
    repository: str | None
    # The licence notices of the server's dependencies. None only in packages that are not for publishing.
    notices: str | None = None
    maintainer: str = DEFAULT_MAINTAINER

    def url_of(self, path: str) -> str:
        """Returns the address of a file of this version in the repository."""
        return f"{self.repository}/blob/v{self.server.version}/{path}"


def write(path: Path, content: str | Path, mode: int = 0o644) -> None:
    """Writes a text, or a copy of a file, with a mode that does not depend on the umask."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content.encode() if isinstance(content, str) else content.read_bytes())
    path.chmod(mode)


def add_licences(folder: Path) -> None:
    for name in LICENCES:
        write(folder / name, ROOT / name)


def add_notices(context: Context, folder: Path) -> None:
    if context.notices is not None:
        write(folder / notices.FILE_NAME, context.notices)


def write_gzip(path: Path, text: str) -> None:
    write(path, "")
    # Debian's policy asks for the best compression and no time stamp.
    path.write_bytes(gzip.compress(text.encode(), compresslevel=9, mtime=0))


def add_readme(context: Context, folder: Path, source: Path) -> None:
    """Copies a README for a registry's page, where its relative links would lead nowhere."""

    def replace(link: re.Match[str]) -> str:
        path = (source.parent / link[2]).resolve().relative_to(ROOT).as_posix()
        if context.repository:
            return f"[{link[1]}]({context.url_of(path)}{link[3] or ''})"
        return f"{link[1]} (`{path}` in the repository)"

    write(folder / "README.md", re.sub(r"\[([^][]+)\]\((\.[^)#]+)(#[^)]*)?\)", replace, source.read_text("utf-8")))


def project_urls(context: Context, manual: str) -> str:
    """Returns the table of links for a pyproject.toml."""
    if not context.repository:
        return ""
    urls = {
        "Source": context.repository,
        "Documentation": context.url_of(manual),
        "Changelog": context.url_of("CHANGELOG.md"),
    }
    return "\n[project.urls]\n" + "".join(f"{name} = {json.dumps(url)}\n" for name, url in urls.items())


def fill_in(template: Path, **values: str) -> str:
    return Template(template.read_text("utf-8")).substitute(values)


def pip_wheel(context: Context, project: Path) -> None:
    run(sys.executable, "-m", "pip", "wheel", "--no-deps", "--wheel-dir", context.out, project)


def library_wheel(context: Context) -> None:
    source, folder = ROOT / "worker/python", context.work / "pypi-library"
    shutil.copytree(source / "src", folder / "src", ignore=shutil.ignore_patterns("__pycache__", ".*"))
    project = (source / "pyproject.toml").read_text("utf-8")
    write(folder / "pyproject.toml", project + project_urls(context, "docs/reference/python.md"))
    add_readme(context, folder, source / "README.md")
    add_licences(folder)
    pip_wheel(context, folder)
    if not any(context.out.glob(f"windlass_queue-{context.server.version}-*.whl")):
        raise PackError(f"the version of worker/python must be {context.server.version}, as in Cargo.toml")


def server_wheel(context: Context) -> None:
    server, folder = context.server, context.work / "pypi"
    project = fill_in(DEPLOY / "pypi/pyproject.toml.in", version=server.version, platform=server.platform.wheel_tag)
    write(folder / "pyproject.toml", project + project_urls(context, "README.md"))
    write(folder / "windlass", server.path, 0o755)
    write(folder / "hatch_build.py", DEPLOY / "pypi/hatch_build.py")
    add_readme(context, folder, DEPLOY / "pypi/README.md")
    add_licences(folder)
    add_notices(context, folder)
    pip_wheel(context, folder)


def npm_pack(context: Context, folder: Path, manifest: dict[str, object]) -> None:
    if context.repository:
        # npm accepts a trusted publisher only if the package names the repository that publishes it.
        manifest = {**manifest, "repository": {"type": "git", "url": f"git+{context.repository}.git"}}
        manifest["homepage"] = context.repository
    write(folder / "package.json", json.dumps(manifest, indent=2) + "\n")
    add_licences(folder)
    run("npm", "pack", "--ignore-scripts", "--pack-destination", context.out, cwd=folder)


def npm_library(context: Context) -> None:
    # A copy is built, so that the checkout keeps its node_modules and no stale output is packed.
    folder = context.work / "npm-library"
    shutil.copytree(ROOT / "worker/typescript", folder, ignore=shutil.ignore_patterns("node_modules", "dist"))
    manifest = json.loads((folder / "package.json").read_bytes())
    if manifest["version"] != context.server.version:
        raise PackError(f"the version of worker/typescript must be {context.server.version}, as in Cargo.toml")
    run("npm", "ci", "--include=dev", "--ignore-scripts", "--prefer-offline", "--no-audit", cwd=folder)
    run("npm", "run", "build", cwd=folder)
    add_readme(context, folder, ROOT / "worker/typescript/README.md")
    npm_pack(context, folder, manifest)


def npm_launcher(context: Context) -> None:
    server, folder = context.server, context.work / "npm-launcher"
    write(folder / "windlass.js", DEPLOY / "npm/windlass.js", 0o755)
    add_readme(context, folder, DEPLOY / "npm/README.md")
    # An unpublished launcher names only the package beside it, so that npm asks no registry for the others.
    names = platforms.RELEASED if context.repository else (server.platform.name,)
    manifest = json.loads((DEPLOY / "npm/package.json").read_bytes())
    manifest["version"] = server.version
    manifest["optionalDependencies"] = {NPM_PLATFORM_PREFIX + name: server.version for name in names}
    npm_pack(context, folder, manifest)


def npm_platform(context: Context) -> None:
    platform, folder = context.server.platform, context.work / "npm-platform"
    write(folder / "windlass", context.server.path, 0o755)
    add_notices(context, folder)
    description = f"The Windlass server for {platform.name}. Install windlass-server instead of this package."
    write(folder / "README.md", f"# {NPM_PLATFORM_PREFIX}{platform.name}\n\n{description}\n")
    manifest: dict[str, object] = {
        "name": NPM_PLATFORM_PREFIX + platform.name,
        "version": context.server.version,
        "description": description,
        "license": "MIT OR Apache-2.0",
        "os": [platform.os],
        "cpu": [platform.cpu],
        # Yarn would otherwise keep the binary inside a zip file, from where it cannot be run.
        "preferUnplugged": True,
    }
    if platform.os == "linux":
        manifest["libc"] = ["musl" if platform.is_musl else "glibc"]
    npm_pack(context, folder, manifest)


def add_debian_documents(context: Context, share: Path) -> None:
    version, documents = context.server.version, share / "doc/windlass"
    mit = (ROOT / "LICENSE-MIT").read_text("utf-8").strip()
    write(documents / "copyright", fill_in(DEPLOY / "deb/copyright.in", mit=mit))
    add_notices(context, documents)
    date = email.utils.formatdate(localtime=True)
    changelog = fill_in(DEPLOY / "deb/changelog.in", version=version, maintainer=context.maintainer, date=date)
    write_gzip(documents / "changelog.gz", changelog)
    write_gzip(documents / "CHANGELOG.md.gz", (ROOT / "CHANGELOG.md").read_text("utf-8"))
    write_gzip(share / "man/man1/windlass.1.gz", fill_in(DEPLOY / "deb/windlass.1.in", version=version))
    write(share / "lintian/overrides/windlass", DEPLOY / "deb/lintian-overrides")


def deb(context: Context) -> None:
    server, folder = context.server, context.work / "deb"
    write(folder / "usr/bin/windlass", server.path, 0o755)
    write(folder / "usr/libexec/windlass-backup", DEPLOY / "windlass-backup", 0o755)
    for unit in (DEPLOY / "systemd").glob("windlass*"):
        # The comments about copying the binary and the unit do not apply to a package.
        text = re.sub(r"(?m)^#   install -m .*\n", "", unit.read_text("utf-8"))
        write(folder / "usr/lib/systemd/system" / unit.name, text.replace("/usr/local/", "/usr/"))
    for shell, path in COMPLETIONS.items():
        write(folder / "usr/share" / path, server.output("completions", shell))
    add_debian_documents(context, folder / "usr/share")
    (folder / "etc/windlass").mkdir(parents=True)

    control = fill_in(
        DEPLOY / "deb/control.in",
        version=server.version,
        maintainer=context.maintainer,
        homepage=context.repository or "",
        architecture={"x64": "amd64", "arm64": "arm64"}[server.platform.cpu],
        size_kib=str(sum(path.stat().st_size for path in folder.rglob("*")) // 1024),
        depends=f"libc6 (>= {server.platform.glibc}), libgcc-s1" if server.platform.glibc else "",
    )
    # Debian allows no empty fields.
    write(folder / "DEBIAN/control", re.sub(r"(?m)^\w+: \n", "", control))
    for script in ("postinst", "prerm", "postrm"):
        write(folder / "DEBIAN" / script, DEPLOY / "deb" / script, 0o755)
    for entry in (folder, *folder.rglob("*")):
        if entry.is_dir():
            entry.chmod(0o755)
    # Ubuntu's default compression is zstd, which Debian 11 cannot read.
    run("dpkg-deb", "--root-owner-group", "-Zgzip", "-z6", "--build", folder, context.out)


def archive(context: Context) -> None:
    server = context.server
    folder = context.work / f"windlass-{server.version}-{server.platform.name}"
    write(folder / "windlass", server.path, 0o755)
    add_licences(folder)
    add_notices(context, folder)
    for shell, path in COMPLETIONS.items():
        write(folder / "completions" / shell / Path(path).name, server.output("completions", shell))
    if server.platform.os == "linux":
        write(folder / "systemd/windlass-backup", DEPLOY / "windlass-backup", 0o755)
        for unit in (DEPLOY / "systemd").iterdir():
            write(folder / "systemd" / unit.name, unit)

    def owned_by_root(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid, member.gid, member.uname, member.gname = 0, 0, "root", "root"
        member.mode = 0o755 if member.isdir() else member.mode
        return member

    with tarfile.open(context.out / f"{folder.name}.tar.gz", "w:gz", compresslevel=6) as tar:
        tar.add(folder, folder.name, filter=owned_by_root)


BUILDERS: dict[str, list[Callable[[Context], None]]] = {
    "python": [library_wheel, server_wheel],
    "npm": [npm_library, npm_launcher, npm_platform],
    "deb": [deb],
    "archive": [archive],
}


def missing_tool(name: str) -> str | None:
    """Returns the tool that the format `name` needs, if that tool is not installed."""
    if name == "python":
        return None if importlib.util.find_spec("pip") else "pip"
    tool = {"npm": "npm", "deb": "dpkg-deb"}.get(name)
    return tool if tool and not shutil.which(tool) else None
