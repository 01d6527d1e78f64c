"""Build all release artifacts into dist/ (`make release`).

The version comes from `src/thirdvote/__init__.py`, and must head the first section of CHANGELOG.md.
The wheel, source archive and Debian package are reproducible: they use the commit's timestamp.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from scripts.release import image

ROOT = Path(__file__).parents[2]
VERSION_LINE = re.compile(r'^__version__ = "(\d+\.\d+\.\d+)"$', re.MULTILINE)
CHANGELOG_SECTION = re.compile(r"^## (\S+)\n+(.*?)\s*(?=^## |\Z)", re.MULTILINE | re.DOTALL)

WITHOUT_IMAGE_HINT = "`make build deb` builds only the wheel, source archive and Debian package"

BASE_IMAGE_HINT = (
    "if the base image cannot be fetched, use a local image: "
    f"BUILD_OPTIONS='--build-arg=BASE=IMAGE' make release. {WITHOUT_IMAGE_HINT}"
)

# The `build` key in compose.yaml. A release ships the image, but not its build context.
COMPOSE_BUILD_KEY = re.compile(r"^    build:\n(?:      .*\n)+", re.MULTILINE)

# A link from CHANGELOG.md to a page in docs/. It would be broken in the release notes.
DOCS_LINK = re.compile(r"\[([^\]]+)\]\((docs/[^)#]+)[^)]*\)")

# The commands name exact files, because a pattern would also match an earlier download.
FILES_TEXT = """\
## Files

| System | Download |
|---|---|
| Docker, a NAS | `thirdvote-VERSION-amd64.oci.tar` (`arm64` for ARM), and `compose.yaml`. \
For a first start, put both into a new folder named `thirdvote`. \
To update, put both into the folder that you used before, and replace the old `compose.yaml`. \
Then run `docker load -i thirdvote-VERSION-$(docker version -f '{{.Server.Arch}}').oci.tar \
&& docker compose up -d` |
| Podman | The same image. Run it with the quadlet, as `docs/other-platforms.md` describes |
| Debian 12 or later | `thirdvote_VERSION_all.deb`: `apt install ./thirdvote_VERSION_all.deb` |
| Other Linux systems with Python 3.11 or later | `thirdvote-VERSION-py3-none-any.whl`: \
`pipx install --force thirdvote-VERSION-py3-none-any.whl` |
| Home Assistant | `thirdvote-VERSION-home-assistant.tar.gz`, to unpack in `/addons` |

After the first start of a container, open `https://IP-ADDRESS:5480`. \
The dashboard asks for a setup code from the container's log, \
and then shows a command that connects a cluster. \
Without a container, `thirdvote enroll open` prints this command.
That command also installs the `*.conf` files, `thirdvote-report*`, \
`thirdvote-shutdown.service`, `thirdvote-start-after-upgrade` and `thirdvote-take-over` \
on the nodes that need them. \
Download these only to install them by hand, as `docs/connecting-clusters.md` describes.

