//! Opens data directories that each release left behind when it was killed under writes, and compares their
//! content with what the release, or 0.5.0 for older ones, exports from them. `tests/parts/record-samples` has written the archives.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use chancery_raft_store::codec;
use chancery_raft_store::command::{DeleteEntries, FEATURE_LEVEL, OLDEST_LEVEL};
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_raft_store::store::rocks::RocksStore;
use chancery_raft_store::store::{Batch, Column, Durability, Reader as _, Row, Store as _};
use chancery_tests::cluster::{LIMIT, Ports, bin_dir, eventually, root, text};
use chancery_tests::faults;
use rustix::fs::{FlockOperation, flock};
use serde_json::Value;

use super::{Process, run};

const OLDER_RELEASES: [&str; 4] = ["0.1.0", "0.2.0", "0.3.0", "0.4.0"];
const LAST_RELEASE: &str = "0.5.0";

/// The releases that have an archive.
fn recorded() -> anyhow::Result<Vec<String>> {
    let mut releases = Vec::new();
    for file in fs::read_dir(root().join("tests/samples"))? {
        let name = file?.file_name().to_string_lossy().into_owned();
        let release = name
            .strip_prefix("release-")
            .and_then(|rest| rest.strip_suffix(".tar.gz"));
        releases.extend(release.map(str::to_owned));
    }
    releases.sort();
    Ok(releases)
}

/// One cluster of an archive in a folder of its own, with the clock set to its time of writing.
struct Stored {
    home: PathBuf,
    description: Value,
    clock: Vec<(String, String)>,
    ports: Ports,
    /// The state records fixed peer addresses, so only one test at a time opens a sample.
    _addresses: File,
    _folder: tempfile::TempDir,
}

impl Stored {
    fn unpack(release: &str, name: &str) -> anyhow::Result<Self> {
        let lock = std::env::temp_dir().join(format!("chancery-test-{release}-{name}"));
        let addresses = File::create(lock)?;
        flock(&addresses, FlockOperation::LockExclusive)?;
        let folder = tempfile::tempdir()?;
        let archive = root().join(format!("tests/samples/release-{release}.tar.gz"));
        run(Command::new("tar")
            .arg("-xzf")
            .arg(archive)
            .arg("-C")
            .arg(folder.path()))?;
        let home = folder.path().join(name);
        let description: Value = serde_json::from_slice(&fs::read(home.join("sample.json"))?)?;
        let written = description["written"].as_u64().context("no time")?;
        let written = SystemTime::UNIX_EPOCH + Duration::from_secs(written);
        let stored = Self {
            clock: faults::clock::environment_at(&home, written)?,
            home,
            description,
            ports: Ports::reserve()?,
            _addresses: addresses,
            _folder: folder,
        };
        let peers = &stored.description["peers"];
        let cluster = format!(
            "peers = {peers}\nsecret_file = \"{}/secret\"",
            stored.home.display()
        );
        for (node, peer) in (1..).zip(peers.as_array().context("no peers")?) {
            stored.configure(node, peer.as_str().context("no address")?, &cluster)?;
        }
        Ok(stored)
    }

    fn configure(&self, node: u16, peer: &str, cluster: &str) -> anyhow::Result<()> {
        fs::create_dir_all(self.path(node, ""))?;
        let (home, port) = (self.home.display(), self.ports.first() + node);
        let config = format!(
            "trust_domain = \"example.org\"\ndata_dir = \"{home}/node-{node}/data\"\n\
             [api]\naddress = \"127.0.0.1:{port}\"\nadmin_socket = \"{home}/node-{node}/api.sock\"\n\
             [peer]\naddress = \"{peer}\"\n[cluster]\n{cluster}\n[storage]\nreserve_mib = 0\n\
             [keys]\nbackend = \"disk\"\n\
             [keys.disk]\ndirectory = \"{home}/node-{node}/keys\"\npassphrase_file = \"{home}/passphrase\"\n"
        );
        Ok(fs::write(self.path(node, "chancery.toml"), config)?)
    }

    /// Configures a new node with a token from node 1.
    fn configure_joiner(&self, node: u16) -> anyhow::Result<()> {
        let token = self.path(1, "token");
        let mut create = self.command("cluster token -socketPath")?;
        fs::write(&token, run(create.arg(self.path(1, "api.sock")))?)?;
        run(Command::new("chmod").arg("600").arg(&token))?;
        let peer = format!("127.0.0.1:{}", self.ports.first() + 5);
        self.configure(node, &peer, &format!("join_token_file = {token:?}"))
    }

