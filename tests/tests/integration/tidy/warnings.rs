//! Every warning or error that can repeat belongs to a condition. A file that logs one either raises
//! a condition itself, or is listed here.

use anyhow::ensure;
use chancery_conditions::catalogue::{of_agent, of_server};
use chancery_tests::cluster::root;

use super::{ends_with, files};

/// Logged once for each start, stop or command of an administrator.
const ONCE: &str = "
    lib/client/src/used.rs agent/src/cli/run.rs agent/src/lock.rs agent/src/svid_store/written.rs
    agent/src/workload/mod.rs agent/src/workload/socket.rs lib/client/src/attest/files.rs
    lib/client/src/attest/tpm_devid/device.rs lib/client/src/attest/x509pop.rs lib/base/src/process.rs
    lib/base/src/service_manager.rs lib/client/src/state.rs hsm/src/pkcs11/mod.rs node/cluster/src/disk/reserve.rs
    node/cluster/src/lib.rs node/cluster/src/membership.rs node/src/app/ca_keys.rs node/src/app/data_dir.rs
    node/src/app/faults.rs node/src/app/founding.rs node/src/app/joining.rs node/src/app/own_files.rs
    node/src/app/recovery.rs node/src/backup/migration.rs
    node/services/admin/src/keys.rs node/services/spire/src/trust_domain.rs
    node/transport/src/limits.rs node/web/src/acme/store.rs raft-store/src/log/mod.rs
    raft-store/src/store/tail.rs node/cluster/src/stateful_set.rs node/attest/src/aws_iid/endpoints.rs";

/// About one request, whose caller receives the error. Any client could cause such a condition.
const OF_A_REQUEST: &str = "
    agent/src/workload/broker/endpoint.rs agent/src/workload/broker/mod.rs node/attest/src/x509pop/selectors.rs
    agent/src/workload/unregistered.rs agent/src/workload/index.rs agent/src/workload/socket_server.rs
    node/admission/src/authz/authorized_call.rs node/admission/src/authz/denial.rs node/admission/src/authz/layer.rs node/admission/src/ratelimit/mod.rs
    node/services/spire/src/agent/attest.rs node/services/common/src/batch.rs node/admission/src/gate.rs
    node/services/common/src/status.rs node/audit/src/refusals.rs node/services/spire/src/agent/first_use.rs";

/// Conditions that other code raises for the same cause.
const COVERED: &[(&str, &str)] = &[
    ("authority_unreadable", "lib/client/src/wire.rs lib/tls/src/roots_file.rs"),
    ("clock_wrong", "node/cluster/src/time.rs"),
    (
        "cluster_call_failing",
        "agent/src/attest/mod.rs agent/src/attest/source.rs agent/src/manager/agent/unknown_servers.rs
         lib/client/src/attest/http_challenge.rs lib/client/src/missed_roots.rs lib/client/src/servers/stolen.rs",
    ),
    (
        "data_dir_outdated",
        "node/cluster/src/catch_up.rs node/cluster/src/rollback.rs node/src/app/catching_up.rs",
    ),
    ("disk_full", "node/cluster/src/disk/gate.rs node/cluster/src/disk/mod.rs"),
    ("entry_invalid", "agent/src/manager/registry.rs"),
    (
        "intermediate_renewal_failing",
        "node/issuance/src/authority/intermediate/mod.rs node/issuance/src/authority/intermediate/peer.rs",
    ),
    (
        "keys_unusable",
        "hsm/src/pkcs11/awaited.rs hsm/src/pkcs11/login.rs hsm/src/pkcs11/module.rs hsm/src/pkcs11/token.rs
         hsm/src/pkcs11/worker.rs node/issuance/src/authority/logins.rs",
    ),
    ("not_issuing", "node/cluster/src/status.rs node/src/health/service.rs"),
    ("open_files_low", "raft-store/src/log/durable.rs"),
    ("parent_locked_out", "node/issuance/src/upstream/parent/identity/direct/vouching.rs"),
    ("plugin_fails", "lib/plugin/src/instance.rs lib/plugin/src/output.rs"),
    ("quorum_lost", "node/cluster/src/timers.rs"),
    ("rotation_failing", "hsm/src/pkcs11/objects.rs"),
    ("state_not_saved", "agent/src/manager/agent/renewal.rs agent/src/earlier_roots.rs lib/client/src/lasting_key.rs"),
    ("stolen_server", "node/services/lock/src/server/member.rs"),
    ("svids_not_cached", "agent/src/manager/restart_file.rs"),
    ("voter_missing", "node/cluster/src/formation.rs"),
    (
        "workload_attestor_failing",
        "agent/src/workload/delegated.rs agent/src/workload/workloads.rs",
    ),
];

#[test]
fn warnings_that_can_repeat_belong_to_a_condition() -> anyhow::Result<()> {
    for (name, _) in COVERED {
        let mut kinds = of_server().chain(of_agent());
        ensure!(
            kinds.any(|kind| kind.name == *name),
            "{name} is no condition"
        );
    }
    let lists = COVERED
        .iter()
        .map(|(_, files)| *files)
        .chain([ONCE, OF_A_REQUEST]);
    let listed: Vec<_> = lists
        .flat_map(str::split_whitespace)
        .map(|file| root().join(file))
        .collect();
    let tools = ["tests", "loadtest"].map(|folder| root().join(folder));
    for path in files()?.iter().filter(|path| ends_with(path, &["rs"])) {
        let text = std::fs::read_to_string(path)?;
        let code = text
            .split("#[cfg(test)]\nmod tests {")
            .next()
            .unwrap_or_default();
        let warns = code.contains("warn!(") || code.contains("error!(");
        let raises = [
            "chancery_conditions",
            "crate::catalogue",
            "note_accept_error",
        ]
        .iter()
        .any(|name| code.contains(name));
        ensure!(
            !warns || raises || listed.contains(path) || tools.iter().any(|f| path.starts_with(f)),
            "{} logs a warning; raise a condition there, or list the file in this test",
            path.display()
        );
    }
    let gone = listed.iter().find(|path| !path.exists());
    ensure!(gone.is_none(), "{gone:?} does not exist");
    Ok(())
}
