//! Opens data that released versions wrote. `docs/contributing/releasing.md` names the commit of
//! each released feature level.

mod releases;

use std::fs::File;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use chancery_raft_store::command::{FEATURE_LEVEL, OLDEST_LEVEL};
use chancery_raft_store::model::Cluster;
use chancery_raft_store::store::rocks::RocksStore;
use chancery_raft_store::store::{Batch, Column, Durability, Reader as _, Store as _};
use chancery_raft_store::view::{Table, meta};
use chancery_tests::cluster::{LIMIT, Ports, bin_dir, eventually, root, text};
use chancery_tests::faults;
use prost::Message as _;
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Content of an archive in `tests/samples`: the data of a one-node cluster.
struct Sample {
    archive: &'static str,
    /// The node's own peer address, as recorded in its state.
    peer: &'static str,
    cluster: &'static str,
    applied: u64,
    entries: &'static [&'static str],
    /// Entries that the server created itself, for join tokens with a SPIFFE ID.
    aliases: usize,
    /// Trust domain of its federated bundle, if it has a backup.
    federated: &'static str,
    /// Time of writing, in Unix seconds; its certificates were valid then.
    written: u64,
    keys: &'static str,
}

/// Written by the last version without feature levels (commit `72712cf`), with keys in memory.
const LEVEL_0: Sample = Sample {
    archive: "level-0.tar.gz",
    peer: "127.0.0.1:19732",
    cluster: "0ac801ca-692f-46e7-be17-eec835bb60d6",
    applied: 17,
    entries: &["stored-1", "stored-2", "stored-4", "stored-5"],
    aliases: 1,
    federated: "",
    written: 1_795_697_400,
    keys: "backend = \"memory\"",
};

/// Also has sealed keys, a backup, and the state of an agent that attested with a join token.
const LEVEL_6: Sample = Sample {
    archive: "level-6.tar.gz",
    peer: "127.0.0.1:19741",
    cluster: "439da73e-8694-4bad-a056-dde1cdba82f6",
    applied: 21,
    entries: &["db", "fed", "web"],
    aliases: 1,
    federated: "partner.example",
    written: 1_797_904_700,
    keys: "backend = \"disk\"\n[keys.disk]\ndirectory = \"@/keys\"\npassphrase_file = \"@/passphrase\"",
};

/// Like [`LEVEL_6`], with feature level 7.
const LEVEL_7: Sample = Sample {
    archive: "level-7.tar.gz",
    peer: "127.0.0.1:19743",
    cluster: "8c1dfed3-af5c-4b8f-bca4-3affdf15989a",
    applied: 18,
    entries: &["db", "fed", "web"],
    aliases: 1,
    federated: "partner.example",
    written: 1_797_929_728,
    keys: LEVEL_6.keys,
};

/// Like [`LEVEL_6`], with feature level 8.
const LEVEL_8: Sample = Sample {
    archive: "level-8.tar.gz",
    peer: "127.0.0.1:19745",
    cluster: "92956ed6-bf24-437c-aa89-205fbfdeb303",
    applied: 18,
    entries: &["db", "fed", "web"],
    aliases: 1,
    federated: "partner.example",
    written: 1_797_946_363,
    keys: LEVEL_6.keys,
};

/// Like [`LEVEL_6`], with feature level 9.
const LEVEL_9: Sample = Sample {
    archive: "level-9.tar.gz",
    peer: "127.0.0.1:19747",
    cluster: "c6223692-5840-49c6-87c9-dfc6cc259a63",
    applied: 18,
    entries: &["db", "fed", "web"],
    aliases: 1,
    federated: "partner.example",
    written: 1_798_229_658,
    keys: LEVEL_6.keys,
};

/// Like [`LEVEL_6`], with feature level 10, WIT and WAG authorities, and a swarm with a revoked task.
const LEVEL_10: Sample = Sample {
    archive: "level-10.tar.gz",
    peer: "127.0.0.1:19749",
    cluster: "a26966fd-344b-447d-8215-f719d90ee44c",
    applied: 32,
    entries: &["db", "fed", "web"],
    aliases: 1,
    federated: "other.org",
    written: 1_798_238_972,
    keys: "backend = \"disk\"\n[keys.disk]\ndirectory = \"@/keys\"\npassphrase_file = \"@/passphrase\"\n\
           [issuance]\nenable_wit_svids = true\nenable_wags = true\njwt_issuer = \"https://oidc.example.org\"",
};

