"""An identity provider and certificates for tests, made with the program openssl. Knows nothing of Kubernetes."""

import base64
import http.server
import json
import ssl
import subprocess
import threading
import time
from pathlib import Path

AUDIENCE = "trial"


def openssl(folder: Path, words: str) -> bytes:
    return subprocess.run(["openssl", *words.split()], cwd=folder, check=True, capture_output=True).stdout


def write_certificates(folder: Path, name: str, days: int = 365) -> None:
    """Writes ca.crt, unless it exists, and tls.crt and tls.key for a name such as DNS:pod or IP:10.0.0.1."""
    request = "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    if not (folder / "ca.crt").exists():
        openssl(folder, f"{request} -x509 -days 3650 -subj /CN=trial-ca -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign")
    (folder / "extensions").write_text(f"subjectAltName={name}\nextendedKeyUsage=serverAuth,clientAuth\n")
    openssl(folder, f"{request} -subj /CN=trial -keyout tls.key -out tls.csr")
    openssl(folder, f"x509 -req -in tls.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days {days} -extfile extensions -out tls.crt")


def encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Issuer(http.server.ThreadingHTTPServer):
    """Serves its description and its keys over HTTPS, with the CA in `folder`. While `is_down`, it answers with 503."""

    def __init__(self, folder: Path, address: str, port: int = 0) -> None:
        write_certificates(folder, f"IP:{address}")
        openssl(folder, "genpkey -algorithm ed25519 -out signing.key")
        # The key itself is the end of its DER form.
        public = encoded(openssl(folder, "pkey -in signing.key -pubout -outform DER")[-32:])
        super().__init__((address, port), Handler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(folder / "tls.crt", folder / "tls.key")
        self.socket = context.wrap_socket(self.socket, server_side=True)
        self.folder, self.url, self.is_down = folder, f"https://{address}:{self.server_port}", False
        self.documents = {
            "/.well-known/openid-configuration": {"issuer": self.url, "jwks_uri": f"{self.url}/keys"},
            "/keys": {"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "1", "x": public}]},
        }
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def token(self, user: str, **claims: object) -> str:
        claims = {"iss": self.url, "aud": AUDIENCE, "sub": user, "exp": int(time.time()) + 7200, **claims}
        signed = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "EdDSA", "kid": "1"}, claims))
        (self.folder / "signed").write_text(signed)
        return f"{signed}.{encoded(openssl(self.folder, 'pkeyutl -sign -rawin -inkey signing.key -in signed'))}"


class Handler(http.server.BaseHTTPRequestHandler):
    server: Issuer

    def do_GET(self) -> None:
        document = self.server.documents.get(self.path)
        if self.server.is_down or not document:
            return self.send_error(503 if self.server.is_down else 404)
        body = json.dumps(document).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *arguments: object) -> None:
        pass
