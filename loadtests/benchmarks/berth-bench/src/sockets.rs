//! Measures the gateway's memory per idle socket, and the rate of writes over sockets against that over HTTP. Both rates come from
//! the same client: a thread per connection, with one command at a time.

use std::fmt::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio_tungstenite::tungstenite::client::{IntoClientRequest, client_with_config};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes, WebSocket};

use crate::client::{self, Connection};
use crate::output::Output;
use crate::processes::{Berth, Programs};
use crate::spread::Spread;
use crate::{Options, machine};

/// The gateway closes a socket after 30 s without an answer to its pings, and idle ones are not read here.
const IDLE_MAX: Duration = Duration::from_secs(25);
const OPENING_THREADS: u32 = 8;

struct Socket(WebSocket<TcpStream>);

pub(crate) fn measure(options: &Options) -> Result<bool> {
    let out = Output::prepare(&options.out)?.work;
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    let mut programs = Programs::find(options)?;
    for limit in ["BERTH_STREAMS_MAX", "BERTH_CONNECTIONS_MAX"] {
        programs.gateway.set_default(limit, (options.idle + 4096).to_string());
    }
    let mut text = format!("{}\n\n", machine::describe(&out)?);
    let berth = Berth::start(&programs, options, &out)?;
    client::create_counters(options.port, options.counters)?;
    let [idle, watching] = memory(&berth, options)?;
    let _ = writeln!(text, "{} sockets take {idle:.1} KiB each, and {watching:.1} KiB with a watch.\n", options.idle);
    text.push_str("| connections | writes/s over HTTP | over sockets | ratio |\n| ---: | ---: | ---: | ---: |\n");
    for &connections in &options.connections {
        let mut rates = [Vec::new(), Vec::new()];
        for round in 0..options.rounds as usize {
            for way in [round % 2, 1 - round % 2] {
                crate::pause(crate::BETWEEN_CASES);
                rates[way].push(rate(options, connections, way == 1)?);
            }
        }
        let [http, sockets] = rates.each_ref().map(|rates| rates.iter().copied());
        let ratio = Spread::of_ratios(sockets.clone(), http.clone());
        if let (Some(http), Some(sockets), Some(ratio)) = (Spread::of(http), Spread::of(sockets), ratio) {
            let _ = writeln!(text, "| {connections} | {http} | {sockets} | {ratio:.2} |");
        }
    }
    crate::write(&out.join("sockets.md"), &text)?;
    println!("{text}\nwritten to {}", out.join("sockets.md").display());
    Ok(true)
}

/// The growth of the gateway in KiB per socket: once they are open, and once each watches one of the counters.
fn memory(berth: &Berth, options: &Options) -> Result<[f64; 2]> {
    let gateway = &berth.processes()[berth.nodes().len()..];
    let (before, begun) = (machine::resident_bytes(gateway)?, crate::now());
    let growth = || anyhow::Ok((machine::resident_bytes(gateway)? - before) / 1024.0 / f64::from(options.idle));
    let open =
        |first| (first..options.idle).step_by(OPENING_THREADS as usize).map(|_| Socket::open(options.port)).collect();
    let mut sockets: Vec<Vec<Socket>> = crate::on_threads(OPENING_THREADS, open)?;
    crate::pause(Duration::from_secs(1));
    let idle = growth()?;
    for (number, socket) in (0..).zip(sockets.iter_mut().flatten()) {
        let watch = json!({ "kind": "counter", "id": format!("bench-{}", number % options.counters) });
        let update = socket.ask(json!({ "id": 1, "watch": watch }).to_string())?;
        ensure!(update.contains("\"version\""), "a watch was answered with {update}");
    }
    ensure!(begun.elapsed() < IDLE_MAX, "opening the sockets took over {IDLE_MAX:?}; lower --idle");
    Ok([idle, growth()?])
}

fn rate(options: &Options, connections: u32, uses_sockets: bool) -> Result<f64> {
    let length = Duration::from_secs(options.seconds.into());
    let write = |thread: u32| {
        let mut socket = uses_sockets.then(|| Socket::open(options.port)).transpose()?;
        let (mut connection, begun, mut sent) = (Connection::open(options.port)?, crate::now(), 0_u32);
        while begun.elapsed() < length {
            sent += 1;
            let counter = (sent * connections + thread).wrapping_mul(2_654_435_761) % options.counters;
            let path = format!("/v1/entities/counter/bench-{counter}/add");
            if let Some(socket) = &mut socket {
                let answer =
                    socket.ask(format!(r#"{{"id":{sent},"method":"POST","path":"{path}","body":{{"by":1}}}}"#))?;
                ensure!(answer.contains("\"status\":200"), "POST {path} over a socket was answered with {answer}");
            } else {
                let (status, answer) = connection.send("POST", &path, r#"{"by":1}"#)?;
                ensure!(status == 200, "POST {path} was answered with {status}: {answer}");
            }
        }
        Ok(f64::from(sent) / begun.elapsed().as_secs_f64())
    };
    Ok(crate::on_threads(connections, write)?.into_iter().sum())
}

impl Socket {
    fn open(port: u16) -> Result<Self> {
        let mut request = format!("ws://127.0.0.1:{port}/v1/socket").into_client_request()?;
        request.headers_mut().insert("sec-websocket-protocol", "berth.1".parse()?);
        let stream = TcpStream::connect(("127.0.0.1", port)).context("cannot connect to the gateway")?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        let config = WebSocketConfig::default().read_buffer_size(2048).write_buffer_size(0);
        let opened = client_with_config(request, stream, Some(config));
        let mut socket = Self(opened.map_err(|error| anyhow::anyhow!("the gateway opens no socket: {error}"))?.0);
        let answer = socket.ask(r#"{"auth":null}"#.to_owned())?;
        ensure!(answer.contains("\"user\""), "a socket's first message was answered with {answer}");
        Ok(socket)
    }

    /// Sends a message, and returns the next one that is neither a mark nor a ping.
    fn ask(&mut self, message: String) -> Result<Utf8Bytes> {
        self.0.send(Message::text(message))?;
        loop {
            let Message::Text(text) = self.0.read()? else { continue };
            if let Some(rest) = text.strip_prefix("{\"mark\"") {
                self.0.send(Message::text(format!("{{\"read\"{rest}")))?;
            } else if !text.starts_with("{\"ping\"") {
                return Ok(text);
            }
        }
    }
}
