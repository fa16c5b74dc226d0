"""Turns built programs into a tar file, a Debian package and an SBOM. `cargo xtask package` runs it.

    build.py PROGRAMS OUT CARGO_DEB CARGO_CYCLONEDX

1. Stage `bin/` and `share/`: stripped programs, manual pages, completions, licences and SBOM.
2. cargo-deb packs them with the unit, as `[package.metadata.deb]` in frontends/tidelogd/Cargo.toml says.
3. The tar file has the same folders, the unit, and the context for the image.

The results are for the architecture of this machine, and each has it in its name. OUT has only those of this run.
The task fails if the Debian package is too large, or does not name the C library that it needs.
"""

import email.utils
import gzip
import hashlib
import json
import lzma
import os
import platform
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PACKAGING = ROOT / "packaging"
DEBIAN_BYTES_MAX = 20_000_000
IMAGE_USER = 65532
# Each program, and the folder of its crate.
PROGRAMS = {"tidelog": "tools", "tidelogd": "frontends/tidelogd"}
COMPLETIONS = {
    "bash": "bash-completion/completions/{}",
    "zsh": "zsh/vendor-completions/_{}",
    "fish": "fish/vendor_completions.d/{}.fish",
}
LICENCE_FILES = ("licen", "copying", "copyright", "notice", "unlicense")


def output(*command, **options):
    return subprocess.run([str(word) for word in command], check=True, stdout=subprocess.PIPE, **options).stdout


def write(path, data):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(gzip.compress(data, mtime=0) if path.suffix == ".gz" else data)


def workspace_version():
    return tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]


def write_checksums(folder, files):
    sums = (f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files)
    (folder / "SHA256SUMS").write_text("".join(sums))


def stage_programs(programs, stage, version):
    (stage / "bin").mkdir(parents=True)
    for name in PROGRAMS:
        output("strip", "--strip-all", "--remove-section=.comment", "-o", stage / "bin" / name, programs / name)
        found = output(stage / "bin" / name, "--version").decode().split()[-1]
        if found != version:
            sys.exit(f"{programs / name} has version {found}, and the workspace {version}: build it again")


def stage_manuals(stage, scratch):
    tidelog, tidelogd, share = stage / "bin/tidelog", stage / "bin/tidelogd", stage / "share"
    scratch.mkdir()
    output(tidelog, "manual", "--dir", scratch)
    for page in scratch.iterdir():
        write(share / "man/man1" / f"{page.name}.gz", page.read_bytes())
    write(share / "man/man8/tidelogd.8.gz", output(tidelogd, "--print-manual"))
    for shell, place in COMPLETIONS.items():
        write(share / place.format("tidelog"), output(tidelog, "completions", shell))
        write(share / place.format("tidelogd"), output(tidelogd, "--print-completions", shell))


def sboms(cyclonedx, scratch, environment):
    """The SBOM of each program. The tool writes beside every manifest, so it gets a copy of the workspace."""
    for name in output("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", cwd=ROOT).split(b"\0"):
        path = Path(os.fsdecode(name))
        if (path.suffix == ".rs" or path.name.startswith("Cargo.")) and (ROOT / path).is_file():
            write(scratch / path, (ROOT / path).read_bytes())
    options = ["--quiet", "--format", "json", "--spec-version", "1.5", "--describe", "binaries"]
    output(cyclonedx, "cyclonedx", *options, cwd=scratch, env=environment)
    files = {name: scratch / crate / f"{name}_bin.cdx.json" for name, crate in PROGRAMS.items()}
    return {name: file.read_text().replace(str(scratch), "/tidelog") for name, file in files.items()}


def third_party_licences(documents):
    """The licence files of all crates in the SBOMs, each text once."""
    registry = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")) / "registry/src"
    components = (component for document in documents for component in json.loads(document)["components"])
    crates = {f"{c['name']}-{c['version']}": c for c in components if not c["name"].startswith("tidelog-")}
    users = {}
    for crate, component in sorted(crates.items()):
        source = next(registry.glob(f"*/{crate}"), None) or sys.exit(f"{crate} is not in {registry}: run `cargo fetch`")
        files = [file for file in sorted(source.rglob("*")) if file.name.lower().startswith(LICENCE_FILES)]
        texts = [file.read_text(errors="replace").strip() for file in files if file.is_file() and file.suffix != ".rs"]
        declared = " ".join(licence.get("expression", "") for licence in component.get("licenses", []))
        for text in dict.fromkeys(texts or [f"The crate has no licence file. Its manifest declares: {declared}"]):
            users.setdefault(text, []).append(crate)
    return "".join(f"{'=' * 78}\n" + "\n".join(names) + f"\n\n{text}\n\n" for text, names in users.items())


def stage_documents(stage, documents):
    folder = stage / "share/doc/tidelog"
    for name, document in documents.items():
        write(folder / f"{name}.cdx.json", document.encode())
    write(folder / "THIRD-PARTY-LICENSES.gz", third_party_licences(documents.values()).encode())
    write(folder / "changelog.gz", (ROOT / "CHANGELOG.md").read_bytes())
    write(folder / "LICENSE-MIT", (ROOT / "LICENSE-MIT").read_bytes())