    /// Returns the file as it was.
    fn remove_keys_section(&self, node: u16) -> anyhow::Result<String> {
        let path = self.path(node, "chancery.toml");
        let complete = fs::read_to_string(&path)?;
        let (rest, _) = complete.split_once("[keys]").context("no keys")?;
        fs::write(path, rest)?;
        Ok(complete)
    }

    /// The different values that the members have for a key.
    fn values(&self, node: u16, key: &str) -> anyhow::Result<Vec<String>> {
        let shown = self.cli(node, "config show")?;
        let settings = shown["settings"].as_array().context("no settings")?;
        let of_key = settings.iter().filter(|setting| setting["key"] == key);
        Ok(of_key
            .filter_map(|setting| setting["value"].as_str().map(str::to_owned))
            .collect())
    }

    fn path(&self, node: u16, name: &str) -> PathBuf {
        self.home.join(format!("node-{node}")).join(name)
    }

    fn command(&self, words: &str) -> anyhow::Result<Command> {
        let mut command = Command::new(bin_dir()?.join("chancery"));
        command.envs(self.clock.clone()).args(words.split(' '));
        Ok(command)
    }

    /// A command that reads the node's configuration.
    fn local(&self, node: u16, words: &str) -> anyhow::Result<Command> {
        let mut command = self.command(words)?;
        command.arg("-config").arg(self.path(node, "chancery.toml"));
        Ok(command)
    }

    fn start(&self, node: u16, environment: &[(&str, &str)]) -> anyhow::Result<Process> {
        let mut command = self.local(node, "server run")?;
        command
            .envs(environment.iter().copied())
            .stderr(File::create(self.path(node, "log"))?)
            .stdout(Stdio::null());
        Ok(Process(command.spawn()?))
    }

    /// The error with which the server exits at its start.
    async fn refusal(&self, node: u16) -> anyhow::Result<String> {
        let server = std::cell::RefCell::new(self.start(node, &[])?);
        let exited = || async { Ok(server.borrow_mut().0.try_wait()?) };
        let status = eventually("the server's exit", LIMIT, exited).await?;
        ensure!(status.code() == Some(1), "{status}: {}", self.log(node));
        Ok(self.log(node))
    }

    fn log(&self, node: u16) -> String {
        fs::read_to_string(self.path(node, "log")).unwrap_or_default()
    }

    fn cli(&self, node: u16, words: &str) -> anyhow::Result<Value> {
        let mut command = self.command(words)?;
        command
            .args(["-output", "json", "-socketPath"])
            .arg(self.path(node, "api.sock"));
        Ok(serde_json::from_slice(&run(&mut command)?)?)
    }

    /// Waits until the node sees this many ready members with the same state, and returns its status.
    async fn ready(&self, node: u16, count: usize) -> anyhow::Result<Value> {
        let is_ready = || async {
            let status = self.cli(node, "cluster status")?;
            let members = status["members"].as_array().context("no members")?;
            let is_equal = |member: &Value| {
                member["not_ready"].is_null()
                    && member["state_digest"] == members[0]["state_digest"]
            };
            let is_ready =
                status["ready"] == true && members.len() == count && members.iter().all(is_equal);
            Ok(is_ready.then_some(status))
        };
        let status = eventually("ready members with the same state", LIMIT, is_ready).await;
        status.with_context(|| self.log(node))
    }

    /// Checks that the node has everything that the description has as exports, except for the fields in `renewed`.
    fn check_exports(&self, node: u16, renewed: &[&str]) -> anyhow::Result<()> {
        let exports = self.description["exports"].as_object();
        for (command, expected) in exports.context("no exports")? {
            let exported = self.cli(node, command)?;
            ensure!(
                has_all(&exported, expected, renewed),
                "`{command}` exports\n{exported}\ninstead of\n{expected}"
            );
        }
        Ok(())
    }

