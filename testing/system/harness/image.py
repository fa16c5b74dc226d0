"""Builds the image with the Docker of a machine. It needs no registry: the base has only the C libraries."""

BASE = """
systemctl start docker
mkdir -p /base/{etc,var/lib}
mkdir -m 1777 /base/tmp
libraries=$(ldd "$0"/bin/* | grep --only-matching '/lib[^ ]*' | sort --unique)
cp --dereference --parents /etc/ssl/certs/ca-certificates.crt $libraries /base
tar -C /base -c . | docker import --change 'USER 65532' --change 'ENV PATH=/usr/bin' - base
"""


def build_image(machine, context, *tags):
    """`context` is a folder of the machine, with the layout of the tar file."""
    machine.run("bash", "-e", "-o", "pipefail", "-c", BASE, context)
    options = ["--file", f"{context}/Containerfile", "--build-arg", "BASE=base", *(f"--tag={tag}" for tag in tags)]
    machine.run("docker", "build", *options, context)
