"""Publishes the packages of all architectures as a release on GitHub, and their image. `cargo xtask publish` runs it.

1. Check the files of each architecture against their checksums, and write one SHA256SUMS for all.
2. Build an image from each tar file, and start the programs in that of this machine. A dry run ends here.
3. Attach the files to a draft of the release.
4. Push the images under one tag, the version. No tag ever moves to another version, so there is no `latest`.
5. Publish the draft.

You can repeat a run. It completes a draft, and changes neither the files nor the image of a published release.
From step 3 on, it needs the variables GITHUB_REPOSITORY, GITHUB_ACTOR and GH_TOKEN.
"""

import argparse
import hashlib
import json
import os
import platform
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from build import PROGRAMS, output, workspace_version, write_checksums

# The name of each architecture in Linux, and that in Debian and in images.
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
# The list of the images, in the storage of Buildah.
IMAGES = "localhost/tidelog"


def tar_name(version, machine):
    return f"tidelog-{version}-{machine}-linux.tar.gz"


def asset_name(name):
    """cargo-deb turns the version 1.0.0-rc.1 into 1.0.0~rc.1. GitHub would rename that file, but not its checksum."""
    return name.replace("~", "-")


def checked_files(folder, version, machine):
    """The files that `cargo xtask package` has made on `machine`. Exits if one is missing, damaged or foreign."""
    if not (folder / "SHA256SUMS").is_file():
        sys.exit(f"{folder} has no SHA256SUMS: copy the results of `cargo xtask package` on {machine} there")
    sums = {name: digest for digest, name in map(str.split, (folder / "SHA256SUMS").read_text().splitlines())}
    package = f"tidelog_{version}-1_{ARCHITECTURES[machine]}.deb"
    names = {package, tar_name(version, machine), *(f"{name}-{version}-{machine}.cdx.json" for name in PROGRAMS)}
    if set(map(asset_name, sums)) != names:
        sys.exit(f"{folder} has {sorted(sums)}, and the release needs {sorted(names)}: build the packages again")
    for name, digest in sums.items():
        if not (folder / name).is_file() or hashlib.sha256((folder / name).read_bytes()).hexdigest() != digest:
            sys.exit(f"{folder / name} is missing or differs from its checksum: build the packages again")
    return [folder / name for name in sums]


def gather(downloads, version, out):
    """Copies the files of all architectures to `out`, and adds their checksums."""
    out.mkdir()
    for machine in ARCHITECTURES:
        for file in checked_files(downloads / machine, version, machine):
            shutil.copy(file, out / asset_name(file.name))
    write_checksums(out, sorted(out.iterdir()))
    print((out / "SHA256SUMS").read_text(), end="", flush=True)


class Images:
    """The images of a release. They and the login stay in the folder `scratch`."""

    def __init__(self, scratch):
        self.scratch = scratch
        # Buildah refuses a missing file.
        (scratch / "login.json").write_text('{"auths": {}}')

    def buildah(self, *arguments, **options):
        # The driver `overlay` does not work inside of a container.
        storage = ["--storage-driver=vfs", f"--root={self.scratch}/images", f"--runroot={self.scratch}/run"]
        variables = {"BUILDAH_ISOLATION": "chroot", "REGISTRY_AUTH_FILE": f"{self.scratch}/login.json"}
        return output("buildah", *storage, *arguments, env=os.environ | variables, **options).decode().strip()

    def build(self, files, version, base):
        """No step of the Containerfile runs a program, so one machine builds for all architectures."""
        self.buildah("manifest", "create", IMAGES)
        for machine, architecture in ARCHITECTURES.items():
            context, image = self.scratch / machine, f"{IMAGES}-{architecture}"
            context.mkdir()
            output("tar", "-xf", files / tar_name(version, machine), "--strip-components=1", "-C", context)
            options = [f"--platform=linux/{architecture}", f"--label=org.opencontainers.image.version={version}"]
            options += [f"--build-arg=BASE={base}"] if base else []
            # The bases of all architectures have the same name.
            self.buildah("build", "--pull-always", *options, f"--tag={image}", context)
            self.buildah("manifest", "add", IMAGES, f"containers-storage:{image}")
            if machine == platform.machine():
                self.start_programs(image)

    def start_programs(self, image):
        """Fails if the base lacks a library. The check `packages` uses another base."""
        container = self.buildah("from", "--pull-never", image)
        for name in PROGRAMS:
            print(self.buildah("run", container, "--", f"/usr/bin/{name}", "--version"), flush=True)

    def push(self, registry, name):
        tls = ["--tls-verify=false"] if registry.startswith("localhost:") else []
        login = [*tls, "--username", os.environ["GITHUB_ACTOR"], "--password-stdin", registry]
        self.buildah("login", *login, input=os.environ["GH_TOKEN"].encode())
        self.buildah("manifest", "push", *tls, "--all", IMAGES, f"docker://{name}")


def find_release(repository, tag):
    """The release of `tag`, or None. Only the list of all releases has the drafts."""
    lines = output("gh", "api", "--paginate", f"repos/{repository}/releases", "--jq", ".[] | @json").splitlines()
    return next((release for release in map(json.loads, lines) if release["tag_name"] == tag), None)


def publish(files, images, version, registry):
    repository, tag = os.environ["GITHUB_REPOSITORY"], f"v{version}"
    image = f"{registry}/{repository.lower()}:{version}"

    def change(command, *arguments):
        output("gh", "release", command, tag, f"--repo={repository}", *arguments)

    release = find_release(repository, tag)
    if release and not release["draft"]:
        missing = {file.name for file in files.iterdir()} - {asset["name"] for asset in release["assets"]}
        if missing:
            sys.exit(f"the published release {tag} lacks {sorted(missing)}: make it a draft, or release a new version")
        print(f"{tag} is published already, and stays as it is")
        return
    if not release:
        changelog = f"https://github.com/{repository}/blob/{tag}/CHANGELOG.md"
        notes = f"[The changelog]({changelog}) lists the changes. The image is `{image}`."
        kind = ["--prerelease"] if "-" in version else []
        change("create", "--draft", "--verify-tag", *kind, f"--title=tidelog {version}", f"--notes={notes}")
    change("upload", "--clobber", *sorted(files.iterdir()))
    images.push(registry, image)
    change("edit", "--draft=false")
    print(f"published {tag} and {image}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("downloads", type=Path, help=f"has a folder for each of {', '.join(ARCHITECTURES)}")
    parser.add_argument("--dry-run", action="store_true", help="publish nothing")
    parser.add_argument("--registry", default="ghcr.io", help="gets the image; localhost:PORT needs no TLS")
    parser.add_argument("--base", help="replaces the base of the Containerfile")
    arguments = parser.parse_args()
    version = workspace_version()
    with tempfile.TemporaryDirectory() as scratch:
        files, images = Path(scratch, "files"), Images(Path(scratch))
        gather(arguments.downloads, version, files)
        images.build(files, version, arguments.base)
        if not arguments.dry_run:
            publish(files, images, version, arguments.registry)


if __name__ == "__main__":
    try:
        main()
    except subprocess.CalledProcessError as error:
        sys.exit(f"`{' '.join(error.cmd)}` ended with {error.returncode}: remove the cause, and repeat the run")
