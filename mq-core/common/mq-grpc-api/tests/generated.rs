//! Generates the code for `proto/`. The result is committed in `src/generated/`, so a build compiles no generator.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

#[test]
fn generated_code_matches_the_proto_files() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    generate(directory.path())?;
    for entry in fs::read_dir(&directory)? {
        let entry = entry?;
        let committed = Path::new("src/generated").join(entry.file_name());
        if env::var_os("BLESS").is_some() {
            fs::copy(entry.path(), &committed)?;
        }
        let is_current = fs::read(&committed)? == fs::read(entry.path())?;
        assert!(is_current, "{} is stale; run `BLESS=1 cargo test -p mq-grpc-api`", committed.display());
    }
    Ok(())
}

/// protox parses the files, so this needs no `protoc`.
fn generate(directory: &Path) -> Result<(), Box<dyn Error>> {
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_imports(true).include_source_info(true).open_file("apache/rocketmq/v2/service.proto")?;
    fs::write(directory.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;
    let mut config = tonic_prost_build::Config::new();
    // The codec finds the descriptor of a message by its name.
    config.enable_type_names();
    tonic_prost_build::configure()
        .out_dir(directory)
        .build_transport(false)
        // A body is then a slice of the buffer that it was read into.
        .bytes(".")
        .codec_path("crate::codec::SmallBufferCodec")
        .compile_fds_with_config(compiler.file_descriptor_set(), config)?;
    Ok(())
}
