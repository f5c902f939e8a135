"""The table of floods, the quiet caller, and the reasons why some operations are in no row."""

import base64
import json
import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Literal

from benchmarks.capacity.floods import data
from benchmarks.capacity.floods.background import accepted
from benchmarks.capacity.floods.data import Data
from benchmarks.capacity.floods.request import (
    Request,
    batch,
    command,
    delete,
    grpc,
    mcp,
    mcp_command,
    mcp_tool,
    read,
    rest,
    socket_request,
    socket_stream,
    stream,
)
from benchmarks.capacity.rig import Rig, Setup

Form = Literal["cheap", "expensive"]
FORMS: tuple[Form, ...] = ("cheap", "expensive")

SLOW_NODES = Setup(
    node_cores=0.2,
    gateway_cores=0.6,
    steps=400_000,
    kinds_file="floods/kinds.js",
    node_settings={"BERTH_SCRIPTS__EXAMPLES": "counter,document,crdt-counter", "BERTH_FEED__KINDS": "org.item"},
    gateway_settings={"BERTH_MCP__KINDS": "counter,document,diary,org,org.item", "BERTH_MCP__BUSY_KINDS": "counter,document"},
)
# Larger nodes serve small reads so quickly that two cores cannot send twice as many.
TINY_NODES = replace(SLOW_NODES, node_cores=0.05, gateway_cores=0.8)
SLOW_GATEWAY = replace(SLOW_NODES, node_cores=0.3, gateway_cores=0.15)
MANY_SHARDS = replace(SLOW_NODES, node_cores=0.3, node_settings=SLOW_NODES.node_settings | {"BERTH_CLUSTER__SHARDS": "24"})


@dataclass(frozen=True)
class Row:
    about: str
    form: Form
    requests: list[Request]  # they take turns, so their costs should be alike
    clients: tuple[int, ...]  # the capacity is the best rate that these numbers of waiting clients reach
    needs: tuple[Data, ...] = ()
    setup: Setup = SLOW_NODES
    # For work that goes on after the answer, such as a message: counts the requests whose work is finished. Only those are then served.
    count_finished: Callable[[Rig], float] | None = None
    finding: str | None = None  # names the flood in `berth status`, if no program is overloaded


# Random ids of existing entities.
COUNTER, DOCUMENT, DIARY, ORG = f"<{data.COUNTERS}>", f"<{data.DOCUMENTS}>", f"<{data.DIARIES}>", f"<{data.ORGS}>"
A_COUNTER, A_DOCUMENT, A_DIARY = {"kind": "counter", "id": COUNTER}, {"kind": "document", "id": DOCUMENT}, {"kind": "diary", "id": DIARY}
A_REPLICA = f"/v1/replicas/crdt-counter/<{data.REPLICAS}>"

# Commands. The large one has 100 kB that compress badly.
ONE = {"by": 1}
LARGE = {"value": {"text": base64.b64encode(random.Random(0).randbytes(75_000)).decode()}}
ADD = {"kind": "counter", "command": "add", "arguments": json.dumps(ONE)}
PUT = {"kind": "document", "command": "put", "arguments": json.dumps(LARGE)}

# Queries, for REST and for gRPC. Their conditions vary, so that live queries cannot share their results.
ONE_ITEM, MOST_ITEMS = "org.item?where=value:eq:<1000>", "org.item?where=value:ge:<1000>"
PAGE = f"{MOST_ITEMS}&limit=1000&include=state"
GRPC_ONE_ITEM = {"kind": "org.item", "conditions": [{"field": "value", "operator": "OPERATOR_EQ", "value": "<1000>"}]}
GRPC_MOST_ITEMS = {"kind": "org.item", "conditions": [{"field": "value", "operator": "OPERATOR_GE", "value": "<1000>"}]}
GRPC_PAGE = {**GRPC_MOST_ITEMS, "limit": 1000, "includeState": True}
SUMS = {"group": ["org"], "sum": ["value"]}
ROLLUP = {"kind": "org.item", "name": "values", "period": "day"}
ROLLUP_OF_GROUPS = {**ROLLUP, "group": ["value"]}

QUIET_CALLER = [
    read(f"quiet/<{data.QUIET_ENTITIES}>"),
    read("quiet?where=value:ge:1&limit=10"),
    command(f"quiet/<{data.QUIET_ENTITIES}>/add", ONE),
]