/// Like [`LEVEL_10`], with feature level 11. Its swarm requires bound proofs, and the revocation of a
/// second task is withdrawn.
const LEVEL_11: Sample = Sample {
    archive: "level-11.tar.gz",
    peer: "127.0.0.1:19751",
    cluster: "ab7d2725-3e28-4bf7-864c-50e837c63955",
    applied: 30,
    written: 1_798_286_937,
    ..LEVEL_10
};

/// Like [`LEVEL_10`], with feature level 12, an audit log and its checkpoints, and no revocations.
const LEVEL_12: Sample = Sample {
    archive: "level-12.tar.gz",
    peer: "127.0.0.1:19753",
    cluster: "5feb757a-5c1f-4665-b121-bd60bf88403a",
    applied: 26,
    written: 1_798_320_620,
    ..LEVEL_10
};

/// Like [`LEVEL_12`], with feature level 13, two departments and a role binding.
const LEVEL_13: Sample = Sample {
    archive: "level-13.tar.gz",
    peer: "127.0.0.1:19755",
    cluster: "69ab5572-cc5e-4cfd-9a60-29c6a5635423",
    applied: 30,
    written: 1_798_332_913,
    ..LEVEL_10
};

/// Like [`LEVEL_13`], with feature level 14.
const LEVEL_14: Sample = Sample {
    archive: "level-14.tar.gz",
    peer: "127.0.0.1:19757",
    cluster: "28c0259f-80c9-40fb-b359-447489d49e52",
    applied: 30,
    written: 1_798_352_317,
    ..LEVEL_10
};

/// Like [`LEVEL_12`], with feature level 15. Its entries, swarm, department and role binding are in a set.
const LEVEL_15: Sample = Sample {
    archive: "level-15.tar.gz",
    peer: "127.0.0.1:19759",
    cluster: "a3d05aef-4b5c-487d-99e0-738e8319a9c9",
    applied: 22,
    written: 1_798_402_251,
    ..LEVEL_10
};

/// Like [`LEVEL_15`], with feature level 16. Its swarm has access tokens, users, and a revoked user.
const LEVEL_16: Sample = Sample {
    archive: "level-16.tar.gz",
    peer: "127.0.0.1:19761",
    cluster: "5390cff9-c439-44bf-8a9a-ba25f5f6bae8",
    applied: 28,
    written: 1_798_423_360,
    ..LEVEL_10
};

/// Like [`LEVEL_12`], with feature level 17. Its agent may return, its department has a policy, and its swarm
/// names users by another claim.
const LEVEL_17: Sample = Sample {
    archive: "level-17.tar.gz",
    peer: "127.0.0.1:19763",
    cluster: "b6f21320-2349-4dee-99cf-481385ecf7b5",
    applied: 29,
    written: 1_798_594_052,
    ..LEVEL_10
};

/// Like [`LEVEL_17`], with feature level 18. A signing request needs an HSM, so its stored forms are in
/// `raft-store/tests/samples`.
const LEVEL_18: Sample = Sample {
    archive: "level-18.tar.gz",
    peer: "127.0.0.1:19773",
    cluster: "3f3fb72d-3979-4469-9494-fd23b39e8116",
    applied: 29,
    written: 1_798_611_576,
    ..LEVEL_10
};

/// Like [`LEVEL_18`], with feature level 19, an invitation, and an invited administrator.
const LEVEL_19: Sample = Sample {
    archive: "level-19.tar.gz",
    peer: "127.0.0.1:19775",
    cluster: "3303fd28-dad6-4461-887b-96362fbd0c37",
    applied: 27,
    written: 1_798_621_474,
    ..LEVEL_10
};

/// Like [`LEVEL_6`], with feature level 20, a lock of `db` and a rekey of `web`.
const LEVEL_20: Sample = Sample {
    archive: "level-20.tar.gz",
    peer: "127.0.0.1:19777",
    cluster: "f83fec37-9eb3-4256-9b07-755eda19e432",
    applied: 27,
    written: 1_798_668_284,
    ..LEVEL_10
};

/// Like [`LEVEL_6`], with feature level 21: the log has an attestation without proof of the key.
const LEVEL_21: Sample = Sample {
    archive: "level-21.tar.gz",
    peer: "127.0.0.1:19779",
    cluster: "e09fdea8-e0bf-467c-a012-3b6d190d3cbc",
    applied: 22,
    written: 1_798_710_521,
    keys: LEVEL_6.keys,
    ..LEVEL_10
};

