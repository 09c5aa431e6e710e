//! Generates the code for `proto/`. protox parses the files, so a build needs no `protoc`.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

#[allow(clippy::print_stdout, reason = "cargo reads the output of a build script")]
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=proto");
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_imports(true).include_source_info(true).open_file("apache/rocketmq/v2/service.proto")?;
    fs::write(PathBuf::from(env::var("OUT_DIR")?).join("descriptors.bin"), compiler.encode_file_descriptor_set())?;
    let mut config = tonic_prost_build::Config::new();
    // The codec finds the descriptor of a message by its name.
    config.enable_type_names();
    tonic_prost_build::configure()
        .build_transport(false)
        // A body is then a slice of the buffer that it was read into.
        .bytes(".")
        .codec_path("crate::codec::SmallBufferCodec")
        .compile_fds_with_config(compiler.file_descriptor_set(), config)?;
    Ok(())
}
