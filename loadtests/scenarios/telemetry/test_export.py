"""The spans, lines and metrics of gateways and flows: their names, their traces, and the values that they must not have."""

import http.client
import secrets
import signal
from concurrent.futures import ThreadPoolExecutor

from harness import HOST, Process, ask, free_port, metric, until
from scenarios.alerts import protocols
from scenarios.telemetry.receiver import attributes

COMMAND = "POST /v1/entities/{kind}/{id}/{command}"
TICKETS = "/v1/entities/ticket"
STATUS_ERROR = 2


def new_trace(is_sampled=True):
    trace = secrets.token_hex(16)
    return trace, {"traceparent": f"00-{trace}-{secrets.token_hex(8)}-{is_sampled:02}"}


def test_every_protocol_names_its_entity(start_tickets, receiver):
    cluster = start_tickets(receiver.settings)
    execute = "berth.v1.Entities/Execute"
    for protocol, name, expected in [
        ("rest", COMMAND, {"http.response.status_code": 500}),
        ("grpc", execute, {"rpc.system.name": "grpc", "rpc.method": execute, "rpc.response.status_code": "INTERNAL"}),
        ("mcp", "tools/call", {"mcp.method.name": "tools/call"}),
    ]:
        trace, _ = protocols.send(protocol, cluster.address, "ticket/7/tear")
        span = receiver.span(trace, name)
        assert attributes(span).items() >= (expected | {"berth.id": "7", "berth.root": "ticket/7"}).items()
        assert span.status.code == STATUS_ERROR and all(event.name == "retry" for event in span.events)
        until("both programs have exported a line", lambda: sum(line.trace_id.hex() == trace for line in receiver.lines) >= 2, 60)


def test_planted_values_reach_no_telemetry(start_tickets, receiver):
    cluster = start_tickets(receiver.settings | {"BERTH_TELEMETRY__FILTER": "info,openraft=error,berth=debug"})
    planted = "zanzibar"
    for ticket in "12":
        cluster.command("ticket", ticket, "issue", {"holder": planted})
    query = f"?where=holder:eq:{planted}&limit=1"
    cursor = cluster.get(TICKETS + query)["next"]

    for method, path, body, status in [
        ("GET", f"{query}&cursor={cursor}", None, 200),
        ("GET", f"?where={planted}", None, 400),
        ("GET", f"?cursor={planted}", None, 400),
        ("GET", f"/1?until=holder%3Aeq%3A{planted}", None, 200),
        ("POST", "/1/issue", {"holder": [planted]}, 400),
        ("POST", "/1/decline", {}, 422),
        ("POST", "/1/tear", {}, 500),
    ]:
        assert cluster.send(method, TICKETS + path, body).status == status, path
    item = {"method": "GET", "path": f"{TICKETS}/1?at={planted}"}
    assert cluster.send("POST", "/v1/batch/reads", {"requests": [item]}).status == 200

    texts = []
    for process in reversed(cluster.processes):
        texts.append(ask(process.admin, "GET", "/metrics").body.decode())
        process.stop(signal.SIGINT)
        texts.append(process.log())
    assert "where=holder:eq:REDACTED&limit=1&cursor=REDACTED" in str(receiver.spans) and "a request failed" in str(receiver.lines)
    for text in (*texts, str(receiver.spans), str(receiver.lines)):
        assert [line for line in text.splitlines() if planted in line or cursor in line] == []


def test_latency_leaves_out_waits_and_refusals(start_tickets, receiver):
    cluster = start_tickets(receiver.settings)
    trace, headers = new_trace()
    assert ask(cluster.address, "POST", f"{TICKETS}/1/stamp?until=holder:eq:ann", {}, headers | {"prefer": "wait=4"}).status == 202
    assert ask(cluster.address, "POST", f"{TICKETS}/1/stamp?colour=red", {}).status == 400

    spans = [receiver.span(trace, name) for name in (COMMAND, "wait until")]
    whole, wait = ((span.end_time_unix_nano - span.start_time_unix_nano) / 1e9 for span in spans)
    assert metric(cluster.gateway.admin, "berth_gateway_served_seconds_count", sort="command") == 1
    assert metric(cluster.gateway.admin, "berth_gateway_served_seconds_sum", sort="command") < whole - wait / 2
    console = cluster.view("/console/api/overview")["traffic"]["commands"]
    assert (console["count"], sum(console["buckets"])) == (2, 1)