/// Like [`LEVEL_6`], with feature level 22: a renewal names its caller, and an invitation has enrolled three servers.
const LEVEL_22: Sample = Sample {
    archive: "level-22.tar.gz",
    peer: "127.0.0.1:19781",
    cluster: "4b3fc9f7-3749-4805-8709-5953b540a981",
    applied: 25,
    aliases: 4,
    written: 1_798_723_561,
    keys: LEVEL_6.keys,
    ..LEVEL_10
};

/// Like [`LEVEL_6`], with feature level 23: a lock of `db` for two days, an undone jump of the date, and a
/// retained server SVID.
const LEVEL_23: Sample = Sample {
    archive: "level-23.tar.gz",
    peer: "127.0.0.1:19783",
    cluster: "9ce3dfec-89ad-4d21-a2e5-6b28c6ea97b6",
    applied: 23,
    written: 1_798_877_098,
    ..LEVEL_6
};

/// Like [`LEVEL_6`], with feature level 24: the lock of an evicted host, which has closed its invitation and its name.
const LEVEL_24: Sample = Sample {
    archive: "level-24.tar.gz",
    peer: "127.0.0.1:19793",
    cluster: "464b3f58-02fe-40fc-95d9-bbe55b1ea96a",
    applied: 26,
    written: 1_798_891_038,
    ..LEVEL_6
};

/// A process that is killed on drop.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A sample in a folder of its own, with the clock set to its time of writing.
struct Opened<'a> {
    sample: &'a Sample,
    home: tempfile::TempDir,
    api: std::net::SocketAddr,
    clock: Vec<(String, String)>,
    /// The state records a fixed peer address, so only one test at a time opens a sample.
    _address: File,
    _ports: Ports,
}

impl<'a> Opened<'a> {
    fn unpack(sample: &'a Sample) -> anyhow::Result<Self> {
        let address = std::env::temp_dir().join(format!("chancery-test-{}", sample.archive));
        let address = File::create(address)?;
        flock(&address, FlockOperation::LockExclusive)?;
        let home = tempfile::tempdir()?;
        let archive = root().join("tests/samples").join(sample.archive);
        let mut tar = Command::new("tar");
        run(tar.arg("-xzf").arg(archive).arg("-C").arg(home.path()))?;
        let clock = faults::clock::environment_at(
            home.path(),
            SystemTime::UNIX_EPOCH + Duration::from_secs(sample.written),
        )?;
        let ports = Ports::reserve()?;
        let api = std::net::SocketAddr::from(([127, 0, 0, 1], ports.first()));
        let (here, peer) = (home.path().display().to_string(), sample.peer);
        let keys = sample.keys.replace('@', &here);
        std::fs::write(
            home.path().join("chancery.toml"),
            format!(
                "trust_domain = \"example.org\"\ndata_dir = \"{here}/data\"\n\
                 [api]\naddress = \"{api}\"\nadmin_socket = \"{here}/api.sock\"\n\
                 [peer]\naddress = \"{peer}\"\n[cluster]\npeers = [\"{peer}\"]\n[keys]\n{keys}\n"
            ),
        )?;
        Ok(Self {
            sample,
            home,
            api,
            clock,
            _address: address,
            _ports: ports,
        })
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.home.path().join(name)
    }

    fn program(&self, name: &str) -> anyhow::Result<Command> {
        let mut command = Command::new(bin_dir()?.join(name));
        command.envs(self.clock.iter().map(|(name, value)| (name, value)));
        Ok(command)
    }

    fn start(&self, program: &str, config: &str) -> anyhow::Result<Process> {
        let log = File::create(self.path(&format!("{program}.log")))?;
        let mut command = self.program(program)?;
        let words: &[&str] = match program {
            "chancery" => &["server", "run", "-config"],
            _ => &["run", "-config"],
        };
        command
            .args(words)
            .arg(self.path(config))
            .env("CHANCERY_FAULT_LEVEL_OFFERED_MS", "1000")
            .stderr(log)
            .stdout(Stdio::null());
        Ok(Process(command.spawn()?))
    }

    fn log(&self, program: &str) -> String {
        std::fs::read_to_string(self.path(&format!("{program}.log"))).unwrap_or_default()
    }