    /// The agent with the stored state serves without a join token. Both backups open.
    async fn check_agent_and_backups(&self) -> anyhow::Result<()> {
        let (home, port) = (self.home.display(), self.ports.first() + 1);
        let (config, socket) = (
            self.home.join("agent.toml"),
            self.home.join("public/api.sock"),
        );
        let text = format!(
            "trust_domain = \"example.org\"\nservers = [\"127.0.0.1:{port}\"]\ntrust_bundle_path = \"{home}/bundle.pem\"\n\
             data_dir = \"{home}/agent\"\nsocket_path = {socket:?}\n"
        );
        fs::write(&config, text)?;
        let agent = |words: [&str; 2], path: &Path| -> anyhow::Result<Command> {
            let mut command = Command::new(bin_dir()?.join("chancery-agent"));
            command.envs(self.clock.clone()).args(words).arg(path);
            Ok(command)
        };
        let server = self.start(1, &[])?;
        let running = Process(agent(["run", "-config"], &config)?.spawn()?);
        let serves =
            || async { run(&mut agent(["healthcheck", "-socketPath"], &socket)?).map(Some) };
        eventually("the agent", LIMIT, serves).await?;
        drop((running, server));

        let verify =
            format!("backup verify -file {home}/full.age -recoveryKeyFile {home}/recovery-key");
        run(&mut self.command(&verify)?)?;
        fs::remove_dir_all(self.path(1, "data"))?;
        run(&mut self.local(
            1,
            &format!("backup restore -acceptIncompleteLog -file {home}/state.backup"),
        )?)?;
        let _restored = self.start(1, &[])?;
        self.ready(1, 1).await?;
        let shown = self.cli(1, "entry show")?;
        let entries = shown["entries"].as_array().context("no entries")?;
        let mut paths = Vec::from_iter(
            entries
                .iter()
                .map(|entry| entry["spiffe_id"]["path"].clone()),
        );
        paths.sort_by_key(|path| path.as_str().map(str::to_owned));
        ensure!(
            self.description["in_backups"] == Value::Array(paths),
            "{shown}"
        );
        Ok(())
    }

    /// The identity record, and all rows of the store.
    fn content(&self, node: u16) -> anyhow::Result<(Vec<u8>, Vec<Vec<Row>>)> {
        let store = RocksStore::open(&self.path(node, "data/store"))?;
        let rows = Column::ALL.map(|column| store.scan(column, &[], None, usize::MAX));
        let identity = fs::read(IdentityRecord::path(&self.path(node, "data")))?;
        Ok((identity, rows.into_iter().collect::<Result<_, _>>()?))
    }

    /// The folders with earlier states.
    fn earlier_states(&self, node: u16) -> anyhow::Result<Vec<PathBuf>> {
        let items = fs::read_dir(self.path(node, "data"))?.flatten();
        let kept = items.filter(|item| item.file_name().to_string_lossy().starts_with("before-"));
        Ok(kept.map(|item| item.path()).collect())
    }
}

/// Whether two exports are equal. A later version may add fields.
fn has_all(exported: &Value, expected: &Value, ignored: &[&str]) -> bool {
    match (exported, expected) {
        (Value::Object(_), Value::Object(fields)) => fields.iter().all(|(name, value)| {
            ignored.contains(&name.as_str()) || has_all(&exported[name], value, ignored)
        }),
        (Value::Array(exported), Value::Array(expected)) => {
            exported.len() == expected.len()
                && std::iter::zip(exported, expected).all(|(a, b)| has_all(a, b, ignored))
        }
        _ => exported == expected,
    }
}

fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    run(Command::new("cp").arg("-a").arg(from).arg(to)).map(drop)
}

