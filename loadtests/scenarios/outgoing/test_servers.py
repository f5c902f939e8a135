"""Each outgoing connection of nodes and gateways passes by a faulty address, and then outlasts the silence of its connections.
gateway/connect/tests/test_addresses.py does the same for berth-connect."""

import json
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import grpc
import pytest
from opentelemetry.proto.collector.logs.v1 import logs_service_pb2, logs_service_pb2_grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc

from chaos.servers import Certificates, Minio
from harness import HOST, ask, metric, until
from scenarios.calls import caller
from scenarios.calls.provider import Provider
from scenarios.outgoing.front import FAULTS, Front
from scenarios.telemetry.receiver import QUICK_EXPORT, Receiver

with_each_fault = pytest.mark.parametrize("fault", FAULTS)


def restart(cluster, process, front, settings):
    process.kill()
    front.introduce(process)
    process.settings |= settings
    process.start()
    until(f"{process.name} is alive", lambda: ask(process.admin, "GET", "/livez").status == 200)


@with_each_fault
def test_the_archive_goes_on(start_cluster, tmp_path, fault):
    minio, cluster = Minio(Certificates(tmp_path / "tls" / "server")), start_cluster(nodes=1, shards=1)
    with minio.run("minio", tmp_path), Front(minio.port, fault, tmp_path) as front:
        settings = {"BERTH_ARCHIVE__URL": "s3://backups/berth", "BERTH_ARCHIVE__INTERVAL": "1s"}
        restart(cluster, cluster.nodes[0], front, minio.settings() | settings | {"AWS_ENDPOINT_URL": f"https://{front.address}"})
        cluster.start()

        def objects():
            return len(list((tmp_path / "minio" / "backups").rglob("xl.meta")))

        def expect_uploads(seconds):
            # The first ones may have been under way.
            enough = objects() + 5
            until("objects arrive", lambda: cluster.command("counter", "a", "add", {"by": 1}) and objects() >= enough, seconds)

        expect_uploads(90)
        front.silence()
        # A request has two minutes.
        expect_uploads(240)


@with_each_fault
@pytest.mark.parametrize("way", ["direct", "proxy"])
def test_calls_go_on(start_cluster, tmp_path, fault, way):
    cluster = start_cluster(nodes=1, shards=1, node_settings=caller.SETTINGS)
    with Provider(lambda _: (200, {})) as provider, Front(provider.port, fault, tmp_path) as front:
        # The provider answers every request, so it can stand for a proxy too.
        proxy = {"HTTP_PROXY": f"http://{front.address}", "http_proxy": f"http://{front.address}", "NO_PROXY": "", "no_proxy": ""}
        host = front.address if way == "direct" else "behind.test"
        endpoints = {"BERTH_ENDPOINTS": f'{{api = {{url = "http://{host}/api", timeout = "2s"}}}}'}
        restart(cluster, cluster.nodes[0], front, endpoints | (proxy if way == "proxy" else {}))
        cluster.start()
        caller.deploy(cluster)

        assert caller.result_of(cluster, "first", {"body": {}})["response"]["status"] == 200
        front.silence()
        assert caller.result_of(cluster, "second", {"body": {}})["response"]["status"] == 200


@with_each_fault
def test_the_keys_for_tokens_arrive(start_cluster, tmp_path, fault):
    """Fetches are further apart than an idle connection is kept, so none meets a connection that has fallen silent."""
    certificates, fetched = Certificates(tmp_path / "tls" / "server"), threading.Event()

    class Keys(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(json.dumps({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "a", "x": "A" * 43}]}).encode())
            fetched.set()

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificates.certificate, certificates.key)
    cluster = start_cluster(nodes=1, shards=1)
    with ThreadingHTTPServer((HOST, 0), Keys) as server, Front(server.server_port, fault, tmp_path) as front:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.handle_request, daemon=True).start()
        url = f"https://{front.address}"
        settings = {"ISSUER": url, "AUDIENCE": "berth", "JWKS_URL": f"{url}/keys", "JWKS_CA_FILE": str(certificates.authority)}
        restart(cluster, cluster.gateway, front, {f"BERTH_AUTH__JWT__{name}": value for name, value in settings.items()})
        until("the keys are fetched", fetched.is_set, 90)


