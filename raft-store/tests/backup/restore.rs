//! A restore keeps the state, but not the numbers, members and secrets of the past epoch.

use super::*;

#[tokio::test]
async fn begin_from_backup_keeps_state_under_new_cluster_id() {
    let node = filled().await;
    let (before, bytes) = (node.rows(), node.backup());
    let (mut restored, begun) = restored(&bytes);
    let after = restored.rows();
    for table in [
        Table::Entries,
        Table::EntrySequence,
        Table::EntrySimilar,
        Table::EntryParent,
        Table::AgentSequence,
    ] {
        assert_eq!(
            of_table(&before, table),
            of_table(&after, table),
            "{table:?}"
        );
        assert!(!of_table(&before, table).is_empty(), "{table:?}");
    }
    for table in [
        Table::JoinTokens,
        Table::Requests,
        Table::RequestOrder,
        Table::RequestFloor,
    ] {
        assert!(of_table(&after, table).is_empty(), "{table:?}");
    }
    assert_eq!(begun.discarded_join_tokens, 1);
    assert!(!after.contains_key(&Table::Meta.key(meta::REQUESTS_FROM)));

    let last = history().len() as u64 - 1;
    says_what_it_was_made_from(&restored.registry, begun, last);

    // Raft finds a purged log, a vote for this node, and a snapshot that covers both.
    let at = log_id_of(3, 2, RESTORED_AT.unsigned_abs() * 1_000_000);
    let (applied, membership) = restored.machine.applied_state().await.unwrap();
    assert_eq!(applied, Some(at));
    assert_eq!(membership.voter_ids().collect::<Vec<_>>(), [3]);
    let mut log: LogStore = open_log(Arc::clone(&restored.store));
    let state = log.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(at));
    assert_eq!(state.last_log_id, Some(at));
    assert_eq!(
        log.read_vote().await.unwrap().unwrap().leader_id,
        at.leader_id
    );
    let snapshot = restored.machine.get_current_snapshot().await.unwrap();
    let snapshot = snapshot.unwrap();
    assert_eq!(snapshot.meta.last_log_id, Some(at));
    assert_eq!(snapshot.meta.last_membership, membership);
}

fn says_what_it_was_made_from(registry: &Registry, begun: Begun, last: u64) {
    let directory = registry.read();
    let members: Vec<_> = directory.members().map(|m| m.node_id).collect();
    assert_eq!(members, [3], "a node id that never was");
    let cluster = directory.cluster();
    assert_eq!((cluster.id.as_str(), cluster.last_node_id), ("next", 3));
    assert_eq!(cluster.trust_domain, "example.org");
    assert_eq!(cluster.clock_ms, 5_000, "the clock does not go back");
    assert_eq!(cluster.founding_peers.len(), 3);
    let past = PastEpoch {
        returns_allowed: false,
        is_drill: false,
        cluster_id: "c".into(),
        log_index: last,
        state_at_ms: 1_800_000_000_000,
        end: EpochEnd::Restored.into(),
        ended_at_ms: 1_800_000_100_000,
        ended_by: "uid 0 at host".into(),
        successor: 3,
        keys_adopted: false,
    };
    assert_eq!(cluster.past_epochs, std::slice::from_ref(&past));
    assert_eq!((begun.past, begun.node_id), (past, 3));
    let status = |id: &str| {
        let all = directory.authorities(AuthorityKind::X509);
        all.iter().find(|a| a.id == id).unwrap().status()
    };
    assert_eq!(status("shared"), AuthorityStatus::Active);
    assert_eq!(status("own"), AuthorityStatus::Old, "trusted, and no more");
    assert_eq!(
        status("prepared"),
        AuthorityStatus::Old,
        "it may have signed since"
    );
    let intent = directory.intent("jwt").unwrap();
    assert_eq!((intent.node_id, intent.epoch), (0, 1), "intent is closed");
    assert_eq!(directory.token_login("open"), None);
    let refused = directory.token_login("refused").unwrap();
    assert!(refused.attempt.is_none() && refused.refusal.is_some());
}

fn log_id_of(node_id: u64, term: u64, index: u64) -> chancery_raft_store::types::LogId {
    let leader_id = openraft::impls::leader_id_adv::LeaderId { term, node_id };
    chancery_raft_store::types::LogId::new(leader_id, index)
}