def debian(cargo_deb, stage, out, version, environment):
    manifest = tomllib.loads((ROOT / "frontends/tidelogd/Cargo.toml").read_text())
    date = email.utils.formatdate(int(environment["SOURCE_DATE_EPOCH"])).replace("-0000", "+0000")
    changes = (
        f"tidelog ({version}-1) stable; urgency=medium\n\n  * Release {version}: see changelog.gz.\n\n"
        f" -- {manifest['package']['metadata']['deb']['maintainer']}  {date}\n"
    )
    changelog = stage / "share/doc/tidelog/changelog.Debian.gz"
    write(changelog, changes.encode())
    options = ["--package", "tidelogd", "--no-build", "--no-strip", "--locked", "--output", f"{out}/"]
    # dpkg-shlibdeps must find Debian's libgcc, and not that of a newer GCC which is installed beside it.
    libraries = f"/lib/{platform.machine()}-linux-gnu"
    variables = {"CARGO_TARGET_DIR": str(stage.parent), "LD_LIBRARY_PATH": libraries}
    output(cargo_deb, "deb", "--fast", *options, cwd=ROOT, env=environment | variables)
    changelog.unlink()

    [package] = out.glob("*.deb")
    # cargo-deb only warns if dpkg-shlibdeps fails. The package would then install where its programs cannot start.
    if b"libc6 (>=" not in output("dpkg-deb", "--field", package, "Depends"):
        sys.exit(f"{package} does not depend on a version of libc6: see the warning of dpkg-shlibdeps above")
    repack(package, stage.parent, environment)
    return package


def repack(package, scratch, environment):
    """Compresses a Debian package better than cargo-deb and dpkg-deb can. dpkg reads any filter of xz.

    The highest level saves an eighth. On x86-64, the filter for jump addresses saves 3 % more.
    """
    unpacked = scratch / "unpacked"
    output("dpkg-deb", "--raw-extract", package, unpacked, umask=0o022)
    output("dpkg-deb", "--root-owner-group", "-Zxz", "-z0", "--build", unpacked, package, env=environment)

    jumps = [{"id": lzma.FILTER_X86}] if platform.machine() == "x86_64" else []
    filters = [*jumps, {"id": lzma.FILTER_LZMA2, "preset": 9}]
    data = scratch / "data.tar.xz"
    data.write_bytes(lzma.compress(output("dpkg-deb", "--fsys-tarfile", package), filters=filters))
    output("ar", "rD", package, data)


def stage_image(stage):
    """Adds all that the Containerfile needs besides `bin/` and `share/`."""
    for source, place in [
        ("container.toml", "container/config.toml"),
        ("Containerfile", "Containerfile"),
        ("compose.yaml", "compose.yaml"),
    ]:
        write(stage / place, (PACKAGING / source).read_bytes())
    state = tarfile.TarInfo("tidelog")
    state.type, state.mode = tarfile.DIRTYPE, 0o1777
    state.uid = state.gid = IMAGE_USER
    with tarfile.open(stage / "container/state", "w") as archive:
        archive.addfile(state)


def tar(stage, out, version, machine, time):
    write(stage / "lib/systemd/system/tidelog.service", (PACKAGING / "tidelog.service").read_bytes())
    write(stage / "lib/sysusers.d/tidelog.conf", (PACKAGING / "tidelog.sysusers").read_bytes())
    stage_image(stage)
    write(stage / "share/doc/tidelog/LICENSE-APACHE", (ROOT / "LICENSE-APACHE").read_bytes())

    def neutral(entry):
        entry.uid, entry.gid, entry.uname, entry.gname, entry.mtime = 0, 0, "root", "root", time
        entry.mode = 0o755 if entry.isdir() or entry.mode & 0o100 else 0o644
        return entry

    name = f"tidelog-{version}-{machine}-linux"
    with gzip.GzipFile(out / f"{name}.tar.gz", "wb", compresslevel=6, mtime=0) as packed:
        with tarfile.open(fileobj=packed, mode="w") as archive:
            archive.add(stage, name, filter=neutral)


def main(programs, out, cargo_deb, cyclonedx):
    version, machine = workspace_version(), platform.machine()
    time = os.environ.get("SOURCE_DATE_EPOCH") or output("git", "log", "-1", "--format=%ct", cwd=ROOT).decode().strip()
    environment = os.environ | {"SOURCE_DATE_EPOCH": time}
    out.mkdir(parents=True, exist_ok=True)
    for old in [*out.glob("tidelog*"), *out.glob("SHA256SUMS")]:
        old.unlink()
    with tempfile.TemporaryDirectory() as scratch:
        scratch = Path(scratch).resolve()
        stage = scratch / "target/release"
        stage_programs(programs, stage, version)
        stage_manuals(stage, scratch / "manual")
        documents = sboms(cyclonedx, scratch / "workspace", environment)
        stage_documents(stage, documents)
        package = debian(cargo_deb, stage, out, version, environment)
        tar(stage, out, version, machine, int(time))
        for name, document in documents.items():
            write(out / f"{name}-{version}-{machine}.cdx.json", document.encode())
            print(f"{(stage / 'bin' / name).stat().st_size / 1e6:6.1f} MB  {name}, stripped")
    results = sorted(out.glob("tidelog*"))
    for file in results:
        print(f"{file.stat().st_size / 1e6:6.1f} MB  {file}")
    if package.stat().st_size > DEBIAN_BYTES_MAX:
        sys.exit(
            f"{package} has {package.stat().st_size} bytes, and the limit is {DEBIAN_BYTES_MAX}: "
            "package a build with the profile `dist`, or find the dependency that has grown"
        )
    write_checksums(out, results)


if __name__ == "__main__":
    if len(sys.argv) != 5:
        sys.exit(__doc__)
    main(*(Path(argument).absolute() for argument in sys.argv[1:]))
