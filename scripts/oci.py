"""Writes container images without an engine, the same bytes for the same files.

An archive is an OCI image layout (`podman load`, `skopeo copy oci-archive:FILE`, `ctr image import`) that has Docker's
`manifest.json` too (`docker load`). Its configuration may have Docker's `Healthcheck`, which OCI's tools leave out.
"""

import gzip
import hashlib
import io
import json
import tarfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

MEDIA = "application/vnd.oci.image"


@dataclass(frozen=True)
class Layer:
    """A layer, compressed, and the digest of what is in it."""

    data: bytes
    diff_id: str


def digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def layer(tree: Path, owners: dict[str, int], seconds: int) -> Layer:
    """All below `tree`, owned by root except for the paths in `owners`."""
    plain = io.BytesIO()
    with tarfile.open(fileobj=plain, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for path in sorted(tree.rglob("*")):
            name = str(path.relative_to(tree))
            entry = archive.gettarinfo(path, name)
            entry.uid = entry.gid = owners.get(name, 0)
            entry.uname = entry.gname = ""
            entry.mtime = seconds
            if entry.isreg():
                with path.open("rb") as content:
                    archive.addfile(entry, content)
            else:
                archive.addfile(entry)
    data = plain.getvalue()
    return Layer(gzip.compress(data, compresslevel=6, mtime=0), digest(data))


def write(archive: Path, name: str, architecture: str, config: dict[str, Any], layers: list[Layer], seconds: int) -> None:
    """Writes the image `name` with these layers, the lowest first."""
    created = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))
    blobs: dict[str, bytes] = {}

    def blob(data: bytes, media_type: str) -> dict[str, Any]:
        blobs[digest(data)] = data
        return {"mediaType": media_type, "digest": digest(data), "size": len(data)}

    image = {
        "created": created,
        "architecture": architecture,
        "os": "linux",
        "config": config,
        "rootfs": {"type": "layers", "diff_ids": [layer.diff_id for layer in layers]},
        "history": [{"created": created, "created_by": "scripts/image"} for _ in layers],
    }
    configuration = blob(json.dumps(image).encode(), f"{MEDIA}.config.v1+json")
    contents = [blob(layer.data, f"{MEDIA}.layer.v1.tar+gzip") for layer in layers]
    manifest = {
        "schemaVersion": 2,
        "mediaType": f"{MEDIA}.manifest.v1+json",
        "config": configuration,
        "layers": contents,
        "annotations": config["Labels"],
    }
    described = blob(json.dumps(manifest).encode(), f"{MEDIA}.manifest.v1+json")
    described["platform"] = {"architecture": architecture, "os": "linux"}
    tag = name.rpartition(":")[2]
    described["annotations"] = {"org.opencontainers.image.ref.name": tag, "io.containerd.image.name": name}
    index = {"schemaVersion": 2, "mediaType": f"{MEDIA}.index.v1+json", "manifests": [described]}

    def path(of: dict[str, Any]) -> str:
        return f"blobs/{of['digest'].replace(':', '/')}"

    docker = [{"Config": path(configuration), "RepoTags": [name], "Layers": [path(content) for content in contents]}]
    files = {f"blobs/{name.replace(':', '/')}": data for name, data in sorted(blobs.items())}
    files |= {
        "index.json": json.dumps(index).encode(),
        "manifest.json": json.dumps(docker).encode(),
        "oci-layout": b'{"imageLayoutVersion":"1.0.0"}',
    }
    write_files(archive, files, seconds)


def merge(archive: Path, parts: list[Path]) -> None:
    """Writes one index over the archives of an image for several processors. Docker's `manifest.json` cannot describe that."""
    files: dict[str, bytes] = {}
    manifests = []
    for part in parts:
        with tarfile.open(part) as source:
            files |= {entry.name: content.read() for entry in source if (content := source.extractfile(entry))}
        manifests += json.loads(files["index.json"])["manifests"]
    del files["manifest.json"]
    names = [manifest.pop("annotations") for manifest in manifests]
    header = {"schemaVersion": 2, "mediaType": f"{MEDIA}.index.v1+json"}
    index = json.dumps(header | {"manifests": manifests}).encode()
    described = {"mediaType": header["mediaType"], "digest": digest(index), "size": len(index), "annotations": names[0]}
    files[f"blobs/{digest(index).replace(':', '/')}"] = index
    files["index.json"] = json.dumps(header | {"manifests": [described]}).encode()
    write_files(archive, files, 0)


def write_files(archive: Path, files: dict[str, bytes], seconds: int) -> None:
    with tarfile.open(archive, "w") as out:
        for file, data in files.items():
            entry = tarfile.TarInfo(file)
            entry.size, entry.mtime, entry.mode = len(data), seconds, 0o644
            out.addfile(entry, io.BytesIO(data))
