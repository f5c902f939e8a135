//! Drives a case with `wrk` and a generated Lua script, and parses the measurements.

use std::fmt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::Options;
use crate::machine::CpuTime;
use crate::report::{Case, Server};

/// One run of one case.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Measured {
    pub(crate) requests_per_second: f64,
    pub(crate) p50_micros: f64,
    pub(crate) p99_micros: f64,
    pub(crate) max_micros: f64,
    /// Answers with a status of 400 or above, failed connections, reads and writes, and time-outs.
    pub(crate) errors: u64,
    /// CPU time of the server's processes per request, in microseconds.
    pub(crate) server_user_micros: f64,
    pub(crate) server_kernel_micros: f64,
}

pub(crate) fn check_installed() -> Result<()> {
    // `wrk -v` exits with 1, so only a failure to start counts.
    match Command::new("wrk").arg("-v").output() {
        Ok(_) => Ok(()),
        Err(_) => bail!("wrk is not installed: it is the Debian package `wrk` (apt-get install wrk)"),
    }
}

pub(crate) fn run(options: &Options, case: Case, connections: u32, server: &[u32], out: &Path) -> Result<Measured> {
    measure(command(options, case, connections, out)?, server)
}

/// Runs a command of [`command`] or [`Load::command`]. `server` has the processes whose CPU time counts.
pub(crate) fn measure(mut command: Command, server: &[u32]) -> Result<Measured> {
    let (output, spent) = CpuTime::during(server, || command.output());
    let output = output.context("cannot run wrk")?;
    let text = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() {
        bail!("wrk failed: {text}{}", String::from_utf8_lossy(&output.stderr));
    }
    parse(&text, spent)
}

/// Writes the script of a case to `out` and returns the `wrk` command that runs it.
pub(crate) fn command(options: &Options, case: Case, connections: u32, out: &Path) -> Result<Command> {
    let port = match case.server() {
        Server::Berth => options.port,
        Server::Constant => options.port + 2,
        Server::Postgres => options.port + 3,
        Server::Pekko => crate::race::pekko_port(options.port, 0),
    };
    load(case, options.counters).command(options, port, connections, out)
}

/// The requests that `wrk` chooses from at random.
pub(crate) struct Load<'a> {
    pub(crate) name: &'a str,
    pub(crate) method: &'a str,
    /// The inside of a Lua string, which may use `number`.
    pub(crate) path: &'a str,
    /// `number` runs from 0 to below this.
    pub(crate) count: u32,
    /// Lua that replaces the function `request`. May be empty.
    pub(crate) keys: &'a str,
}

impl Load<'_> {
    /// Writes the script to `out` and returns the `wrk` command that runs it.
    pub(crate) fn command(&self, options: &Options, port: u16, connections: u32, out: &Path) -> Result<Command> {
        let path = out.join(format!("{}.lua", self.name));
        crate::write(&path, &script(self))?;
        let mut command = Command::new("wrk");
        command
            .arg(format!("-t{}", options.threads.min(connections)))
            .arg(format!("-c{connections}"))
            .arg(format!("-d{}s", options.seconds))
            .args(["--timeout", "10s", "-s"])
            .arg(path)
            .arg(format!("http://127.0.0.1:{port}"));
        Ok(command)
    }
}

/// Adds a new idempotency key after the first line of each request. A key of an earlier run would be replayed instead of written,
/// so keys begin with the time; runs are seconds apart.
const WITH_KEYS: &str = r#"
local without_key, began, sent = request, os.time(), 0

function request()
  local text = without_key()
  local at = text:find("\n", 1, true)
  sent = sent + 1
  return text:sub(1, at) .. "Idempotency-Key: bench-" .. began .. "-" .. seed .. "-" .. sent .. "\r\n" .. text:sub(at + 1)
end
"#;

/// Adds a rising sequence number to each request, with one sender per thread. A thread visits the counters in a fixed, scattered
/// order, so that two of its requests to one counter are far apart and do not overtake each other.
const WITH_SEQUENCES: &str = r#"
local began, sent, stride = os.time(), 0, 7368787

function request()
  sent = sent + 1
  local text = requests[(sent + began + seed * 104729) % count * stride % count + 1]
  local at = text:find("\n", 1, true)
  return text:sub(1, at) .. "Berth-Sequence: bench-" .. seed .. ";n=" .. began .. "-" .. sent .. "\r\n" .. text:sub(at + 1)
end
"#;

