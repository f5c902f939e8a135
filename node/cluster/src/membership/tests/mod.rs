//! Tests of gossip in one process: by the library over an in-memory network, and by its twin.

mod large;
mod library;
mod machines;
mod refusing;
mod twin;