`SHA256SUMS` lists the checksums of the files. Replace any earlier copy, \
then run `sha256sum -c --ignore-missing SHA256SUMS`.
`*.cdx.json` lists the packages in the image. \
The pages in `docs/` and the quadlet are in `thirdvote-VERSION.tar.gz`, the source archive.
"""


class ReleaseError(Exception):
    """This commit cannot be released. The arguments are a message and a hint."""


def main() -> None:
    try:
        version, changes = check_releasable()
    except ReleaseError as error:
        sys.exit("error: {}\nhint: {}".format(*error.args))
    os.environ["SOURCE_DATE_EPOCH"] = _git("log", "-1", "--format=%ct")

    artifacts = [*_run_build_script("dist"), *_run_build_script("deb"), _build_addon(version)]
    try:
        artifacts += image.build(version, _git("rev-parse", "HEAD"))
    except subprocess.CalledProcessError:
        sys.exit(f"error: buildah could not build the image: see above\nhint: {BASE_IMAGE_HINT}")
    artifacts.append(_write_compose_file())
    artifacts += _copy_node_files()

    notes_path = ROOT / "dist" / "RELEASE-NOTES.md"
    notes_path.write_text(format_release_notes(version, changes), encoding="utf-8")
    checksums_path = ROOT / "dist" / "SHA256SUMS"
    checksums = "".join(f"{_sha256(path)}  {path.name}\n" for path in sorted(artifacts))
    checksums_path.write_text(checksums, encoding="ascii")

    for path in sorted([*artifacts, notes_path, checksums_path]):
        sys.stdout.write(f"{path.relative_to(ROOT)}\n")


def format_release_notes(version: str, changes: str) -> str:
    """Return the release notes: the changes, followed by a guide to the files."""
    files_text = FILES_TEXT.replace("VERSION", version)
    return DOCS_LINK.sub(r"\1 (`\2`)", changes) + f"\n\n{files_text}"


def check_releasable() -> tuple[str, str]:
    """Check that this commit can be released, and return its version and changelog section."""
    if shutil.which("buildah") is None:
        raise ReleaseError(
            "buildah, which builds the image, is not installed",
            f"apt-get install buildah. {WITHOUT_IMAGE_HINT}",
        )
    if changed_files := _git("status", "--porcelain"):
        raise ReleaseError(
            f"these files have uncommitted changes:\n{changed_files}",
            "commit them, or run `git stash --include-untracked`",
        )

    match = VERSION_LINE.search((ROOT / "src/thirdvote/__init__.py").read_text(encoding="utf-8"))
    if match is None:
        raise ReleaseError(
            "src/thirdvote/__init__.py has no version such as 1.2.3",
            'write __version__ = "1.2.3" there',
        )
    version = match[1]
    sections = CHANGELOG_SECTION.findall((ROOT / "CHANGELOG.md").read_text(encoding="utf-8"))
    heading, changes = sections[0] if sections else ("", "")
    if heading != version or not changes:
        raise ReleaseError(
            f"CHANGELOG.md does not begin with the changes in {version}",
            f"add them at the top, under the heading ## {version}",
        )

    # A tag that contains HEAD does not count, so that a released commit can be built again.
    tags = _git("tag", "--list", "v*", "--no-contains", "HEAD").split()
    released = [tag.removeprefix("v") for tag in tags]
    released += [older_version for older_version, _ in sections[1:]]
    newest = max(released, key=_parse_version, default="0")
    if _parse_version(version) <= _parse_version(newest):
        raise ReleaseError(
            f"version {version} is not higher than {newest}, which is already released",
            "raise it in src/thirdvote/__init__.py",
        )
    return version, changes


def _parse_version(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)))


def _git(*arguments: str) -> str:
    try:
        return subprocess.run(
            ["git", *arguments], cwd=ROOT, check=True, capture_output=True, text=True
        ).stdout.strip()
    except subprocess.CalledProcessError as error:
        raise ReleaseError(
            f"git cannot read this checkout: {error.stderr.strip()}",
            f"run `make release` in a git checkout. {WITHOUT_IMAGE_HINT}",
        ) from None


def _run_build_script(name: str) -> list[Path]:
    """Run a script in scripts/release, and return the paths that it prints. Exit if it fails."""
    script = ROOT / "scripts/release" / name
    result = subprocess.run([script], cwd=ROOT, check=False, stdout=subprocess.PIPE, text=True)
    if result.returncode:
        sys.exit(result.returncode)
    return [ROOT / path for path in result.stdout.split()]


def _build_addon(version: str) -> Path:
    """Build the Home Assistant app, as an archive to unpack in /addons."""
    (directory,) = _run_build_script("addon")
    archive = ROOT / "dist" / f"thirdvote-{version}-home-assistant.tar.gz"
    reproducible = (
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
        "--mode=u=rwX,go=rX",
        f"--mtime=@{os.environ['SOURCE_DATE_EPOCH']}",
    )
    tar = ["tar", *reproducible, "-I", "gzip -n"]
    subprocess.run([*tar, "-C", directory.parent, "-cf", archive, "thirdvote"], check=True)
    return archive


def _write_compose_file() -> Path:
    path = ROOT / "dist" / "compose.yaml"
    text = (ROOT / "compose.yaml").read_text(encoding="utf-8")
    path.write_text(COMPOSE_BUILD_KEY.sub("", text), encoding="utf-8")
    return path


def _copy_node_files() -> list[Path]:
    """Copy the nodes' helper files to dist/, for an installation by hand."""
    source = ROOT / "src/thirdvote/node_setup/proxmox_files"
    return [shutil.copyfile(path, ROOT / "dist" / path.name) for path in sorted(source.iterdir())]


def _sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


if __name__ == "__main__":
    main()