ROWS = {
    "commands": Row(
        "Small commands, creations, deletions and merges.",
        "cheap",
        [
            command(f"counter/{COUNTER}/add", ONE),
            command("counter?command=add", ONE),
            delete(f"counter/{COUNTER}"),
            batch([command(f"counter/{COUNTER}/add", ONE)]),
            rest("PUT", "/v1/replicas/crdt-counter/<new>", data.REPLICA, is_command=True),
        ],
        clients=(128, 384),
        needs=(data.counters, data.replicas),
        setup=replace(SLOW_NODES, node_cores=0.12),
    ),
    "large-writes": Row(
        "New documents of 100 kB, in every protocol.",
        "expensive",
        [
            command("document/<new>/put", LARGE),
            command("document?command=put", LARGE),
            grpc("Entities/Execute", {**PUT, "id": "<new>"}, is_command=True),
            grpc("Workflows/Create", PUT, is_command=True),
            socket_request(command("document/<new>/put", LARGE)),
            mcp_command("document_put", "<new>", LARGE),
        ],
        clients=(8, 24),
    ),
    "erasures": Row(
        "Commands that write 100 events, and erasures of these histories.",
        "expensive",
        [
            *[command("diary/<200>/add", {"by": 100})] * 4,
            delete("diary/<200>?erase=true"),
            grpc("Histories/Erase", {"kind": "diary", "id": "<200>"}, is_command=True, may_be_missing=True),
        ],
        clients=(16, 48),
    ),
    "slow-scripts": Row(
        "Commands that run a long loop in a script, on 24 shards.",
        "expensive",
        [command("slow/<2000>/add", ONE)],
        clients=(12, 24),
        setup=MANY_SHARDS,
    ),
    "messages": Row(
        "Commands that each cause 20 quick messages to one receiver, over two hops.",
        "cheap",
        [command("sender/<50>/send", {"kind": "quick", "id": "hot", "copies": 20})],
        clients=(2,),
        count_finished=accepted("quick", "add", per_request=20),
        finding="messages-waiting",
    ),
    "slow-messages": Row(
        "Commands that each cause a message to one slow receiver, over two new entities.",
        "expensive",
        [command("sender/<new>/send", {"kind": "slow", "id": "hot", "copies": 1})],
        clients=(2,),
        count_finished=accepted("slow", "add"),
        finding="messages-waiting",
    ),
    "timers": Row(
        "Commands that set timers with a long loop, which are due at once.",
        "expensive",
        [command("alarm/<new>/set", {})],
        clients=(4,),
        count_finished=accepted("alarm", "ring"),
        finding="timers-waiting",
    ),
    "calls": Row(
        "Commands that call a slow endpoint.",
        "expensive",
        [command("caller/<50>/call", ONE)],
        clients=(2,),
        count_finished=accepted("caller", "end"),
        finding="calls-waiting",
    ),
    "write-batches": Row(
        "Batches of 100 small commands.",
        "expensive",
        [batch([command(f"counter/{item}-<20>/add", ONE) for item in range(data.BATCH_ITEMS)])],
        clients=(4, 12),
    ),
    "read-batches": Row(
        "Batches of 100 small reads, at a slow gateway.",
        "expensive",
        [batch([read(f"counter/{COUNTER}")] * data.BATCH_ITEMS)],
        clients=(3, 8),
        needs=(data.counters,),
        setup=SLOW_GATEWAY,
    ),
    "reads": Row(
        "Small states and histories.",
        "cheap",
        [
            read(f"counter/{COUNTER}"),
            read(f"counter/{COUNTER}/events"),
            batch([read(f"counter/{COUNTER}")]),
            rest("GET", A_REPLICA),
        ],
        clients=(128, 384),
        needs=(data.counters, data.replicas),
        setup=TINY_NODES,
    ),
    "large-reads": Row(
        "States and events of 230 kB, in every protocol.",
        "expensive",
        [
            read(f"document/{DOCUMENT}"),
            read(f"document/{DOCUMENT}/events"),
            grpc("Entities/Get", A_DOCUMENT),
            socket_request(read(f"document/{DOCUMENT}")),
            mcp_tool("get", A_DOCUMENT),
            mcp_tool("history", A_DOCUMENT),
        ],
        clients=(8, 24),
        needs=(data.documents,),
        setup=replace(SLOW_NODES, node_cores=0.12, gateway_cores=0.8),
    ),
    "queries": Row(
        "Queries, listings, totals and pages of the feed with up to ten results, and descriptions of the cluster.",
        "cheap",
        [
            read(ONE_ITEM),
            rest("GET", f"/v1/totals/{ONE_ITEM}"),
            rest("GET", "/v1/rollups/org.item/values?period=day"),
            rest("GET", "/v1/feed?kind=org.item&limit=10"),
            rest("POST", "/v1/feed", {"kind": ["org.item"], "limit": 10}),
            rest("GET", "/v1/replicas/crdt-counter?limit=10"),
            rest("GET", "/v1/replicas"),
            rest("GET", "/v1/kinds"),
            rest("GET", "/v1/kinds/counter"),
            grpc("Queries/List", {"kind": "org.item", "limit": 10}),
            grpc("Queries/Query", GRPC_ONE_ITEM),
            grpc("Queries/Totals", GRPC_ONE_ITEM),
            grpc("References/Query", {"query": GRPC_ONE_ITEM, "include": ["org"]}),
            grpc("Rollups/Read", ROLLUP),
            grpc("Feed/Read", {"kinds": ["org.item"], "limit": 10, "waitSeconds": 0}),
        ],
        clients=(16, 48),
        needs=(data.orgs, data.replicas),
    ),
    "pages": Row(
        "Queries and listings of 1,000 entities with their states.",
        "expensive",
        [
            read(PAGE),
            grpc("Queries/List", {"kind": "org.item", "limit": 1000, "includeState": True}),
            grpc("Queries/Query", GRPC_PAGE),
            grpc("References/Query", {"query": GRPC_PAGE, "include": ["org"]}),
        ],
        clients=(2, 4),
        needs=(data.orgs,),
    ),
    "scans": Row(
        "Totals and fruitless searches over 10,000 entities.",
        "expensive",
        [
            rest("GET", f"/v1/totals/{MOST_ITEMS}&group=org&sum=value"),
            rest("GET", "/v1/rollups/org.item/values?period=day&group=value"),
            grpc("Queries/Totals", {**GRPC_MOST_ITEMS, **SUMS}),
            grpc("Rollups/Read", ROLLUP_OF_GROUPS),
            mcp_tool("totals", {"kind": "org.item", **SUMS}),
            mcp_tool("find", {"kind": "org.item", "where": ["org:eq:none"]}),
        ],
        clients=(4, 12),
        needs=(data.orgs,),
    ),
    "feed": Row(
        "1,000 events at a time, from the feed and from histories.",
        "expensive",
        [
            rest("GET", "/v1/feed?kind=org.item&limit=1000"),
            rest("POST", "/v1/feed", {"kind": ["org.item"], "limit": 1000}),
            grpc("Feed/Read", {"kinds": ["org.item"], "limit": 1000, "waitSeconds": 0}),
            grpc("Entities/Watch", A_DIARY, items=data.DIARY_EVENTS),
            grpc("Histories/Watch", A_DIARY, items=data.DIARY_EVENTS),
        ],
        clients=(4, 12),
        needs=(data.orgs, data.diaries),
    ),
    "replicas": Row(
        "Reads and merges of 256 replicas, and listings of 1,000.",
        "expensive",
        [
            rest("GET", "/v1/replicas/crdt-counter?limit=1000"),
            rest("POST", "/v1/replicas/crdt-counter", {"ids": [str(number) for number in range(256)]}, items=256, success='"state":'),
            rest(
                "PATCH",
                "/v1/replicas/crdt-counter",
                {"replicas": [{"id": "<new>", "state": data.REPLICA}] * 256},
                items=256,
                success='"changed":true',
                is_command=True,
            ),
        ],
        clients=(8, 24),
        needs=(data.replicas,),
    ),
    "watches": Row(
        "New streams of one small entity or result.",
        "cheap",
        [
            stream(rest("POST", "/v1/watch", {"entities": [A_COUNTER]}), '"state":'),
            stream(read(f"counter/{COUNTER}/events"), '"data":'),
            grpc("Entities/Watch", A_COUNTER),
            grpc("Histories/Watch", A_COUNTER),
            grpc("Queries/WatchQuery", GRPC_ONE_ITEM),
            grpc("Queries/WatchTotals", GRPC_ONE_ITEM),
            grpc("References/Watch", {"query": GRPC_ONE_ITEM, "include": ["org"]}),
            grpc("Rollups/Watch", ROLLUP),
        ],
        clients=(24, 64),
        needs=(data.counters, data.orgs),
    ),
    "large-watches": Row(
        "New live queries of 1,000 entities, and new live totals of 10,000.",
        "expensive",
        [
            stream(rest("POST", "/v1/watch", {"queries": [{"name": "page", "path": f"/v1/entities/{PAGE}"}]}), '"result":'),
            socket_stream("watch", {"path": f"/v1/entities/{PAGE}"}, '"result":'),
            grpc("Queries/WatchQuery", GRPC_PAGE),
            grpc("Queries/WatchTotals", {**GRPC_MOST_ITEMS, **SUMS}),
            grpc("References/Watch", {"query": GRPC_PAGE, "include": ["org"]}),
            grpc("Rollups/Watch", ROLLUP_OF_GROUPS),
        ],
        clients=(2, 4),
        needs=(data.orgs,),
    ),
    "socket": Row(
        "Small commands, reads, watches and joins over sockets, at a slow gateway.",
        "cheap",
        [
            socket_request(command(f"counter/{COUNTER}/add", ONE)),
            socket_request(read(f"counter/{COUNTER}")),
            socket_stream("watch", A_COUNTER, '"state":'),
            socket_stream("join", {"kind": "org", "id": ORG, "key": "<new>"}, '"others":'),
        ],
        clients=(64, 256),
        needs=(data.counters, data.orgs),
        setup=SLOW_GATEWAY,
    ),
    "grpc": Row(
        "Small commands and reads over gRPC, at a slow gateway.",
        "cheap",
        [
            grpc("Entities/Get", A_COUNTER),
            grpc("Entities/Execute", {**ADD, "id": "brief-<500>"}, is_command=True),
            grpc("Entities/Delete", {"kind": "counter", "id": "brief-<500>"}, is_command=True, may_be_missing=True),
            grpc("Histories/Erase", {"kind": "counter", "id": "brief-<500>"}, is_command=True, may_be_missing=True),
            grpc("Workflows/Create", ADD, is_command=True),
            grpc("Workflows/ExecuteUntil", {"execute": {**ADD, "id": COUNTER}, "until": ["value:ge:1"]}, is_command=True),
            grpc("Workflows/GetUntil", {**A_COUNTER, "until": ["value:ge:1"]}),
        ],
        clients=(64, 256),
        needs=(data.counters,),
        setup=SLOW_GATEWAY,
    ),
    "mcp": Row(
        "Small calls of every tool, at a slow gateway.",
        "cheap",
        [
            mcp("tools/list", {}, '"tools":'),
            mcp_command("counter_add", COUNTER, ONE),
            mcp_tool("get", A_COUNTER),
            mcp_tool("history", A_COUNTER),
            mcp_tool("find", {"kind": "org.item", "where": ["value:eq:<1000>"]}),
            mcp_tool("rollup", ROLLUP),
            mcp_tool("totals", {"kind": "org.item", "where": ["value:eq:<1000>"]}),
        ],
        clients=(16, 64),
        needs=(data.counters, data.orgs),
        setup=SLOW_GATEWAY,
    ),
}