    fn cli(&self, words: &[&str]) -> anyhow::Result<Value> {
        let mut command = self.program("chancery")?;
        command
            .args(words)
            .args(["-output", "json", "-socketPath"])
            .arg(self.path("api.sock"));
        Ok(serde_json::from_slice(&run(&mut command)?)?)
    }

    /// Starts the server and waits until it is ready; returns its status.
    async fn serve(&self) -> anyhow::Result<(Process, Value)> {
        let server = self.start("chancery", "chancery.toml")?;
        let status = eventually("a node that is ready", LIMIT, || async {
            let status = self.cli(&["cluster", "status"])?;
            Ok((status["ready"] == true).then_some(status))
        })
        .await
        .with_context(|| self.log("chancery"))?;
        Ok((server, status))
    }

    /// Replaces the data directory with the content of the backup. An audit log stays.
    fn restore(&self) -> anyhow::Result<()> {
        std::fs::rename(self.path("data"), self.path("former"))?;
        if self.path("former/audit").exists() {
            std::fs::create_dir(self.path("data"))?;
            std::fs::rename(self.path("former/audit"), self.path("data/audit"))?;
        }
        let mut restore = self.program("chancery")?;
        restore
            .args(["backup", "restore", "-acceptIncompleteLog", "-config"])
            .arg(self.path("chancery.toml"))
            .arg("-file")
            .arg(self.path("backup"));
        run(&mut restore).map(drop)
    }

    /// Checks that exactly the sample's entries exist.
    fn check_entries(&self) -> anyhow::Result<()> {
        let shown = self.cli(&["entry", "show"])?;
        let entries = shown["entries"].as_array().context("entries")?;
        let ids: Vec<_> = entries.iter().filter_map(|e| e["id"].as_str()).collect();
        for id in self.sample.entries {
            ensure!(ids.contains(id), "{id} is missing from {ids:?}");
        }
        let expected = self.sample.entries.len() + self.sample.aliases;
        ensure!(ids.len() == expected, "{ids:?}");
        Ok(())
    }
}

fn run(command: &mut Command) -> anyhow::Result<Vec<u8>> {
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?}: {}", text(&output));
    Ok(output.stdout)
}

async fn serves_all(sample: &Sample) -> anyhow::Result<()> {
    let opened = Opened::unpack(sample)?;
    let (_server, status) = opened.serve().await?;
    ensure!(status["cluster_id"] == sample.cluster, "{status}");
    let applied = status["members"][0]["applied_index"].as_u64();
    ensure!(applied > Some(sample.applied), "{status}");
    opened.check_entries()?;
    // The server accepts writes, and this version's commands once every member supports them.
    opened.cli(&["token", "generate"])?;
    eventually("the feature level", LIMIT, || async {
        let level = opened.cli(&["cluster", "status"])?["feature_level"].as_u64();
        Ok((level == Some(u64::from(FEATURE_LEVEL))).then_some(()))
    })
    .await?;
    opened.cli(&["cluster", "token"])?;
    Ok(())
}

#[test]
fn server_run_data_of_a_newer_level_names_the_level_and_not_rejoin() -> anyhow::Result<()> {
    let opened = Opened::unpack(&LEVEL_16)?;
    {
        let store = RocksStore::open(&opened.path("data/store"))?;
        let key = Table::Meta.key(meta::CLUSTER);
        let row = store.get(Column::StateA, &key)?.context("no cluster")?;
        let mut cluster = Cluster::decode(row.as_slice())?;
        cluster.feature_level = FEATURE_LEVEL + 1;
        let mut batch = Batch::default();
        batch.put(Column::StateA, key, cluster.encode_to_vec());
        batch.put(Column::StateA, [0xfe, 1], "row of a newer table");
        store.write(batch, Durability::Synced)?;
    }
    let mut server = opened.program("chancery")?;
    server.args(["server", "run", "-config"]);
    let said = text(&server.arg(opened.path("chancery.toml")).output()?);
    ensure!(said.contains("start the newer version again"), "{said}");
    ensure!(!said.contains("rejoin"), "{said}");
    Ok(())
}

#[tokio::test]
async fn server_run_level_0_data_serves_all_entries() -> anyhow::Result<()> {
    serves_all(&LEVEL_0).await
}

