//! HTTP/2 clients behind a slow link, at a real port.

use http_body_util::{BodyExt, Empty, Full};
use hyper::client::conn::http2;
use hyper_util::rt::TokioExecutor;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

const ADDRESS: &str = "port:80";
const TIMEOUT: Duration = Duration::from_secs(30);

/// A port that answers `/N` with N kilobytes, and a client.
struct Link {
    seams: Seams,
    sender: http2::SendRequest<Empty<Bytes>>,
    connections: Arc<AtomicI64>,
    /// Ends the traffic from the port to the client, and leaves the connection open.
    freeze: CancellationToken,
    _port: Handle,
}

impl Link {
    /// The client reads this many kilobytes a second. Like curl, it has windows that are larger than the network's buffers.
    async fn open(kilobytes: usize) -> Self {
        let seams = Seams::simulated(1);
        let config = Config {
            connections_max: 4,
            header_timeout: TIMEOUT,
            stall_timeout: TIMEOUT,
            drain_timeout: TIMEOUT,
            tls: None,
        };
        let answer = |request: Request<Incoming>| {
            let kilobytes: usize = request.uri().path()[1..].parse().unwrap();
            std::future::ready(Response::new(Full::new(Bytes::from(vec![b'x'; kilobytes * 1000]))))
        };
        let connections = Arc::<AtomicI64>::default();
        let listener = seams.network.listen(ADDRESS).await.unwrap();
        let settings = config.with_idle_timeout(2 * TIMEOUT);
        let port = serve(listener, settings, &seams, connections.clone(), answer).unwrap();

        let (near, far) = tokio::io::duplex(4096);
        let (mut from_port, mut to_port) = tokio::io::split(seams.network.connect(ADDRESS).await.unwrap());
        let (mut from_client, mut to_client) = tokio::io::split(far);
        let freeze = CancellationToken::new();
        let (spawner, frozen) = (seams.spawner, freeze.clone());
        spawner.spawn(async move { tokio::io::copy(&mut from_client, &mut to_port).await.is_ok() });
        spawner.spawn(async move {
            let mut buffer = vec![0; kilobytes * 1000];
            while let Ok(length @ 1..) = from_port.read(&mut buffer).await {
                if frozen.is_cancelled() {
                    std::future::pending::<()>().await;
                }
                drop(to_client.write_all(&buffer[..length]).await);
                spawner.sleep(Duration::from_secs(1)).await;
            }
            drop(to_client.shutdown().await);
        });

        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(1 << 26).initial_connection_window_size(1 << 26);
        let (sender, connection) = builder.handshake(TokioIo::new(near)).await.unwrap();
        spawner.spawn(connection);
        Self { seams, sender, connections, freeze, _port: port }
    }

    /// Returns whether the whole response has arrived.
    async fn download(&self, kilobytes: usize) -> bool {
        let request = Request::get(format!("http://port/{kilobytes}")).body(Empty::new()).unwrap();
        let Ok(response) = self.sender.clone().send_request(request).await else { return false };
        response.into_body().collect().await.is_ok_and(|body| body.to_bytes().len() == kilobytes * 1000)
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_download_outlasts_pings() {
    assert!(Link::open(2).await.download(1000).await);
}

#[tokio::test(start_paused = true)]
async fn many_slow_downloads_share_a_connection() {
    let link = Link::open(10).await;
    let downloads = futures_util::future::join_all((0..40).map(|_| link.download(200))).await;
    assert_eq!(downloads, [true; 40]);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_answers_no_ping_is_gone() {
    let link = Link::open(100).await;
    assert!(link.download(1).await);
    link.freeze.cancel();

    for (seconds, connections) in [(45, 1), (10, 0)] {
        link.seams.spawner.sleep(Duration::from_secs(seconds)).await;
        assert_eq!(link.connections.load(Ordering::Relaxed), connections);
    }
}
