//! Checks that the generated gRPC code is that of `gateway/proto`. After a change there, run
//! `BERTH_WRITE_GOLDEN=1 cargo test --workspace --features protobuf-compiler --test protobuf`

#![expect(clippy::disallowed_methods, reason = "these are the files of the repository, not those of a node")]

use std::path::Path;

use protox::prost::Message;
use protox::prost_reflect::prost_types::FileDescriptorSet;

/// Folder of the protobuf files.
const PROTO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../gateway/proto");
/// Folder of the generated code.
const GENERATED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../gateway/core/src/grpc/generated");

fn compiler(with_comments: bool) -> protox::Compiler {
    let mut compiler = protox::Compiler::new([PROTO]).unwrap();
    compiler.include_imports(true).include_source_info(with_comments);
    for file in ["entities", "histories", "feed", "queries", "rollups", "workflows"] {
        compiler.open_file(format!("berth/v1/{file}.proto")).unwrap();
    }
    compiler
}

/// The descriptors for the Rust code, which has the operators from `OPERATOR_IN` on as constants, and the later fields of the feed
/// only in the module `feed`.
fn without_later_additions() -> FileDescriptorSet {
    let mut descriptors = compiler(true).file_descriptor_set();
    let mut enums = descriptors.file.iter_mut().flat_map(|file| &mut file.enum_type);
    let operators = &mut enums.find(|found| found.name() == "Operator").unwrap().value;
    let later = operators.split_off(operators.iter().position(|found| found.name() == "OPERATOR_IN").unwrap());
    assert_eq!(later[0].number(), berth_gateway::grpc::protobuf::OPERATOR_IN);
    for (message, field) in [("FeedPage", "restored_to"), ("FeedEvent", "history")] {
        let mut messages = descriptors.file.iter_mut().flat_map(|file| &mut file.message_type);
        messages.find(|found| found.name() == message).unwrap().field.retain(|found| found.name() != field);
    }
    descriptors
}

fn whole_feed() -> FileDescriptorSet {
    let mut descriptors = compiler(true).file_descriptor_set();
    descriptors.file.retain(|file| file.package() != "berth.v1" || file.name() == "berth/v1/feed.proto");
    descriptors
}

fn code_of(descriptors: FileDescriptorSet) -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    let build = tonic_prost_build::configure().build_transport(false).out_dir(directory.path());
    build.compile_fds(descriptors).unwrap();
    std::fs::read(directory.path().join("berth.v1.rs")).unwrap()
}

#[test]
fn the_generated_code_is_what_the_protobuf_compiles_to() {
    let (code, feed) = (code_of(without_later_additions()), code_of(whole_feed()));
    // The descriptors have no comments, which are for readers of the file itself.
    let descriptors = compiler(false).file_descriptor_set().encode_to_vec();
    for (name, compiled) in [("berth.v1.rs", code), ("feed.rs", feed), ("berth.v1.bin", descriptors)] {
        let path = Path::new(GENERATED).join(name);
        if std::env::var_os("BERTH_WRITE_GOLDEN").is_some() {
            std::fs::write(&path, &compiled).unwrap();
        }
        assert!(std::fs::read(&path).unwrap_or_default() == compiled, "{name} is not what gateway/proto compiles to");
    }
}