#[tokio::test]
async fn begin_from_backup_never_reuses_numbers() {
    let node = filled().await;
    let bytes = node.backup();
    let (mut restored, begun) = restored(&bytes);
    let next = begun.log_index + 1;
    let entries = vec![entry("later", "/p", "/later", &["later"])];
    let update = |id: &str| EntryUpdate {
        id: id.into(),
        values: Some(entry(id, "", "/again", &["x"])),
        fields: Some(EntryFields {
            spiffe_path: true,
            ..EntryFields::default()
        }),
    };
    let log = vec![
        normal(
            3,
            next,
            at(6_000, Command::CreateEntries(CreateEntries { entries })),
        ),
        normal(
            3,
            next + 1,
            at(
                6_000,
                Command::UpdateEntries(UpdateEntries {
                    updates: vec![update("a"), update("later"), update("a")],
                }),
            ),
        ),
    ];
    apply_all(&mut restored.machine, log).await.unwrap();
    let before = node.registry.read();
    let after = restored.registry.read();
    assert!(after.cluster().bundle_sequence >= before.cluster().bundle_sequence + GAP);
    let sequence = after.entry("later").unwrap().sequence;
    assert!(
        sequence > before.cluster().last_sequence + GAP,
        "{sequence}"
    );
    assert_eq!(
        after.entry("a").unwrap().sequence,
        before.entry("a").unwrap().sequence,
        "a page token of before names the same place"
    );
    // An agent may have seen revision 2 of an entry that has revision 1 in the backup.
    let (old, new) = (before.entry("a").unwrap(), after.entry("a").unwrap());
    assert_eq!(old.revision_number, 1);
    assert!(new.revision_number > old.revision_number + 1_000_000);
    assert_eq!(
        after.entry("b").unwrap().revision_number,
        0,
        "not changed yet"
    );
    drop((before, after));

    // The same for a backup of the restored cluster.
    let (twice, begun) = {
        let bytes = restored.backup();
        snapshot::verify(bytes.as_slice()).unwrap();
        self::restored(&bytes)
    };
    assert_eq!(begun.node_id, 4);
    let directory = twice.registry.read();
    let past: Vec<_> = directory.cluster().past_epochs.iter().collect();
    assert_eq!(
        (past[0].cluster_id.as_str(), past[1].cluster_id.as_str()),
        ("c", "next")
    );
    assert!(directory.cluster().revision_floor > new_floor(&restored));
}

/// Unix second at which [`beginning`] restores the backup.
const RESTORED_AT: i64 = 1_800_000_100;

#[tokio::test]
async fn restored_agent_may_hold_unrecorded_svids_until_it_uses_a_newer_one() {
    const AGENT: &str = "/spire/agent/join_token/t";
    let (mut node, begun) = restored(&filled().await.backup());
    let holds = |node: &Node, signed_at: i64| {
        let directory = node.registry.read();
        directory
            .agent(AGENT)
            .unwrap()
            .may_hold_unrecorded(signed_at)
    };
    // The last command in the state was at second 5.
    assert!(holds(&node, 5) && holds(&node, RESTORED_AT));
    assert!(!holds(&node, 5 - 60) && !holds(&node, RESTORED_AT + 60));
    let expires_at = node.registry.read().agent(AGENT).unwrap().expires_at;
    assert!(
        expires_at >= RESTORED_AT,
        "it is not pruned before it calls"
    );

    // The voter confirms the step from the date of the backup.
    let after_restore = |command| Proposal {
        clocks: vec![VoterClock {
            node_id: begun.node_id,
            clock_ms: RESTORED_AT * 1000,
        }],
        ..at(RESTORED_AT * 1000, command)
    };
    // The responses to its renewals are lost. There are more of them than pending SVIDs are kept.
    let renewals = (1..=6).map(|serial: u64| {
        let renewal = Command::RenewAgent(RenewAgent {
            caller_serial: String::new(),
            return_key: Vec::new(),
            path: AGENT.into(),
            serial: serial.to_string(),
            expires_at: RESTORED_AT + 3_600,
            holder: None,
        });
        normal(3, begun.log_index + serial, after_restore(renewal))
    });
    apply_all(&mut node.machine, renewals.collect())
        .await
        .unwrap();
    assert!(holds(&node, RESTORED_AT), "it uses the SVID that it has");

    let activation = Activation {
        address: String::new(),
        path: AGENT.into(),
        serial: "6".into(),
    };
    let used = Command::ActivateAgents(ActivateAgents {
        activations: vec![activation],
    });
    let log = vec![normal(3, begun.log_index + 7, after_restore(used))];
    apply_all(&mut node.machine, log).await.unwrap();
    assert!(!holds(&node, RESTORED_AT), "it uses a newer one");
    assert!(
        node.registry
            .read()
            .agent(AGENT)
            .unwrap()
            .pending
            .is_empty()
    );
}

