//! The same scenario in four languages, each with its published SPIFFE library, under one agent:
//! workloads trust each other, and still do after all authorities were replaced.

mod commands;
mod restarts;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually, long};
use chancery_tests::go;
use chancery_tests::host::Host;
use chancery_tests::library::{State, Workload};

use commands::commands;

fn id(language: &str) -> String {
    format!("spiffe://example.org/{language}")
}

/// The workloads, with the address at which each serves each other one.
struct Workloads {
    all: Vec<Workload>,
    /// Keyed by the languages of server and client.
    addresses: BTreeMap<(&'static str, &'static str), String>,
}

impl Workloads {
    /// Starts one workload in each language; each opens a server for every other.
    async fn start(cluster: &Cluster, host: &Host) -> anyhow::Result<Self> {
        let commands = commands()?;
        let node = cluster.nodes().first().context("a node")?;
        let uid = rustix::process::geteuid().as_raw();
        let entries = commands.iter().map(|(language, _)| {
            let mut entry = host.entry(cluster, &format!("/{language}"), uid);
            // All run as the same user and so receive all SVIDs; each selects its own by hint.
            entry.hint = (*language).to_owned();
            entry
        });
        let made = cluster.create(node, entries.collect()).await?;
        ensure!(made.iter().all(|(status, _)| status.code == 0), "{made:?}");
        let socket = host.socket().display().to_string();
        let all = format!("Received {} svids", commands.len());
        let fetch = ["api", "fetch", "x509", "-socketPath", &socket];
        eventually("all identities", LIMIT, || async {
            Ok(host.run(&fetch)?.contains(&all).then_some(()))
        })
        .await?;

        let start = |(language, command)| Workload::start(host, language, command);
        let all: Result<Vec<_>, _> = commands.into_iter().map(start).collect();
        let mut workloads = Self {
            all: all?,
            addresses: BTreeMap::new(),
        };
        let clients = workloads.languages();
        for server in &mut workloads.all {
            for client in &clients {
                let address = server.get(&format!("serve {}", id(client))).await?;
                let pair = (server.language, *client);
                workloads.addresses.insert(pair, address);
            }
        }
        Ok(workloads)
    }

