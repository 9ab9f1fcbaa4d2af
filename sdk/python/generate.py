"""Writes chancery_sdk/_messages.py and its types from api/proto. With `--check` it only compares them.

    "$(scripts/workloads sdk)" sdk/python/generate.py

The module has only the messages that the library uses, in a descriptor pool of its own. So it cannot clash with another
library's copy of the Workload API, and it works with any version of protobuf.
"""

import argparse
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from google.protobuf.descriptor_pb2 import DescriptorProto, EnumDescriptorProto, FileDescriptorProto, FileDescriptorSet

HERE = Path(__file__).resolve().parent
PROTOS = HERE.parents[1] / "api/proto"
PACKAGE = "chancery_sdk"
SOURCES = ["chancery/lock/v1/lock.proto", "chancery/swarm/v1/swarm.proto", "chancery/workload/v1/workload.proto", "workloadapi.proto"]
# With all types of their fields.
MESSAGES = [
    *("MintRequest", "MintResponse", "RenewRequest", "RevokeRequest", "RevokeResponse"),
    *("ExtendRequest", "GetSwarmRequest", "Template", "ListIdentitiesRequest", "ListIdentitiesResponse"),
    *("JWTSVIDRequest", "JWTSVIDResponse", "JWTBundlesRequest", "JWTBundlesResponse"),
    *("WatchRevocationsRequest", "WatchRevocationsResponse", "WatchLocksRequest", "WatchLocksResponse"),
    *("X509SVIDRequest", "X509SVIDResponse", "WITBundlesRequest", "WITBundlesResponse"),
]
HEADER = "# Written by sdk/python/generate.py from api/proto. Do not edit.\n"
BYTES_PER_LINE = 32


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="fail if the files differ from api/proto")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        file = select(compile_sources(Path(folder)))
        outputs = {"_messages.py": module(file), "_messages.pyi": types(file, Path(folder))}
    for name, text in outputs.items():
        path = HERE / "src" / PACKAGE / name
        if not args.check:
            path.write_text(text)
        elif path.read_text() != text:
            sys.exit(f'{path} does not match api/proto; run "$(scripts/workloads sdk)" sdk/python/generate.py')


def compile_sources(folder: Path) -> FileDescriptorSet:
    protoc(f"--proto_path={PROTOS}", f"--descriptor_set_out={folder / 'all'}", *SOURCES)
    return FileDescriptorSet.FromString((folder / "all").read_bytes())


def select(sources: FileDescriptorSet) -> FileDescriptorProto:
    """Returns one file with `MESSAGES` and their types, moved into the library's package."""
    declared: dict[str, DescriptorProto | EnumDescriptorProto] = {}
    for source in sources.file:
        declared |= {message.name: message for message in source.message_type}
        declared |= {enum.name: enum for enum in source.enum_type}
    file = FileDescriptorProto(name="messages.proto", package=PACKAGE, syntax="proto3")
    wanted = list(MESSAGES)
    for name in wanted:  # The list grows meanwhile.
        declaration = declared[name]
        if isinstance(declaration, EnumDescriptorProto):
            file.enum_type.append(declaration)
            continue
        for message in (declaration, *declaration.nested_type):
            for field in message.field:
                field.ClearField("json_name")
                if field.type_name:
                    relative = re.sub(r"^\.(chancery\.\w+\.v1\.)?", "", field.type_name)
                    field.type_name = f".{PACKAGE}.{relative}"
                    if (outer := relative.partition(".")[0]) not in wanted:
                        wanted.append(outer)
        file.message_type.append(declaration)
    return file


def module(file: FileDescriptorProto) -> str:
    data = file.SerializeToString(deterministic=True)
    lines = [
        "from google.protobuf import descriptor_pool, message_factory",
        "",
        "_POOL = descriptor_pool.DescriptorPool()",
        "DESCRIPTOR = _POOL.AddSerializedFile(",
        *(f"    {data[start : start + BYTES_PER_LINE]!r}" for start in range(0, len(data), BYTES_PER_LINE)),
        ")",
        "",
        *(f"{value.name} = {value.number}" for enum in file.enum_type for value in enum.value),
        *(f'{item.name} = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["{item.name}"])' for item in file.message_type),
    ]
    return HEADER + "\n".join(lines) + "\n"


def types(file: FileDescriptorProto, folder: Path) -> str:
    (folder / "selected").write_bytes(FileDescriptorSet(file=[file]).SerializeToString())
    protoc(f"--descriptor_set_in={folder / 'selected'}", f"--pyi_out={folder}", file.name)
    # protoc leaves out the parameters of generic types.
    return f'{HEADER}# mypy: disable-error-code="type-arg"\n' + (folder / "messages_pb2.pyi").read_text()


def protoc(*args: str) -> None:
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *args], check=True)


if __name__ == "__main__":
    main()