#[tokio::test]
async fn restored_agent_banned_or_expired_gets_no_unrecorded_svid() {
    let agent = |expires_at, serial: &str| model::Agent {
        path: "/spire/agent/join_token/t".into(),
        serial: serial.into(),
        expires_at,
        sequence: 3,
        ..model::Agent::default()
    };
    let bytes = filled().await.backup();
    let clock_s = 5;
    for agent in [agent(clock_s - 60, "1"), agent(clock_s + 60, "")] {
        let key = Table::Agents.key(agent.path.as_bytes());
        let backup = changed(&bytes, |_, rows| {
            drop(rows.insert(key, agent.encode_to_vec()));
        });
        let (node, _) = restored(&backup);
        assert_eq!(**node.registry.read().agent(&agent.path).unwrap(), agent);
    }
}

#[tokio::test]
async fn restored_agent_keeps_the_end_of_its_return_window() {
    let proof = chancery_raft_store::command::ReturnProof {
        key_sha256: vec![1; 32],
        default_return_within: 100,
        ..Default::default()
    };
    let bytes = filled().await.backup();
    // Expired and valid at the time of the backup.
    for expires_at in [-60, 6] {
        let mut agent = model::Agent {
            path: "/spire/agent/join_token/t".into(),
            serial: "1".into(),
            expires_at,
            sequence: 3,
            return_key: proof.key_sha256.clone(),
            ..model::Agent::default()
        };
        for _ in 0..3 {
            let key = Table::Agents.key(agent.path.as_bytes());
            let (node, _) = restored(&changed(&bytes, |_, rows| {
                drop(rows.insert(key, agent.encode_to_vec()))
            }));
            agent = model::Agent::clone(node.registry.read().agent(&agent.path).unwrap());
            // Returns whose responses are lost.
            for serial in 2..9 {
                agent.add_pending(model::PendingSvid {
                    serial: serial.to_string(),
                    ..Default::default()
                });
            }
            let after = |seconds| {
                agent.check_return(&proof, &Cluster::default(), None, expires_at + seconds)
            };
            assert_eq!(
                [after(100), after(101)],
                [Ok(()), Err(chancery_raft_store::Refusal::ReturnTooLate)]
            );
        }
    }
}

#[tokio::test]
async fn restored_agent_returns_by_lasting_key_only_with_a_recorded_key_unless_it_is_newer() {
    use chancery_raft_store::apply::Withdrawal;
    use chancery_raft_store::command::ReturnProof;

    const PATH: &str = "/spire/agent/join_token/t";
    let bytes = filled().await.backup();
    // The keys: none, an older one, the current one, a pending one, and the placeholder of a restore.
    let former_keys = [vec![], vec![9; 32], vec![1; 32], vec![2; 32], vec![0]];
    for (lasting_key, return_key, expected) in [
        (vec![7; 32], vec![1; 32], [false, false, true, true, false]),
        // From the audit log.
        (vec![], vec![1; 32], [true; 5]),
        // An older version issued the current SVID.
        (vec![7; 32], vec![], [true; 5]),
    ] {
        let mut agent = model::Agent {
            path: PATH.into(),
            serial: "1".into(),
            expires_at: 6,
            sequence: 3,
            return_key,
            lasting_key,
            pending: vec![model::PendingSvid {
                serial: "2".into(),
                return_key: vec![2; 32],
                ..Default::default()
            }],
            ..model::Agent::default()
        };
        for restores in 1..=2 {
            let backup = changed(&bytes, |_, rows| {
                drop(rows.insert(Table::Agents.key(PATH.as_bytes()), agent.encode_to_vec()));
            });
            let mut beginning = beginning(EpochEnd::Restored);
            beginning.withdrawals = vec![Withdrawal::RegisterLastingKey {
                path: PATH.into(),
                key_sha256: [7; 32],
            }];
            let (node, _) = restored_with(&backup, &beginning);
            agent = model::Agent::clone(node.registry.read().agent(PATH).unwrap());
            let is_accepted = former_keys.clone().map(|former_key| {
                let proof = ReturnProof {
                    key_sha256: vec![8; 32],
                    lasting_key: vec![7; 32],
                    former_key,
                    default_return_within: 100,
                    ..Default::default()
                };
                agent
                    .check_return(&proof, &Cluster::default(), None, 6)
                    .is_ok()
            });
            assert_eq!(is_accepted, expected, "after {restores} restores");
        }
    }
}

