//! Compiles every file in `proto/` and generates what the crate exports: the code, the descriptors,
//! and the list of method paths.
//!
//! The compiler is written in Rust, so a build needs no `protoc`.

use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use prost::Message as _;
use prost_types::FileDescriptorSet;

const ROOT: &str = "proto";

#[allow(
    clippy::disallowed_methods,
    reason = "Cargo speaks to a build script through its environment"
)]
fn main() -> Result<(), Box<dyn Error>> {
    // Watch the files as well as the folder: the modification time of a folder changes only when
    // files are added or removed.
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed={ROOT}");
    let mut protos = Vec::new();
    collect_protos(Path::new(ROOT), &mut protos)?;
    protos.sort();
    for proto in &protos {
        println!("cargo::rerun-if-changed={}", proto.display());
    }

    let descriptors = protox::compile(&protos, [ROOT])?;

    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(
        out_dir.join("descriptors.bin"),
        without_comments(descriptors.clone()).encode_to_vec(),
    )?;
    // For the gRPC reference.
    fs::write(out_dir.join("commented.bin"), descriptors.encode_to_vec())?;
    fs::write(out_dir.join("methods.rs"), method_list(&descriptors)?)?;

    tonic_prost_build::configure()
        // Callers make the connections, with their own TLS.
        .build_transport(false)
        .codec_path("crate::codec::ExactCodec")
        // Ordered maps: equal messages have equal bytes on every node.
        .btree_map(".")
        // Written by hand, so that servers can add entries that are already encoded.
        .extern_path(
            ".spire.api.server.entry.v1.SyncAuthorizedEntriesResponse",
            "crate::sync::SyncAuthorizedEntriesResponse",
        )
        .compile_fds(descriptors)?;

    for item in fs::read_dir(&out_dir)? {
        let path = item?.path();
        if path.extension().is_some_and(|extension| extension == "rs") {
            fs::write(&path, with_default_methods(&fs::read_to_string(&path)?))?;
        }
    }
    Ok(())
}

/// Lets the methods of server traits answer `Unimplemented` by default, so that a new method breaks no
/// outside implementation. tonic's `generate_default_stubs` would also remove the associated types of
/// streams, which such implementations name. So methods that return a stream stay required.
fn with_default_methods(source: &str) -> String {
    // Clients' methods begin with `pub`.
    const METHOD: &str = "\n        async fn ";
    const BODY: &str = r#" { let _ = request; Err(tonic::Status::unimplemented("this server does not have this method")) }"#;
    let mut parts = source.split(METHOD);
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once(';') {
            Some((signature, rest))
                if !signature.contains("Self::") && !signature.contains('{') =>
            {
                result.extend([METHOD, signature, BODY, rest]);
            }
            _ => result.extend([METHOD, part]),
        }
    }
    result
}

fn collect_protos(folder: &Path, protos: &mut Vec<PathBuf>) -> io::Result<()> {
    for item in fs::read_dir(folder)? {
        let path = item?.path();
        if path.is_dir() {
            collect_protos(&path, protos)?;
        } else if path
            .extension()
            .is_some_and(|extension| extension == "proto")
        {
            protos.push(path);
        }
    }
    Ok(())
}

/// Comments are most of a descriptor's size and useless at run time.
fn without_comments(mut descriptors: FileDescriptorSet) -> FileDescriptorSet {
    for file in &mut descriptors.file {
        file.source_code_info = None;
    }
    descriptors
}

/// Source code of `METHODS`: the sorted gRPC paths of all services.
fn method_list(descriptors: &FileDescriptorSet) -> Result<String, Box<dyn Error>> {
    let mut paths = Vec::new();
    for file in &descriptors.file {
        for service in &file.service {
            let service_name = match file.package() {
                "" => service.name().to_owned(),
                package => format!("{package}.{}", service.name()),
            };
            for method in &service.method {
                paths.push(format!("/{service_name}/{}", method.name()));
            }
        }
    }
    paths.sort();

    let mut source = String::from(
        "/// gRPC paths of all methods of all services, `/package.Service/Method`, sorted.\n\
         pub const METHODS: &[&str] = &[\n",
    );
    for path in &paths {
        writeln!(source, "    {path:?},")?;
    }
    source.push_str("];\n");
    Ok(source)
}
