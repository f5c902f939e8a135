"""An S3 endpoint that answers every request with an error."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

# The errors quote it, as those of S3 quote an access key or a token.
SECRET = "not-for-the-status"


class Handler(BaseHTTPRequestHandler):
    server: "FailingStorage"

    def refuse(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        status, code = self.server.answer
        body = f"<Error><Code>{code}</Code><AWSAccessKeyId>{SECRET}</AWSAccessKeyId></Error>".encode()
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_GET = do_HEAD = do_POST = do_PUT = refuse

    def log_message(self, *_: object) -> None:
        pass


class FailingStorage(ThreadingHTTPServer):
    def __init__(self, host: str) -> None:
        super().__init__((host, 0), Handler)
        self.answer = 404, "NoSuchBucket"
        self.settings = {
            "BERTH_ARCHIVE__URL": "s3://backups/shop",
            "AWS_ENDPOINT_URL": f"http://{host}:{self.server_port}",
            "AWS_ALLOW_HTTP": "true",
            "AWS_ACCESS_KEY_ID": SECRET,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_REGION": "eu-west-1",
        }
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()