class GrpcCollector:
    """gRPC's own server, which compresses its responses. It rejects `rejects` items of each batch."""

    def __init__(self):
        self.spans, self.lines, self.rejects = [], [], 0
        self.server = grpc.server(ThreadPoolExecutor(2), compression=grpc.Compression.Gzip)
        trace_service_pb2_grpc.add_TraceServiceServicer_to_server(self, self.server)
        logs_service_pb2_grpc.add_LogsServiceServicer_to_server(self, self.server)
        self.server_port = self.server.add_insecure_port(f"{HOST}:0")

    def __enter__(self):
        self.server.start()
        return self

    def __exit__(self, *_):
        self.server.stop(None).wait()

    def Export(self, request, _):
        # A short response would not be compressed.
        why = "not wanted " * 100
        if isinstance(request, trace_service_pb2.ExportTraceServiceRequest):
            self.spans += [span for one in request.resource_spans for scope in one.scope_spans for span in scope.spans][self.rejects :]
            return trace_service_pb2.ExportTraceServiceResponse(partial_success={"rejected_spans": self.rejects, "error_message": why})
        self.lines += [line for one in request.resource_logs for scope in one.scope_logs for line in scope.log_records][self.rejects :]
        return logs_service_pb2.ExportLogsServiceResponse(partial_success={"rejected_log_records": self.rejects, "error_message": why})


@with_each_fault
@pytest.mark.parametrize("protocol", ["grpc", "http/protobuf"])
def test_telemetry_goes_on(start_cluster, tmp_path, fault, protocol):
    cluster = start_cluster(nodes=1, shards=1)
    with GrpcCollector() if protocol == "grpc" else Receiver() as collector, Front(collector.server_port, fault, tmp_path) as front:
        settings = {"ENDPOINT": f"http://{front.address}", "PROTOCOL": protocol, "TIMEOUT": "4000"}
        restart(cluster, cluster.gateway, front, QUICK_EXPORT | {f"OTEL_EXPORTER_OTLP_{name}": value for name, value in settings.items()})

        def has_arrived(word):
            ask(cluster.address, "GET", f"/{word}")
            ask(cluster.gateway.admin, "DELETE", f"/v1/calls/endpoints/{word}")
            return f'"/{word}"' in str(collector.spans) and word in str(collector.lines)

        until("a span and a line arrive", lambda: has_arrived("before"), 60)
        # The receiver for HTTP keeps no connection open. The exporter's own tests silence one.
        if protocol == "grpc":
            front.silence()
            until("a span and a line arrive again", lambda: has_arrived("afterwards"), 60)


def test_rejections_over_grpc_are_counted(start_cluster):
    with GrpcCollector() as collector:
        collector.rejects = 1
        settings = {"OTEL_EXPORTER_OTLP_ENDPOINT": f"http://{HOST}:{collector.server_port}", "OTEL_EXPORTER_OTLP_PROTOCOL": "grpc"}
        # Without OTEL_LOGS_EXPORTER, only audit lines are exported.
        settings |= {"OTEL_EXPORTER_OTLP_COMPRESSION": "gzip", "OTEL_BSP_SCHEDULE_DELAY": "100", "OTEL_BLRP_SCHEDULE_DELAY": "100"}
        cluster = start_cluster(nodes=1, shards=1, gateway_settings=settings)
        for _ in range(50):
            ask(cluster.address, "GET", "/nowhere")
            ask(cluster.gateway.admin, "DELETE", "/v1/calls/endpoints/audited")

        def dropped(sort):
            return metric(cluster.gateway.admin, "berth_telemetry_dropped_total", signal=sort)

        until("all spans are accounted for", lambda: len(collector.spans) + dropped("spans") == 50, 60)
        until("all audit lines are accounted for", lambda: len(collector.lines) + dropped("audit") == 50, 60)
        assert dropped("spans") > 0 and dropped("audit") > 0 and dropped("lines") == 0