fn load(case: Case, counters: u32) -> Load<'static> {
    let (method, path, count) = match case {
        Case::Constant | Case::Reads | Case::PostgresReads | Case::PekkoReads => {
            ("GET", "/v1/entities/counter/bench-\" .. number .. \"", counters)
        }
        Case::Writes | Case::KeyedWrites | Case::SequencedWrites | Case::PostgresWrites | Case::PekkoWrites => {
            ("POST", "/v1/entities/counter/bench-\" .. number .. \"/add", counters)
        }
        Case::Hot | Case::PostgresHot | Case::PekkoHot => ("POST", "/v1/entities/counter/bench-hot/add", 1),
        Case::Messages => unreachable!("messages have a driver of their own"),
    };
    let keys = match case {
        Case::KeyedWrites => WITH_KEYS,
        Case::SequencedWrites => WITH_SEQUENCES,
        _ => "",
    };
    Load { name: case.name(), method, path, count, keys }
}

/// The Lua script formats all requests in advance, so that wrk spends its time on sending and not on Lua.
fn script(load: &Load<'_>) -> String {
    let Load { name, method, path, count, keys } = *load;
    let body = if method == "POST" { "'{\"by\":1}'" } else { "nil" };
    format!(
        r#"-- Made by berth-bench for the case "{name}".
local count = {count}
local requests = {{}}
local threads = 0

function setup(thread)
  threads = threads + 1
  thread:set("seed", threads)
end

function init(args)
  math.randomseed(seed)
  wrk.headers["Content-Type"] = "application/json"
  for number = 0, count - 1 do
    requests[number + 1] = wrk.format("{method}", "{path}", nil, {body})
  end
end

function request()
  return requests[math.random(count)]
end
{keys}
function done(summary, latency, requests)
  local errors = summary.errors
  io.write(string.format(
    "\nBENCH {{\"requests\":%d,\"micros\":%d,\"p50\":%d,\"p99\":%d,\"max\":%d,\"errors\":%d}}\n",
    summary.requests, summary.duration, latency:percentile(50), latency:percentile(99), latency.max,
    errors.connect + errors.read + errors.write + errors.status + errors.timeout))
end
"#
    )
}

fn parse(text: &str, spent: CpuTime) -> Result<Measured> {
    let line = text.lines().find_map(|line| line.strip_prefix("BENCH "));
    let line = line.with_context(|| format!("wrk did not say what it measured: {text}"))?;
    let values: Value = serde_json::from_str(line).with_context(|| format!("wrk wrote {line:?}"))?;
    let number = |name: &str| values[name].as_f64().with_context(|| format!("wrk wrote no {name}: {line:?}"));
    let requests = number("requests")?;
    if requests < 1.0 {
        bail!("not one request was answered");
    }
    Ok(Measured {
        requests_per_second: requests / (number("micros")? / 1e6),
        p50_micros: number("p50")?,
        p99_micros: number("p99")?,
        max_micros: number("max")?,
        errors: values["errors"].as_u64().context("wrk wrote no errors")?,
        server_user_micros: spent.user_seconds * 1e6 / requests,
        server_kernel_micros: spent.kernel_seconds * 1e6 / requests,
    })
}

impl fmt::Display for Measured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>8.0} requests/s, p50 {:>6.0} µs", self.requests_per_second, self.p50_micros)?;
        write!(f, ", p99 {:>6.0} µs, {} errors", self.p99_micros, self.errors)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_script_writes_is_read() {
        let text = "Running 8s test\n\nBENCH {\"requests\":16000,\"micros\":8000000,\"p50\":900,\"p99\":4000,\"max\":9000,\"errors\":3}\n";
        let measured = parse(text, CpuTime { user_seconds: 0.8, kernel_seconds: 0.16 }).unwrap();
        assert_eq!((measured.requests_per_second, measured.errors), (2_000.0, 3));
        assert_eq!((measured.server_user_micros, measured.server_kernel_micros), (50.0, 10.0));
    }

    #[test]
    fn a_run_without_answers_or_without_figures_is_an_error() {
        let spent = CpuTime { user_seconds: 0.0, kernel_seconds: 0.0 };
        let none = "BENCH {\"requests\":0,\"micros\":8000000,\"p50\":0,\"p99\":0,\"max\":0,\"errors\":64}";
        assert!(parse(none, spent).is_err());
        assert!(parse("unable to connect", spent).is_err());
    }

    #[test]
    fn each_case_asks_for_what_it_is_named_after() {
        let script = |case, counters| script(&load(case, counters));
        assert!(
            script(Case::Reads, 7)
                .contains("wrk.format(\"GET\", \"/v1/entities/counter/bench-\" .. number .. \"\", nil, nil)")
        );
        assert!(script(Case::Writes, 7).contains("bench-\" .. number .. \"/add\", nil, '{\"by\":1}')"));
        assert_eq!(
            [Case::Writes, Case::KeyedWrites].map(|case| script(case, 7).contains("Idempotency-Key")),
            [false, true]
        );
        assert!(script(Case::Hot, 7).contains("local count = 1\n"));
    }
}
