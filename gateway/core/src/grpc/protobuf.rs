//! Messages and service of `gateway/proto`, for the gateway and for Rust clients. The code is generated and committed; the test
//! `the_generated_code_is_what_the_protobuf_compiles_to` verifies and rewrites it.

#![allow(
    missing_debug_implementations,
    unreachable_pub,
    clippy::all,
    clippy::pedantic,
    reason = "generated code has a style of its own"
)]

/// Descriptors of the same messages and service, for reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/berth.v1.bin");

/// The value of `OPERATOR_IN`, for [`FieldCondition::operator`]. It is no variant of [`Operator`], because programs may match
/// that enum exhaustively.
pub const OPERATOR_IN: i32 = 8;
/// Likewise for `OPERATOR_HAS`.
pub const OPERATOR_HAS: i32 = 9;
/// Likewise for `OPERATOR_SEARCH`.
pub const OPERATOR_SEARCH: i32 = 10;

include!("generated/berth.v1.rs");

/// The service `Feed` with all fields of its messages. The types of the same names outside this module lack `restored_to` and
/// `history`, because programs may construct them. Both speak the same protocol.
pub mod feed {
    include!("generated/feed.rs");
}
