//! Fuzzes the messages of MCP, the arguments of its tools, and the JSON Pointers of `get`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| berth_gateway::fuzz::mcp(data));