    fn languages(&self) -> Vec<&'static str> {
        self.all.iter().map(|workload| workload.language).collect()
    }

    /// Connects every workload to every workload, itself included; each side accepts only the
    /// other's SPIFFE ID.
    async fn connect_all(&mut self) -> anyhow::Result<usize> {
        for ((server, admitted), address) in &self.addresses {
            for client in &mut self.all {
                let pair = format!("{} to {server}, which admits {admitted}", client.language);
                let greeting = client
                    .ask(&format!("dial {address} {}", id(server)))
                    .await?;
                if client.language == *admitted {
                    ensure!(greeting == Ok(id(admitted)), "{pair}: {greeting:?}");
                    let other = client
                        .ask(&format!("dial {address} {}", id("other")))
                        .await?;
                    ensure!(other.is_err(), "{pair}, wants another: {other:?}");
                } else {
                    ensure!(greeting.is_err(), "{pair}: {greeting:?}");
                }
            }
        }
        Ok(self.addresses.len())
    }

    /// One JWT-SVID of each workload, for the audience `db`.
    async fn tokens(&mut self) -> anyhow::Result<Vec<(&'static str, String)>> {
        let mut tokens = Vec::new();
        for workload in &mut self.all {
            tokens.push((workload.language, workload.get("token db").await?));
        }
        Ok(tokens)
    }

    /// Each workload validates every token: valid for its audience, invalid for another.
    async fn validate(&mut self, tokens: &[(&str, String)]) -> anyhow::Result<()> {
        for judge in &mut self.all {
            for (language, token) in tokens {
                let pair = format!("{} judges {language}'s token", judge.language);
                let good = judge.ask(&format!("validate db {token}")).await?;
                ensure!(good == Ok(id(language)), "{pair}: {good:?}");
                let other = judge.ask(&format!("validate web {token}")).await?;
                ensure!(other.is_err(), "{pair} for another audience: {other:?}");
            }
        }
        Ok(())
    }

    async fn states(&mut self) -> anyhow::Result<Vec<State>> {
        let mut states = Vec::new();
        for workload in &mut self.all {
            states.push(workload.state().await?);
        }
        Ok(states)
    }

    /// Waits until every workload meets the condition; returns their states.
    async fn until_state(
        &mut self,
        what: &str,
        wanted: impl Fn(usize, &State) -> bool,
    ) -> anyhow::Result<Vec<State>> {
        let began = Instant::now();
        loop {
            let states = self.states().await?;
            if states
                .iter()
                .enumerate()
                .all(|(at, state)| wanted(at, state))
            {
                return Ok(states);
            }
            ensure!(began.elapsed() < LIMIT, "not all have {what}: {states:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Replaces the X.509 and JWT authorities and removes the old ones from the bundle; waits for each
/// step to reach every workload.
async fn replace_authorities(cluster: &Cluster, workloads: &mut Workloads) -> anyhow::Result<()> {
    let node = cluster.nodes().first().context("a node")?;
    let before = workloads.states().await?;
    let (roots, keys) = (before[0].roots, before[0].keys);
    let mut old = Vec::new();
    for kind in ["x509", "jwt"] {
        let shown = cluster.json(node, &["localauthority", kind, "show"])?;
        let active = shown["active"]["authority_id"].as_str();
        let active = active.context("an active authority")?.to_owned();
        let next = cluster.authority(node, kind, "prepare", "")?;
        old.push((kind, active, next));
    }
    let more = |_: usize, state: &State| state.roots > roots && state.keys > keys;
    workloads.until_state("the next authorities", more).await?;

    for (kind, active, next) in &old {
        eventually("the next authority signs", LIMIT, || async {
            cluster.authority(node, kind, "activate", next).map(Some)
        })
        .await?;
        cluster.authority(node, kind, "taint", active)?;
    }
    let has_new_serial = |at: usize, state: &State| state.serial != before[at].serial;
    workloads
        .until_state("a new certificate", has_new_serial)
        .await?;

    for (kind, active, _) in &old {
        let mut revoke = vec!["localauthority", kind, "revoke", "-authorityID", active];
        if *kind == "jwt" {
            // Tokens signed by the old authority are valid until they expire.
            revoke.push("-force");
        }
        eventually("the old authority can be revoked", LIMIT, || async {
            cluster.json(node, &revoke).map(Some)
        })
        .await?;
    }
    let fewer = |_: usize, state: &State| state.roots == roots && state.keys == keys;
    workloads
        .until_state("only the new authorities", fewer)
        .await?;
    Ok(())
}

async fn trust_each_other_in(mode: &str) -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        // Soon after the change, the agent itself no longer has an SVID of the old authority.
        extra: &format!("\n[issuance]\nmode = \"{mode}\"\nagent_ttl = \"20s\"\n"),
        ..Options::default()
    })?;
    let host = Host::start(&cluster).await?;
    host.serves().await?;
    let mut workloads = Workloads::start(&cluster, &host).await?;
    for (state, language) in workloads.states().await?.iter().zip(workloads.languages()) {
        ensure!(state.id == id(language), "{language}: {state:?}");
    }

    let began = Instant::now();
    let pairs = workloads.connect_all().await?;
    println!(
        "{mode}: {pairs} pairs by mutual TLS in {:?}",
        began.elapsed()
    );
    let tokens = workloads.tokens().await?;
    workloads.validate(&tokens).await?;

    let sockets: Result<Vec<_>, _> = workloads.all.iter().map(Workload::sockets).collect();
    let began = Instant::now();
    replace_authorities(&cluster, &mut workloads).await?;
    println!("{mode}: authorities replaced in {:?}", began.elapsed());
    for (workload, before) in workloads.all.iter().zip(sockets?) {
        let now = workload.sockets()?;
        let kept = !before.is_empty() && now.is_superset(&before);
        ensure!(
            kept,
            "{} connected again: {before:?}, {now:?}",
            workload.language
        );
    }

    // Over the listeners that were open before the rotation.
    workloads.connect_all().await?;
    let fresh = workloads.tokens().await?;
    workloads.validate(&fresh).await?;
    for judge in &mut workloads.all {
        for (language, token) in &tokens {
            let old = judge.ask(&format!("validate db {token}")).await?;
            ensure!(
                old.is_err(),
                "{} accepted {language}'s old token",
                judge.language
            );
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workloads_in_four_languages_during_rotation_keep_mutual_trust() -> anyhow::Result<()> {
    trust_each_other_in("direct").await?;
    if long() {
        trust_each_other_in("intermediate").await?;
    }
    Ok(())
}

#[test]
fn go_workload_passes_gofmt_and_vet() -> anyhow::Result<()> {
    go::check(commands::GO)
}