#[tokio::test]
async fn server_run_level_6_data_serves_all_entries() -> anyhow::Result<()> {
    serves_all(&LEVEL_6).await
}

#[tokio::test]
async fn server_run_level_7_data_serves_all_entries() -> anyhow::Result<()> {
    serves_all(&LEVEL_7).await
}

#[tokio::test]
async fn server_run_level_8_data_serves_all_entries() -> anyhow::Result<()> {
    serves_all(&LEVEL_8).await
}

#[tokio::test]
async fn server_run_level_9_data_serves_all_entries() -> anyhow::Result<()> {
    serves_all(&LEVEL_9).await
}

#[tokio::test]
async fn server_run_level_10_data_serves_all_entries() -> anyhow::Result<()> {
    serves_all(&LEVEL_10).await
}

#[tokio::test]
async fn swarm_show_level_10_data_and_backup_keep_template_and_revocation() -> anyhow::Result<()> {
    for from_backup in [false, true] {
        let opened = Opened::unpack(&LEVEL_10)?;
        if from_backup {
            opened.restore()?;
        }
        let (_server, _) = opened.serve().await?;
        let swarm = opened.cli(&["swarm", "show", "research"])?;
        ensure!(swarm["template"]["scopes"][1] == "write", "{swarm}");
        let revoked = &swarm["revocations"][0]["id"];
        ensure!(
            revoked == "spiffe://example.org/swarm/research/t1",
            "{swarm}"
        );
        let keys = opened.cli(&["swarm", "jwks", "research"])?.to_string();
        ensure!(keys.contains("lqhkY5dBAGMOC4KO1Aave6MNpsiEWRth"), "{keys}");
    }
    Ok(())
}

#[tokio::test]
async fn server_run_level_11_data_serves_all_entries() -> anyhow::Result<()> {
    serves_all(&LEVEL_11).await
}

#[tokio::test]
async fn swarm_show_level_11_data_keeps_withdrawal_and_bound_proofs() -> anyhow::Result<()> {
    let opened = Opened::unpack(&LEVEL_11)?;
    let (_server, _) = opened.serve().await?;
    eventually("the upgrade action for the swarm", LIMIT, || async {
        let actions = opened.cli(&["cluster", "status"])?["upgrade_actions"].to_string();
        Ok(actions.contains("research; replace them").then_some(()))
    })
    .await?;
    let swarm = opened.cli(&["swarm", "show", "research"])?;
    ensure!(swarm["template"]["require_bound_proofs"] == true, "{swarm}");
    let revoked = swarm["revocations"].to_string();
    ensure!(
        revoked.contains("/t1") && !revoked.contains("/t2"),
        "{swarm}"
    );
    Ok(())
}

#[tokio::test]
async fn server_run_level_12_data_serves_all_entries() -> anyhow::Result<()> {
    serves_all(&LEVEL_12).await
}

#[tokio::test]
async fn audit_verify_level_12_data_and_backup_continue_the_log() -> anyhow::Result<()> {
    for from_backup in [false, true] {
        let opened = Opened::unpack(&LEVEL_12)?;
        if from_backup {
            opened.restore()?;
        }
        let (server, _) = opened.serve().await?;
        let created = opened.cli(&["audit", "search", "-entry", "web", "-log", "admin"])?;
        ensure!(created["actor"] == "uid:0", "{created}");
        let create =
            "entry create -entryID later -node -spiffeID spiffe://example.org/later -selector a:b";
        opened.cli(&create.split(' ').collect::<Vec<_>>())?;
        let later = opened.cli(&["audit", "search", "-entry", "later"])?;
        ensure!(later["action"] == "created", "{later}");
        drop(server);
        let mut verify = opened.program("chancery")?;
        run(verify
            .args(["audit", "verify"])
            .arg(opened.path("data/audit")))?;
    }
    Ok(())
}

#[tokio::test]
async fn server_run_level_13_data_and_backup_keep_departments_and_roles() -> anyhow::Result<()> {
    serves_all(&LEVEL_13).await?;
    restores_all(&LEVEL_13).await?;
    for from_backup in [false, true] {
        let opened = Opened::unpack(&LEVEL_13)?;
        if from_backup {
            opened.restore()?;
        }
        let (_server, _) = opened.serve().await?;
        let listed = opened.cli(&["department", "list"])?;
        let (lab, payments) = (&listed["departments"][0], &listed["departments"][1]);
        ensure!(
            lab["suspended"] == true && payments["limits"]["max_entries"] == 7,
            "{listed}"
        );
        let roles = opened.cli(&["role", "list"])?;
        ensure!(roles["bindings"][0]["role"] == "editor", "{roles}");
    }
    Ok(())
}