@dataclass(frozen=True)
class Exemption:
    forms: tuple[Form, ...]
    operations: list[str]
    reason: str


EXEMPTIONS = [
    Exemption(FORMS, ["rest createStreamToken"], "It reads one event, under the limits of any other read of a history."),
    Exemption(
        FORMS,
        ["rest getDocs", "rest getOpenApi", "mcp initialize"],
        "The gateway answers without reading an entity, as it does for the kinds in the row `queries`.",
    ),
    Exemption(
        FORMS,
        ["rest openSocket", "socket auth", "socket use", "socket ping", "socket read", "socket cancel"],
        "It only manages a socket. The row `socket` floods the work that sockets carry.",
    ),
    Exemption(
        FORMS,
        ["socket presence", "socket broadcast"],
        "A signal has no answer and may be dropped, so it has no served rate. A socket may send 30 a second, of 1 KiB each.",
    ),
    Exemption(
        ("expensive",),
        ["rest listKinds", "rest getKind", "rest getReplication", "mcp tools/list", "socket join"],
        "No argument makes it more expensive.",
    ),
    Exemption(("expensive",), ["mcp rollup"], "It refuses a large answer, after the same read as REST and gRPC in the row `scans`."),
    Exemption(("expensive",), ["rest getReplica", "rest mergeReplica"], "The row `replicas` does the same for 256 entities at once."),
    Exemption(("cheap",), ["rest readReplicas", "rest mergeReplicas"], "With one item, it does the work of getReplica or mergeReplica."),
    Exemption(("expensive",), ["grpc berth.v1.Entities/Delete"], "The expensive deletion is Erase, in the row `erasures`."),
    Exemption(
        ("expensive",),
        ["grpc berth.v1.Workflows/ExecuteUntil", "grpc berth.v1.Workflows/GetUntil"],
        "It adds only a wait to Execute or Get, which are in the rows `large-writes` and `large-reads`.",
    ),
]
