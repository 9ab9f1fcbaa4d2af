"""Chancery's gRPC messages. They are compiled from the .proto files on import, so there is no generated code.

Outside this repository, copy `api/proto` and set CHANCERY_PROTO_DIR to the copy.
"""

import os
import sys
from pathlib import Path
from typing import Any

import grpc

sys.path.append(os.environ.get("CHANCERY_PROTO_DIR") or str(Path(__file__).resolve().parent / "../../api/proto"))

swarm: Any = grpc.protos("chancery/swarm/v1/swarm.proto")
workload: Any = grpc.protos("workloadapi.proto")