#[tokio::test]
async fn server_run_level_14_data_and_backup_serve_all_entries() -> anyhow::Result<()> {
    serves_all(&LEVEL_14).await?;
    restores_all(&LEVEL_14).await
}

#[tokio::test]
async fn server_run_level_15_data_and_backup_serve_all_entries() -> anyhow::Result<()> {
    serves_all(&LEVEL_15).await?;
    restores_all(&LEVEL_15).await
}

#[tokio::test]
async fn server_run_level_16_data_and_backup_keep_users() -> anyhow::Result<()> {
    serves_all(&LEVEL_16).await?;
    restores_all(&LEVEL_16).await?;
    let opened = Opened::unpack(&LEVEL_16)?;
    let (_server, _) = opened.serve().await?;
    let swarm = opened.cli(&["swarm", "show", "research"])?;
    ensure!(
        swarm["template"]["users"]["scopes"][0] == "publish",
        "{swarm}"
    );
    opened
        .cli(&["swarm", "unrevoke", "research", "-user", "alice"])
        .map(drop)
}

#[tokio::test]
async fn server_run_level_17_data_backup_and_agent_keep_everything() -> anyhow::Result<()> {
    serves_all(&LEVEL_17).await?;
    restores_all(&LEVEL_17).await?;
    agent_keeps_its_identity(&LEVEL_17).await?;
    let opened = Opened::unpack(&LEVEL_17)?;
    let (_server, _) = opened.serve().await?;
    let department = opened.cli(&["department", "show", "payments"])?;
    ensure!(
        department["limits"]["policy"]["required_selectors"][0] == "k8s:ns:payments",
        "{department}"
    );
    let swarm = opened.cli(&["swarm", "show", "research"])?;
    ensure!(swarm["template"]["users"]["claim"] == "oid", "{swarm}");
    Ok(())
}

async fn restores_all(sample: &Sample) -> anyhow::Result<()> {
    let opened = Opened::unpack(sample)?;
    opened.restore()?;
    let (_server, status) = opened.serve().await?;
    ensure!(status["cluster_id"] != sample.cluster, "{status}");
    opened.check_entries()?;
    let bundles = opened.cli(&["bundle", "list"])?.to_string();
    ensure!(bundles.contains(sample.federated), "{bundles}");
    Ok(())
}

#[tokio::test]
async fn backup_restore_level_6_file_restores_all_entries() -> anyhow::Result<()> {
    restores_all(&LEVEL_6).await
}

#[tokio::test]
async fn backup_restore_level_7_file_restores_all_entries() -> anyhow::Result<()> {
    restores_all(&LEVEL_7).await
}

#[tokio::test]
async fn backup_restore_level_8_file_restores_all_entries() -> anyhow::Result<()> {
    restores_all(&LEVEL_8).await
}

#[tokio::test]
async fn backup_restore_level_9_file_restores_all_entries() -> anyhow::Result<()> {
    restores_all(&LEVEL_9).await
}

#[tokio::test]
async fn backup_restore_level_10_file_restores_all_entries() -> anyhow::Result<()> {
    restores_all(&LEVEL_10).await
}

#[tokio::test]
async fn backup_restore_level_11_file_restores_all_entries() -> anyhow::Result<()> {
    restores_all(&LEVEL_11).await
}

#[tokio::test]
async fn backup_restore_level_12_file_restores_all_entries() -> anyhow::Result<()> {
    restores_all(&LEVEL_12).await
}

