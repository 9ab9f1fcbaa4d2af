//! Generates the clients and servers for the files in `proto/`.

/// Files with services; they import the others.
const FILES: &[&str] = &[
    "go_plugin.proto",
    "spire/hostservice/common/metrics/v1/metrics.proto",
    "spire/hostservice/server/agentstore/v1/agentstore.proto",
    "spire/hostservice/server/identityprovider/v1/identityprovider.proto",
    "spire/plugin/agent/keymanager/v1/keymanager.proto",
    "spire/plugin/agent/nodeattestor/v1/nodeattestor.proto",
    "spire/plugin/agent/svidstore/v1/svidstore.proto",
    "spire/plugin/agent/workloadattestor/v1/workloadattestor.proto",
    "spire/plugin/server/bundlepublisher/v1/bundlepublisher.proto",
    "spire/plugin/server/credentialcomposer/v1/credentialcomposer.proto",
    "spire/plugin/server/keymanager/v1/keymanager.proto",
    "spire/plugin/server/nodeattestor/v1/nodeattestor.proto",
    "spire/plugin/server/notifier/v1/notifier.proto",
    "spire/plugin/server/upstreamauthority/v1/upstreamauthority.proto",
    "spire/service/common/config/v1/config.proto",
    "spire/service/private/init/v1/init.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    tonic_prost_build::configure()
        .build_transport(false)
        .btree_map(".")
        .include_file("packages.rs")
        .compile_fds(protox::compile(FILES, ["proto"])?)?;
    Ok(())
}
