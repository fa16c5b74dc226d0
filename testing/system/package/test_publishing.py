"""packaging/publish.py, with the real Buildah and a real registry. A script stands in for `gh`. The tests need root."""

import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from system.harness.namespaces import namespace
from system.harness.processes import ROOT, attempt, output_of, run, until

sys.path.insert(0, str(ROOT / "packaging"))
import build  # noqa: E402

pytestmark = pytest.mark.story

VERSION = build.workspace_version()
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
REGISTRY = "localhost:5000"
# The user `releaser` with the password `token`.
USERS = "releaser:$2b$04$4og53vgaeEk4YLRUnvn/XuRZN29RQYyQWKd2.rbZQn1H9A/Wi7hGG\n"
# It keeps the release in the file `release.json`, and its assets in the folder `assets`.
GH = """
import json, pathlib, shutil, sys

folder, words = pathlib.Path(__file__).parent, sys.argv[1:]
state, assets = folder / "release.json", folder / "assets"
release = json.loads(state.read_text()) if state.exists() else None
match words:
    case ["api", *_]:
        print(json.dumps({"tag_name": "v0.1.0", "draft": False, "assets": []}))
        if release:
            print(json.dumps(release | {"assets": [{"name": file.name} for file in assets.iterdir()]}))
    case ["release", "create", tag, *options] if not release:
        state.write_text(json.dumps({"tag_name": tag, "draft": "--draft" in options}))
        assets.mkdir()
    case ["release", "upload", _, _, "--clobber", *files] if release["draft"]:
        for file in files:
            shutil.copy(file, assets)
    case ["release", "edit", _, _, "--draft=false"]:
        state.write_text(json.dumps(release | {"draft": False}))
    case _:
        sys.exit(f"refused: {words}")
"""


class Site:
    """The packages, the registry and GitHub, in one folder."""

    def __init__(self, sandbox):
        self.folder = sandbox.folder
        self.downloads, self.assets = self.folder / "downloads", self.folder / "assets"
        (self.folder / "gh").write_text(f"#!{sys.executable}{GH}")
        (self.folder / "gh").chmod(0o755)
        self.environment = os.environ | {
            "PATH": f"{self.folder}:{os.environ['PATH']}",
            "GITHUB_REPOSITORY": "Owner/tidelog",
            "GITHUB_ACTOR": "releaser",
        }
        self.start_registry(sandbox)
        self.push_base()

    def start_registry(self, sandbox):
        (self.folder / "users").write_text(USERS)
        settings = {
            "version": "0.1",
            "http": {"addr": REGISTRY},
            "storage": {"filesystem": {"rootdirectory": str(self.folder / "registry")}},
            "auth": {"htpasswd": {"realm": "test", "path": str(self.folder / "users")}},
        }
        (self.folder / "registry.json").write_text(json.dumps(settings))
        registry = sandbox.spawn("registry", "docker-registry", "serve", "registry.json")
        until("the registry", lambda: registry.check() or self.fetch("").returncode == 0)

    def fetch(self, path, *options):
        kinds = "Accept: application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json"
        return attempt("curl", "-fsS", "--user", "releaser:token", "-H", kinds, *options, f"{REGISTRY}/v2/{path}")

    def document(self, path):
        return json.loads(output_of(self.fetch(f"owner/tidelog/{path}")))

    def has_image(self):
        return self.fetch(f"owner/tidelog/manifests/{VERSION}").returncode == 0

    def push_base(self):
        """It has the libraries of `echo`, and a file with the name of its architecture."""
        storage = ["--storage-driver=vfs", f"--root={self.folder}/base-images", f"--runroot={self.folder}/base-run"]

        def buildah(*arguments):
            return run("buildah", *storage, *arguments).strip()

        for architecture in ARCHITECTURES.values():
            (root := self.folder / f"base-{architecture}").mkdir()
            run("cp", "--dereference", "--parents", *re.findall(r"/\S+", run("ldd", "/bin/echo")), root)
            (root / "base").write_text(architecture)
            container = buildah("from", "scratch")
            buildah("copy", container, root, "/")
            buildah("config", f"--arch={architecture}", container)
            buildah("commit", "--manifest=base", container)
        buildah("manifest", "push", "--all", "base", f"oci:{self.folder}/base:1")

    def make_packages(self, build_name):
        """Each program is `echo`, followed by its architecture and `build_name`."""
        shutil.rmtree(self.downloads, ignore_errors=True)
        for machine, architecture in ARCHITECTURES.items():
            out, stage = self.downloads / machine, self.folder / f"stage-{build_name}-{machine}"
            program = Path("/bin/echo").read_bytes() + f"{architecture} {build_name}".encode()
            for name in build.PROGRAMS:
                build.write(out / f"{name}-{VERSION}-{machine}.cdx.json", b"{}")
                build.write(stage / "bin" / name, program)
                (stage / "bin" / name).chmod(0o755)
            build.write(out / f"tidelog_{VERSION.replace('-', '~', 1)}-1_{architecture}.deb", build_name.encode())
            build.tar(stage, out, VERSION, machine, 0)
            build.write_checksums(out, sorted(out.iterdir()))

    def publish(self, *options, token="token"):
        script = [sys.executable, "-B", ROOT / "packaging/publish.py", self.downloads]
        places = [f"--registry={REGISTRY}", f"--base=oci:{self.folder}/base:1"]
        return attempt(*script, *places, *options, env=self.environment | {"GH_TOKEN": token}, stderr=subprocess.STDOUT)

    def release(self):
        state = self.folder / "release.json"
        return json.loads(state.read_text()) if state.exists() else None

    def files_of(self, manifest):
        """The entry and the content of each path in the layers of an image."""
        files = {}
        for layer in manifest["layers"]:
            output_of(self.fetch(f"owner/tidelog/blobs/{layer['digest']}", "--output", self.folder / "layer"))
            with tarfile.open(self.folder / "layer") as archive:
                files |= {
                    entry.name: (entry, entry.isfile() and archive.extractfile(entry).read()) for entry in archive
                }
        return files