#[tokio::test]
async fn backup_restore_file_from_before_the_audit_log_receives_a_later_lock() -> anyhow::Result<()>
{
    const LOCKED: &str = "spiffe://example.org/stolen";
    for sample in [&LEVEL_6, &LEVEL_10] {
        let opened = Opened::unpack(sample)?;
        let (mut server, _) = opened.serve().await?;
        opened.cli(&["lock", "-unknown", "-spiffeID", LOCKED, "-reason", "stolen"])?;
        // A server signs its log when it stops.
        kill_process(Pid::from_child(&server.0), Signal::TERM)?;
        server.0.wait()?;
        let (config, backup) = (opened.path("chancery.toml"), opened.path("backup"));
        let mut set_aside = opened.program("chancery")?;
        set_aside.args(["cluster", "rejoin", "-yes", "-config"]);
        run(set_aside.arg(&config))?;
        let mut restore = opened.program("chancery")?;
        restore
            .args(["backup", "restore", "-acceptIncompleteLog", "-config"])
            .arg(config);
        run(restore.arg("-file").arg(backup))?;

        let (_server, _) = opened.serve().await?;
        let locks = opened.cli(&["lock", "list"])?.to_string();
        ensure!(locks.contains(LOCKED), "{}: {locks}", sample.archive);
    }
    Ok(())
}

async fn agent_keeps_its_identity(sample: &Sample) -> anyhow::Result<()> {
    let opened = Opened::unpack(sample)?;
    let agents = |opened: &Opened<'_>| opened.cli(&["agent", "list"]);
    let (_server, _) = opened.serve().await?;
    let before = agents(&opened)?;
    let (here, api) = (opened.home.path().display(), opened.api);
    // Without a join token, the agent could not attest if it lost its state.
    std::fs::write(
        opened.path("agent.toml"),
        format!(
            "trust_domain = \"example.org\"\nservers = [\"{api}\"]\ntrust_bundle_path = \"{here}/bundle.pem\"\n\
             data_dir = \"{here}/agent\"\nsocket_path = \"{here}/public/api.sock\"\n"
        ),
    )?;
    let _agent = opened.start("chancery-agent", "agent.toml")?;
    let socket = format!("unix://{here}/public/api.sock");
    eventually("the workload's SVID", LIMIT, || async {
        let mut fetch = opened.program("chancery-agent")?;
        fetch
            .args(["api", "fetch", "x509", "-timeout", "5s"])
            .env("SPIFFE_ENDPOINT_SOCKET", &socket);
        let fetched = String::from_utf8(run(&mut fetch)?)?;
        Ok(fetched.contains("spiffe://example.org/web").then_some(()))
    })
    .await
    .with_context(|| opened.log("chancery-agent"))?;
    let count = |agents: &Value| agents["agents"].as_array().map(Vec::len);
    let after = agents(&opened)?;
    ensure!(count(&before) == Some(1), "{before}");
    ensure!(
        after["agents"][0]["id"] == before["agents"][0]["id"] && count(&after) == Some(1),
        "{after}"
    );
    Ok(())
}

#[tokio::test]
async fn agent_run_level_6_state_keeps_identity() -> anyhow::Result<()> {
    agent_keeps_its_identity(&LEVEL_6).await
}

#[tokio::test]
async fn agent_run_level_7_state_keeps_identity() -> anyhow::Result<()> {
    agent_keeps_its_identity(&LEVEL_7).await
}

#[tokio::test]
async fn agent_run_level_8_state_keeps_identity() -> anyhow::Result<()> {
    agent_keeps_its_identity(&LEVEL_8).await
}

#[tokio::test]
async fn agent_run_level_9_state_keeps_identity() -> anyhow::Result<()> {
    agent_keeps_its_identity(&LEVEL_9).await
}

#[tokio::test]
async fn agent_run_level_10_state_keeps_identity() -> anyhow::Result<()> {
    agent_keeps_its_identity(&LEVEL_10).await
}

#[tokio::test]
async fn agent_run_level_11_state_keeps_identity() -> anyhow::Result<()> {
    agent_keeps_its_identity(&LEVEL_11).await
}

#[tokio::test]
async fn agent_run_level_12_state_keeps_identity() -> anyhow::Result<()> {
    agent_keeps_its_identity(&LEVEL_12).await
}

#[tokio::test]
async fn agent_run_level_13_state_keeps_identity() -> anyhow::Result<()> {
    agent_keeps_its_identity(&LEVEL_13).await
}

#[tokio::test]
async fn agent_run_level_14_state_keeps_identity() -> anyhow::Result<()> {
    agent_keeps_its_identity(&LEVEL_14).await
}

#[tokio::test]
async fn agent_run_level_15_state_keeps_identity() -> anyhow::Result<()> {
    agent_keeps_its_identity(&LEVEL_15).await
}

#[tokio::test]
async fn agent_run_level_16_state_keeps_identity() -> anyhow::Result<()> {
    agent_keeps_its_identity(&LEVEL_16).await
}