#[tokio::test]
async fn restored_authority_has_unknown_holders_until_svids_expire() {
    let bytes = filled().await.backup();
    // How long after the restore unknown holders may have SVIDs of an authority.
    let left = |backup: &[u8], id: &str| {
        let (node, _) = restored(backup);
        let directory = node.registry.read();
        let authorities = directory.authorities(AuthorityKind::X509);
        let authority = authorities.iter().find(|a| a.id == id).unwrap();
        assert!(directory.has_all_holders(authority), "{id}");
        let rows = of_table(&node.rows(), Table::Holders);
        assert_eq!(directory.cluster().holder_rows, rows.len() as u64);
        let rows = rows.values();
        let holders = rows.map(|row| Holder::decode(row.as_slice()).unwrap());
        let unknown: Vec<_> = holders
            .filter(|h| h.authority_id == id && h.path.is_empty() && h.surplus == 0)
            .collect();
        assert!(unknown.len() < 2, "{unknown:?}");
        unknown.first().map(|holder| holder.until - RESTORED_AT)
    };
    let is_about = |left: Option<i64>, lifetime: i64| {
        let left = left.unwrap();
        assert!((lifetime..lifetime + 60).contains(&left), "{left}");
    };
    is_about(left(&bytes, "shared"), 3_600);
    is_about(left(&bytes, "own"), 3_600);
    is_about(left(&bytes, "prepared"), 3_600);

    let with_entry = |change: fn(&mut model::Entry)| {
        changed(&bytes, |_, rows| {
            let row = rows.get_mut(&Table::Entries.key(b"a")).unwrap();
            let mut entry = model::Entry::decode(row.as_slice()).unwrap();
            change(&mut entry);
            *row = entry.encode_to_vec();
        })
    };
    let longer = with_entry(|entry| entry.x509_svid_ttl = 7_200);
    is_about(left(&longer, "shared"), 7_200);
    let department = with_entry(|entry| entry.downstream = true);
    is_about(left(&department, "shared"), 86_400);
}

fn new_floor(node: &Node) -> i64 {
    node.registry.read().cluster().revision_floor
}

#[test]
fn begin_from_backup_without_cluster_is_refused() {
    let store = ModelStore::default();
    let dir = tempfile::tempdir().unwrap();
    let snapshots = Snapshots::open(&dir.path().join(SNAPSHOTS)).unwrap();
    let header = Header {
        applied: codec::encode_log_id(&log_id(1, 1)),
        ..Header::default()
    };
    let empty = Encoder::new(Vec::new(), header.clone())
        .unwrap()
        .finish()
        .unwrap();
    let begin = |bytes: &[u8]| {
        begin_from_backup(
            &store,
            &snapshots,
            Cursor::new(bytes),
            &beginning(EpochEnd::Restored),
        )
        .unwrap_err()
        .to_string()
    };
    assert!(begin(&empty).contains("no cluster record"));
    let mut encoder = Encoder::new(Vec::new(), header).unwrap();
    let cluster = Cluster {
        id: "c".into(),
        feature_level: FEATURE_LEVEL,
        last_sequence: u64::MAX - 5,
        ..Cluster::default()
    };
    let at = codec::encode_log_id(&log_id(1, 1));
    encoder.row(Table::Meta.key(meta::APPLIED), at).unwrap();
    encoder
        .row(Table::Meta.key(meta::CLUSTER), cluster.encode_to_vec())
        .unwrap();
    let ended = begin(&encoder.finish().unwrap());
    assert!(ended.contains("about to overflow"), "{ended}");
    assert!(survivor(&store, &snapshots).is_err());
}

#[tokio::test]
async fn begin_from_backup_with_clock_behind_accepts_svids_of_the_next_30_days() {
    const DAY: i64 = 86_400;
    // The last command in the state was at second 5.
    let (node, _) = restored_at(&filled().await.backup(), -DAY * 1_000);
    let directory = node.registry.read();
    let agent = directory.agent("/spire/agent/join_token/t").unwrap();
    let accepted = [-60, 5, 30 * DAY, 31 * DAY].map(|at| agent.may_hold_unrecorded(at));
    assert_eq!(accepted, [false, true, true, false]);
}