@pytest.fixture(scope="module")
def site(new_sandbox):
    with new_sandbox() as sandbox, namespace("net"):
        yield Site(sandbox)


@pytest.mark.parametrize(
    "damage, message",
    [
        ("rm -r aarch64", "has no SHA256SUMS"),
        ("rm -r aarch64 && cp -r x86_64 aarch64", "the release needs"),
        ("rm aarch64/*.deb", "is missing or differs"),
        ("truncate --size=-1 aarch64/*.tar.gz", "is missing or differs"),
    ],
)
def test_it_publishes_nothing_unless_both_architectures_are_complete(site, damage, message):
    site.make_packages("damaged")
    run("sh", "-c", damage, cwd=site.downloads)
    refused = site.publish()
    assert refused.returncode == 1 and message in refused.stdout, refused.stdout
    assert not site.release() and not site.has_image()


def test_a_dry_run_publishes_nothing(site):
    site.make_packages("first")
    output_of(site.publish("--dry-run"))
    assert not site.release() and not site.has_image()


def test_the_release_stays_a_draft_if_the_registry_refuses_the_image(site):
    refused = site.publish(token="wrong")
    assert refused.returncode == 1 and "invalid username/password" in refused.stdout, refused.stdout
    assert site.release()["draft"] and not site.has_image()


def test_the_next_run_completes_the_release_with_its_own_files(site):
    site.make_packages("second")
    output_of(site.publish())
    assert site.release() == {"tag_name": f"v{VERSION}", "draft": False}
    assert len(run("sha256sum", "--check", "SHA256SUMS", cwd=site.assets).splitlines()) == 8
    assert [file.read_text() for file in site.assets.glob("*.deb")] == ["second", "second"]
    assert not list(site.assets.glob("*~*")), "GitHub would rename these files"


def test_each_architecture_of_the_image_has_its_own_base_and_programs(site):
    entries = site.document(f"manifests/{VERSION}")["manifests"]
    assert [entry["platform"]["architecture"] for entry in entries] == ["amd64", "arm64"]
    for entry in entries:
        architecture, manifest = entry["platform"]["architecture"], site.document(f"manifests/{entry['digest']}")
        config, files = site.document(f"blobs/{manifest['config']['digest']}"), site.files_of(manifest)
        assert (config["architecture"], config["config"]["Entrypoint"]) == (architecture, ["/usr/bin/tidelogd"])
        assert files["base"][1] == architecture.encode()
        assert files["usr/bin/tidelogd"][1].endswith(f"{architecture} second".encode())
        assert files["var/lib/tidelog"][0].mode & 0o7777 == 0o1777, "some users cannot write to a new volume"


def test_a_further_run_changes_nothing(site):
    def published():
        return site.document(f"manifests/{VERSION}"), {file: file.read_bytes() for file in site.assets.iterdir()}

    before = published()
    site.make_packages("third")
    assert "is published already" in output_of(site.publish())
    assert published() == before


def test_a_published_release_without_its_files_is_an_error(site):
    (site.assets / "SHA256SUMS").unlink()
    refused = site.publish()
    assert refused.returncode == 1 and "lacks ['SHA256SUMS']" in refused.stdout, refused.stdout