#[test]
fn samples_each_archive_is_tested_and_documented() -> anyhow::Result<()> {
    let mut archives = Vec::new();
    for file in std::fs::read_dir(root().join("tests/samples"))? {
        archives.push(file?.file_name().to_string_lossy().into_owned());
    }
    // `releases` opens the others.
    archives.retain(|name| !name.starts_with("release-"));
    archives.sort();
    ensure!(
        archives
            == [
                // `full_backup.rs` restores it.
                "full-backup-1",
                LEVEL_0.archive,
                LEVEL_10.archive,
                LEVEL_11.archive,
                LEVEL_12.archive,
                LEVEL_13.archive,
                LEVEL_14.archive,
                LEVEL_15.archive,
                LEVEL_16.archive,
                LEVEL_17.archive,
                LEVEL_18.archive,
                LEVEL_19.archive,
                LEVEL_20.archive,
                LEVEL_21.archive,
                LEVEL_22.archive,
                LEVEL_23.archive,
                LEVEL_24.archive,
                LEVEL_6.archive,
                LEVEL_7.archive,
                LEVEL_8.archive,
                LEVEL_9.archive,
            ],
        "{archives:?}"
    );
    let page = std::fs::read_to_string(root().join("docs/runbooks/upgrade.md"))?;
    for level in OLDEST_LEVEL..=FEATURE_LEVEL {
        ensure!(
            page.contains(&format!("\n| {level} | ")),
            "docs/runbooks/upgrade.md has no row for feature level {level}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn server_run_level_18_data_backup_and_agent_keep_everything() -> anyhow::Result<()> {
    serves_all(&LEVEL_18).await?;
    restores_all(&LEVEL_18).await?;
    agent_keeps_its_identity(&LEVEL_18).await
}

#[tokio::test]
async fn server_run_level_19_data_backup_and_agent_keep_everything() -> anyhow::Result<()> {
    serves_all(&LEVEL_19).await?;
    restores_all(&LEVEL_19).await?;
    agent_keeps_its_identity(&LEVEL_19).await?;
    let opened = Opened::unpack(&LEVEL_19)?;
    let (_server, _) = opened.serve().await?;
    for (verb, name) in [("invite", "later"), ("signin", "invited:alice")] {
        let listed = opened.cli(&[verb, "list"])?.to_string();
        ensure!(listed.contains(name), "{listed}");
    }
    Ok(())
}

#[tokio::test]
async fn server_run_level_20_data_backup_and_agent_keep_everything() -> anyhow::Result<()> {
    serves_all(&LEVEL_20).await?;
    restores_all(&LEVEL_20).await?;
    agent_keeps_its_identity(&LEVEL_20).await?;
    for from_backup in [false, true] {
        let opened = Opened::unpack(&LEVEL_20)?;
        if from_backup {
            opened.restore()?;
        }
        let (_server, _) = opened.serve().await?;
        let listed = opened.cli(&["lock", "list"])?;
        let (lock, rekey) = (&listed["locks"][0], &listed["locks"][1]);
        ensure!(lock["reason"] == "under review", "{listed}");
        ensure!(rekey["issued_before"] == "1798668283", "{listed}");
    }
    Ok(())
}

#[tokio::test]
async fn server_run_level_21_data_backup_and_agent_keep_everything() -> anyhow::Result<()> {
    serves_all(&LEVEL_21).await?;
    restores_all(&LEVEL_21).await?;
    agent_keeps_its_identity(&LEVEL_21).await
}

#[tokio::test]
async fn server_run_level_22_data_backup_and_agent_keep_everything() -> anyhow::Result<()> {
    serves_all(&LEVEL_22).await?;
    restores_all(&LEVEL_22).await?;
    agent_keeps_its_identity(&LEVEL_22).await
}

#[tokio::test]
async fn server_run_level_23_data_backup_and_agent_keep_everything() -> anyhow::Result<()> {
    serves_all(&LEVEL_23).await?;
    restores_all(&LEVEL_23).await?;
    agent_keeps_its_identity(&LEVEL_23).await
}

#[tokio::test]
async fn server_run_level_24_data_backup_and_agent_keep_everything() -> anyhow::Result<()> {
    serves_all(&LEVEL_24).await?;
    restores_all(&LEVEL_24).await?;
    agent_keeps_its_identity(&LEVEL_24).await
}