def test_retries_are_events_of_the_request(start_cluster, receiver):
    cluster = start_cluster(nodes=1, shards=1, gateway_settings=receiver.settings)
    cluster.nodes[0].kill()
    trace, headers = new_trace()
    ask(cluster.address, "POST", "/v1/entities/counter/a/add", {"by": 1}, headers | {"prefer": "wait=2"})

    events = [(event.name, attributes(event)) for event in receiver.span(trace, COMMAND).events]
    assert ("retry", {"berth.node": cluster.nodes[0].peer, "berth.cause": "not-executed"}) in events


def test_programs_describe_their_process(start_cluster):
    for process in start_cluster(nodes=1, shards=1).processes:
        for name in ("cpu_seconds_total", "start_time_seconds", "virtual_memory_bytes", "threads", "open_fds", "max_fds"):
            assert metric(process.admin, f"process_{name}") > 0
        assert 0.5 < metric(process.admin, "process_resident_memory_bytes") / 2**20 / process.memory_mib() < 2


def test_live_queries_run_in_linked_traces(start_tickets, receiver):
    cluster = start_tickets(receiver.settings)
    path, (trace, headers) = f"{TICKETS}?where=holder:eq:ann", new_trace()
    cluster.get(path)
    stream = http.client.HTTPConnection(*cluster.address)
    stream.request("GET", path, headers=headers | {"accept": "text/event-stream"})
    response = stream.getresponse()
    assert response.status == 200

    def runs():
        return [span for span in receiver.spans if span.name == "live query" and len(receiver.of(span.trace_id.hex())) > 1]

    until("the query has run", runs, 60)
    cluster.command("ticket", "1", "issue", {"holder": "ann"})
    until("two runs have arrived with the node's spans", lambda: len(runs()) >= 2, 60)
    assert all(not run.parent_span_id and [link.trace_id.hex() for link in run.links] == [trace] for run in runs())
    # Only the first answer is the request's own work.
    assert sorted(span.name for span in receiver.of(trace)) == ["GET /v1/entities/{kind}", "query"]


def test_webhooks_keep_their_own_traces(start_tickets, receiver, programs, tmp_path):
    cluster = start_tickets(receiver.settings)
    traces = {str(number): new_trace(number % 10 == 0) for number in range(40)}
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda ticket: cluster.send("POST", f"{TICKETS}/{ticket}/issue", {"holder": ""}, traces[ticket][1]), traces))
    sampled = {ticket: trace for ticket, (trace, _) in traces.items() if int(ticket) % 10 == 0}

    def linked():
        pages = [span for span in receiver.spans if span.name == "write page" and not span.parent_span_id]
        return {link.trace_id.hex() for page in pages for link in page.links}

    flows = tmp_path / "flows.toml"
    flows.write_text(f"""
        admin_listen = "{HOST}:{free_port()}"
        url = ["{cluster.url}"]
        [flows.hooks]
        from = [{{ feed = "ticket", from = "start" }}]
        to = {{ webhook = "HOOK_URL", secret = "HOOK_SECRET" }}
    """)
    settings = receiver.settings | {"HOOK_URL": f"{receiver.url}/hidden-token", "HOOK_SECRET": "whsec_" + secrets.token_hex(20)}
    with Process("connect", [f"{programs}/berth-connect", "--config", str(flows), "run"], settings, tmp_path / "connect.log"):
        until("all attempts have a span", lambda: sum(span.name == "POST" for span in receiver.spans) > len(traces))
        until("the pages link to the sampled traces", lambda: linked() == set(sampled.values()), 60)

    delivered = {event["id"]: trace for event, trace in receiver.webhooks}
    assert delivered.items() >= sampled.items() and len(set(delivered.values())) == len(traces)
    attempts = [span for span in receiver.spans if span.name == "POST"]
    [failed] = [attributes(span) for span in attempts if span.status.code == STATUS_ERROR]
    assert failed.items() >= {"http.response.status_code": 503, "server.address": HOST, "server.port": receiver.server_port}.items()
    assert any(attributes(span).get("http.request.resend_count") == 1 for span in attempts)
    assert "hidden-token" not in str(receiver.spans)


def test_builders_export_the_same_spans(receiver, programs, tmp_path):
    """The example has fixed ports, which is why the suite runs in a network namespace."""
    words, (trace, headers) = ["env", "-C", str(tmp_path), f"{programs}/examples/cart"], new_trace()
    with Process("cart", words, receiver.settings, tmp_path / "cart.log") as cart:
        until("the example serves", lambda: "Serving at" in cart.log())
        assert ask(8080, "POST", "/cart/items", {"sku": "tea", "quantity": 1}, headers).status == 200
        assert attributes(receiver.span(trace, COMMAND))["berth.kind"] == "cart"
        receiver.span(trace, "cart/add")
        assert "exports no traces" not in cart.log()