#[tokio::test]
async fn server_run_killed_single_server_of_each_release_keeps_everything() -> anyhow::Result<()> {
    for release in recorded()? {
        let stored = Stored::unpack(&release, "alone")?;
        let level = stored.description["feature_level"].as_u64();
        let level = level.unwrap_or(OLDEST_LEVEL.into());
        // The second start finds the migrated state.
        for _ in 0..2 {
            let _server = stored.start(1, &[])?;
            let status = stored.ready(1, 1).await?;
            ensure!(status["cluster_id"] == stored.description["cluster_id"]);
            ensure!(status["feature_level"] == level, "{status}");
            let actions = status["upgrade_actions"].to_string();
            let is_unfinished = level < u64::from(FEATURE_LEVEL);
            ensure!(
                actions.contains("finish-upgrade") == is_unfinished,
                "{status}"
            );
            stored.check_exports(1, &[]).context(release.clone())?;
            stored.cli(1, "x509 mint -spiffeID spiffe://example.org/new")?;
        }
        let kept = stored.earlier_states(1)?;
        let is_migrated = OLDER_RELEASES.contains(&release.as_str());
        ensure!(kept.len() == usize::from(is_migrated), "{kept:?}");
        if stored.home.join("agent").exists() {
            stored.check_agent_and_backups().await.context(release)?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn server_run_migration_keeps_the_old_state_and_audits_the_rest_of_the_log()
-> anyhow::Result<()> {
    let stored = Stored::unpack("0.4.0", "alone")?;
    let before = stored.content(1)?;
    let server = stored.start(1, &[])?;
    stored.ready(1, 1).await?;
    let migrated = stored.cli(1, "audit search -event state_migrated")?;
    ensure!(migrated["from_level"] == 22, "{migrated}");
    let entries = &stored.description["exports"]["entry show"]["entries"];
    for entry in entries.as_array().context("no entries")? {
        let id = entry["id"].as_str().context("no ID")?;
        let event = stored.cli(1, &format!("audit search -log admin -entry {id}"))?;
        ensure!(event["action"] == "created", "{event}");
    }
    drop(server);
    run(stored
        .command("audit verify")?
        .arg(stored.path(1, "data/audit")))?;

    let old = stored.earlier_states(1)?.pop().context("no old state")?;
    fs::rename(old, stored.path(1, "old"))?;
    fs::remove_dir_all(stored.path(1, "data"))?;
    fs::rename(stored.path(1, "old"), stored.path(1, "data"))?;
    ensure!(stored.content(1)? == before, "the old state has changed");
    Ok(())
}

#[tokio::test]
async fn server_run_killed_at_any_step_of_the_migration_loses_nothing() -> anyhow::Result<()> {
    let stored = Stored::unpack("0.4.0", "alone")?;
    let (data, original) = (stored.path(1, "data"), stored.path(1, "original"));
    copy(&data, &original)?;
    for step in 1u32.. {
        let abort = [("CHANCERY_FAULT_ABORT_AT_STEP", &*step.to_string())];
        let first = std::cell::RefCell::new(stored.start(1, &abort)?);
        let has_ended = || async {
            let is_killed = first.borrow_mut().0.try_wait()?.is_some();
            Ok((is_killed || stored.log(1).contains("state_migrated")).then_some(is_killed))
        };
        if !eventually("the end of the migration", LIMIT, has_ended).await? {
            ensure!(step > 15, "only {step} steps");
            return Ok(());
        }
        let second = stored.start(1, &[])?;
        stored.ready(1, 1).await?;
        stored.check_exports(1, &[]).context(step)?;
        ensure!(stored.log(1).contains("state_migrated"), "step {step}");
        drop(second);
        fs::remove_dir_all(&data)?;
        copy(&original, &data)?;
    }
    Ok(())
}

#[tokio::test]
async fn server_run_refused_log_entry_stops_the_migration_and_recover_lists_it()
-> anyhow::Result<()> {
    let stored = Stored::unpack("0.4.0", "alone")?;
    let index = {
        let store = RocksStore::open(&stored.path(1, "data/store"))?;
        let (_, last) = store.last(Column::Log)?.context("no log")?;
        let mut entry = codec::decode_log_entry(&last)?;
        entry.log_id.index += 1;
        let ids = vec!["missing".into()];
        let command = chancery_raft_store::Command::DeleteEntries(DeleteEntries { ids });
        entry.payload =
            openraft::EntryPayload::Normal(chancery_raft_store::Proposal::new(None, command));
        let mut batch = Batch::default();
        let key = entry.log_id.index.to_be_bytes();
        batch.put(Column::Log, key, codec::encode_log_entry(&entry));
        store.write(batch, Durability::Synced)?;
        entry.log_id.index
    };
    let listed = format!("log entry {index} (delete_entries) is refused (NotFound)");
    let before = stored.content(1)?;
    let said = stored.refusal(1).await?;
    for words in [&listed, "start version 0.5.0", "chancery cluster recover"] {
        ensure!(said.contains(words), "{said}");
    }
    ensure!(stored.content(1)? == before && stored.earlier_states(1)?.is_empty());

    let recovered = stored.local(1, "cluster recover -yes")?.output()?;
    let said = text(&recovered);
    ensure!(
        recovered.status.success() && said.contains(&listed),
        "{said}"
    );
    Ok(())
}

#[tokio::test]
async fn server_run_one_of_three_older_members_changes_nothing_and_recover_migrates()
-> anyhow::Result<()> {
    for release in OLDER_RELEASES {
        let stored = Stored::unpack(release, "three")?;
        let mut positions = Vec::new();
        for node in 1..=3 {
            let before = stored.content(node)?;
            let validated = stored.local(node, "validate")?.output()?;
            ensure!(!validated.status.success(), "{release}: node {node}");
            for said in [text(&validated), stored.refusal(node).await?] {
                for words in ["run version 0.5.0", "chancery cluster recover"] {
                    ensure!(said.contains(words), "{release}: {said}");
                }
            }
            let plan = text(&stored.local(node, "cluster recover")?.output()?);
            let (_, rest) = plan.split_once("log position is ").context(plan.clone())?;
            let position = rest.split('.').take(3).map(str::parse::<u64>);
            positions.push((position.collect::<Result<Vec<_>, _>>()?, node));
            ensure!(stored.content(node)? == before, "{release}: node {node}");
        }
        let (_, longest) = positions.into_iter().max().context("no node")?;
        run(&mut stored.local(longest, "cluster recover -yes")?)?;
        let _server = stored.start(longest, &[])?;
        stored.ready(longest, 1).await?;
        stored
            .check_exports(longest, &["sequence_number"])
            .context(release)?;
    }
    Ok(())
}

#[tokio::test]
async fn server_run_three_killed_members_of_the_last_release_or_later_agree() -> anyhow::Result<()>
{
    for release in recorded()? {
        if OLDER_RELEASES.contains(&release.as_str()) {
            continue;
        }
        let stored = Stored::unpack(&release, "three")?;
        let ends = &stored.description["applied_and_last"];
        let mut nodes = [1u16, 2, 3];
        nodes.sort_by_key(|node| ends[usize::from(*node) - 1][1].as_u64());
        let [shortest, other, longest] = nodes;
        // Of these two, only the first can win the election. So no log entry is discarded.
        let _first = [stored.start(longest, &[])?, stored.start(shortest, &[])?];
        let has_leader = || async {
            let status = stored.cli(longest, "cluster status")?;
            Ok(status["leader"].as_str().map(drop))
        };
        eventually("a leader", LIMIT, has_leader).await?;
        let _third = stored.start(other, &[])?;
        stored.ready(longest, 3).await?;
        (1..=3)
            .try_for_each(|node| stored.check_exports(node, &[]))
            .context(release)?;
    }
    Ok(())
}

#[test]
fn samples_of_this_version_and_all_earlier_releases_exist() -> anyhow::Result<()> {
    let own = concat!(
        env!("CARGO_PKG_VERSION_MAJOR"),
        ".",
        env!("CARGO_PKG_VERSION_MINOR"),
        ".0"
    );
    let recorded = recorded()?;
    for release in OLDER_RELEASES.into_iter().chain([LAST_RELEASE, own]) {
        ensure!(
            recorded.iter().any(|other| other == release),
            "tests/samples lacks the archive of {release}; `make samples VERSION={release}` records it"
        );
    }
    Ok(())
}

#[tokio::test]
async fn minimal_file_keeps_its_values_after_an_upgrade_a_join_and_a_restore() -> anyhow::Result<()>
{
    let stored = Stored::unpack(LAST_RELEASE, "alone")?;
    let keeps_its_values = async |node: u16, members: usize| {
        let status = stored.ready(node, members).await?;
        let weak = status["weak_defaults"].to_string();
        ensure!(weak.contains("issuance.ca_ttl is not set"), "{status}");
        for (key, value) in [
            ("defaults", "\"spire\""),
            ("issuance.ca_ttl", "\"24h\""),
            ("agents.return_within", "\"0s\""),
        ] {
            ensure!(stored.values(node, key)? == [value], "{key}");
        }
        Ok(weak)
    };
    let first = stored.start(1, &[])?;
    keeps_its_values(1, 1).await?;
    run(&mut stored.local(1, "validate")?)?;
    let backup = stored.path(1, "state.backup");
    stored.cli(1, &format!("backup save -file {}", backup.display()))?;

    stored.configure_joiner(2)?;
    stored.remove_keys_section(2)?;
    let second = stored.start(2, &[])?;
    let weak = keeps_its_values(2, 2).await?;
    ensure!(weak.contains("keys.backend is not set"), "{weak}");

    drop((first, second));
    fs::remove_dir_all(stored.path(1, "data"))?;
    run(stored
        .local(1, "backup restore -acceptIncompleteLog")?
        .arg("-file")
        .arg(backup))?;
    let _restored = stored.start(1, &[])?;
    keeps_its_values(1, 1).await.map(drop)
}

#[tokio::test]
async fn minimal_file_of_a_new_cluster_must_name_its_keys_and_gets_the_safe_values()
-> anyhow::Result<()> {
    let stored = Stored::unpack(LAST_RELEASE, "alone")?;
    let has_safe_values = async |node: u16, members: usize| {
        let status = stored.ready(node, members).await?;
        ensure!(status["weak_defaults"].is_null(), "{status}");
        ensure!(stored.values(node, "issuance.ca_ttl")? == ["\"8760h\""]);
        ensure!(stored.values(node, "agents.return_within")? == ["\"720h\""]);
        Ok(())
    };
    for folder in ["data", "keys"] {
        fs::remove_dir_all(stored.path(1, folder))?;
    }
    let complete = stored.remove_keys_section(1)?;
    for verb in ["validate", "server run", "cluster init"] {
        let output = stored.local(1, verb)?.output()?;
        let said = text(&output);
        ensure!(
            !output.status.success() && said.contains("keys.backend: is required"),
            "{verb}: {said}"
        );
    }
    fs::write(stored.path(1, "chancery.toml"), complete)?;
    let first = stored.start(1, &[])?;
    has_safe_values(1, 1).await?;
    let backup = stored.path(1, "state.backup");
    stored.cli(1, &format!("backup save -file {}", backup.display()))?;

    // A node learns only by joining that its file is incomplete for this cluster.
    stored.configure_joiner(2)?;
    let complete = stored.remove_keys_section(2)?;
    let said = stored.refusal(2).await?;
    ensure!(said.contains("keys.backend: is required"), "{said}");
    fs::write(stored.path(2, "chancery.toml"), complete)?;
    let second = stored.start(2, &[])?;
    has_safe_values(2, 2).await?;

    drop((first, second));
    fs::remove_dir_all(stored.path(1, "data"))?;
    run(stored
        .local(1, "backup restore -acceptIncompleteLog")?
        .arg("-file")
        .arg(backup))?;
    let _restored = stored.start(1, &[])?;
    has_safe_values(1, 1).await
}

/// The cluster was founded by 0.4.0 and upgraded to 0.5.0, so its log begins at feature level 22.
#[tokio::test]
async fn new_member_after_two_upgrades_gets_a_snapshot_and_an_outdated_one_refuses()
-> anyhow::Result<()> {
    let stored = Stored::unpack("0.4.0", "upgraded")?;
    let soon = [("CHANCERY_FAULT_LEVEL_OFFERED_MS", "1")];
    let mut servers = (1..=3)
        .map(|node| stored.start(node, &soon))
        .collect::<Result<Vec<_>, _>>()?;
    stored.ready(1, 3).await?;
    stored.check_exports(1, &[])?;

    stored.configure_joiner(4)?;
    servers.push(stored.start(4, &soon)?);
    stored.ready(4, 4).await?;
    let said = stored.log(4);
    ensure!(
        said.contains("snapshot installed") || said.contains("caught up"),
        "{said}"
    );
    let is_raised = || async {
        Ok((stored.cli(4, "cluster status")?["feature_level"] == FEATURE_LEVEL).then_some(()))
    };
    eventually("the feature level", LIMIT, is_raised).await?;

    drop(servers.remove(2));
    fs::remove_dir_all(stored.path(3, "data"))?;
    fs::rename(stored.home.join("outdated-data"), stored.path(3, "data"))?;
    let said = stored.refusal(3).await?;
    ensure!(said.contains("chancery cluster rejoin"), "{said}");
    for node in 1..=4 {
        ensure!(!stored.path(node, "data/quarantine").exists());
    }
    Ok(())
}
