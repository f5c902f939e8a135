"""A kind in TypeScript that makes the calls which it is given, and keeps their results. The checks of this folder deploy it."""

import os
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from harness import Cluster, until

SETTINGS = {"BERTH_SCRIPTS__ENABLED": "true", "BERTH_SCRIPTS__TIME_MAX": "5s"}
KIND = """
import { kind, t } from "berth";
const ended = t.object({ name: t.string(), result: t.callResult() });
export default kind({
  name: "caller",
  state: t.array(ended),
  initial: [],
  endpoints: ["api"],
  commands: { send: t.object({ calls: t.record(t.any()) }), ended },
  internal: ["ended"],
  events: { sent: t.object({}), ended },
  decide: {
    send: (_, { calls }) => ({
      events: [{ type: "sent" }],
      calls: Object.entries(calls).map(([name, call]) => ({ endpoint: "api", answer: "ended", fields: { name }, ...call })),
    }),
    ended: (_, data) => ({ events: [{ type: "ended", data }] }),
  },
  evolve: { sent: (results) => results, ended: (results, result) => [...results, result] },
});
"""


def deploy(cluster: Cluster) -> None:
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "caller.ts").write_text(KIND)
        words = [os.path.join(cluster.shape.programs, "berth"), "deploy", folder, "--url", "http://{}:{}".format(*cluster.gateway.admin)]

        def deployed() -> bool:
            done = subprocess.run(words, capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stdout + done.stderr
            return True

        until("the kind is deployed", deployed)


def result_of(cluster: Cluster, entity: str, call: dict[str, Any]) -> Any:
    """Lets a new entity make one call, and waits for its result."""
    cluster.command("caller", entity, "send", {"calls": {"only": call}})
    return until(f"{entity} has its result", lambda: cluster.state("caller", entity))[0]["result"]
