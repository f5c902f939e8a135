"""The benchmark of growth."""

import os

# Otherwise gRPC restarts its threads in each child that the harness forks, where they can crash before the program has started.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
