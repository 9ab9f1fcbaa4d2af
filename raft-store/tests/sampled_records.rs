//! Stored records, with a value in every field, for [`crate::samples`].

use chancery_raft_store::command::{
    AdmitMember, AgentPath, AnnounceMember, AuthorityName, EntryResult, FederatedBundleResult,
    Found, KeyChanges, NoteChild, ProveAuthority, RelationshipResult, RemoveMember, SyncUpstream,
    VoterClock,
};
use chancery_raft_store::model::{
    Agent, AuditCheckpoint, Authority, AuthorityKind, AuthorityScope, AuthorityStatus,
    BundleAuthority, BundleCertificate, BundleJwtKey, Child, Cluster, DownstreamCa,
    EndpointProfile, Entry, EpochEnd, FederatedBundle, FederationRelationship, Holder,
    IssuanceMode, JoinToken, KeyIntent, LoginAttempt, LoginRefused, Member, MemberRole, NodeToken,
    PastEpoch, PendingSvid, RequestMemory, Selector, TokenLogin, UpstreamSeen,
};
use chancery_raft_store::{Actor, journal};
use chancery_raft_store::{Command, Outcome, Proposal, Refusal, RequestId, codec};

use crate::sampled_commands::proposal;
use crate::samples::{Sample, message, sample};
use crate::support::admission;

pub(crate) fn entry() -> Entry {
    Entry {
        id: "6f1b6f5e-6a0f-4b58-9a1c-3c8a52d6b111".into(),
        sequence: 42,
        spiffe_path: "/ns/web/sa/front".into(),
        parent_path: "/spire/agent/k8s_psat/c1/n1".into(),
        selectors: vec![selector("k8s", "ns:web"), selector("k8s", "sa:front")].into(),
        x509_svid_ttl: 3600,
        jwt_svid_ttl: 300,
        federates_with: vec!["other.example".into()].into(),
        admin: true,
        downstream: true,
        expires_at: 1_900_000_000,
        dns_names: vec!["front.web".into()].into(),
        revision_number: 7,
        store_svid: true,
        hint: "internal".into(),
        created_at: 1_800_000_000,
        disable_x509_svid_prefetch: true,
        jwt_svid_include_jti: true,
        wit_svid_ttl: 0,
        position: None,
        svid_values: Default::default(),
    }
}

pub(crate) fn selector(kind: &str, value: &str) -> Selector {
    Selector {
        kind: kind.into(),
        value: value.into(),
    }
}

pub(crate) fn authority() -> Authority {
    Authority {
        downstream_waived: false,
        vacant: false,
        activated_at: None,
        compromised: false,
        certified_at: 0,
        id: "0a1b2c".into(),
        kind: AuthorityKind::X509.into(),
        sequence: 9,
        status: AuthorityStatus::Old.into(),
        slot: "x509/node-3".into(),
        epoch: 4,
        key_id: vec![5; 16],
        key_label: "chancery/c/x509/4".into(),
        key_type: "ec-p256".into(),
        backend: "pkcs11".into(),
        token_serials: vec!["T1".into(), "T2".into()],
        node_id: 3,
        certificate: vec![0x30, 1],
        public_key: vec![0x30, 2],
        issued_at: 1_800_000_000,
        expires_at: 1_831_536_000,
        tainted: true,
        proved_by: vec![1, 3],
        // The fields are newer than the samples that contain it.
        upstream_chain: Vec::new(),
        upstream_root: String::new(),
        upstream_tainted: false,
        ..Default::default()
    }
}

pub(crate) fn authority_name() -> AuthorityName {
    AuthorityName {
        kind: AuthorityKind::Jwt.into(),
        id: "kid-1".into(),
    }
}

pub(crate) fn downstream_ca() -> DownstreamCa {
    DownstreamCa {
        caller_path: "/nested".into(),
        entry_id: "6f1b6f5e-6a0f-4b58-9a1c-3c8a52d6b111".into(),
        authority_id: "0a1b2c".into(),
        serial: "123456789012345678901234567890".into(),
        subject_key_id: "d4e5f6".into(),
        issued_at: 1_800_000_000,
        expires_at: 1_800_086_400,
        // The fields are newer than the samples that contain it.
        cluster_id: String::new(),
        released: false,
    }
}

pub(crate) fn agent_path() -> AgentPath {
    AgentPath {
        path: "/spire/agent/x509pop/a".into(),
    }
}

pub(crate) fn node_token() -> NodeToken {
    NodeToken {
        sha256: vec![3; 32],
        expires_at: 1_800_003_600,
        auto_promote: true,
        replaces: 2,
        invited_on: 0,
        running_end_ms: 0,
        creator: None,
    }
}

pub(crate) fn token_login() -> TokenLogin {
    TokenLogin {
        serial: "5b1d6e0a2f3c4d7e".into(),
        attempt: Some(LoginAttempt {
            node_id: 2,
            boot: 3,
            sequence: 4,
            begun_at: 1_800_000_000,
        }),
        refusal: Some(LoginRefused {
            node_id: 1,
            why: "CKR_PIN_INCORRECT".into(),
            at: 1_799_999_000,
        }),
        lost: 0,
    }
}

pub(crate) fn federated_bundle() -> FederatedBundle {
    FederatedBundle {
        trust_domain: "other.example".into(),
        sequence: 12,
        x509_authorities: vec![BundleCertificate {
            certificate: vec![0x30, 3],
        }],
        jwt_authorities: vec![BundleJwtKey {
            public_key: vec![0x30, 4],
            key_id: "kid-2".into(),
            expires_at: 1_900_000_000,
        }],
        refresh_hint: 300,
        sequence_number: 7,
        wit_authorities: Vec::new(),
    }
}

pub(crate) fn relationship() -> FederationRelationship {
    FederationRelationship {
        trust_domain: "other.example".into(),
        sequence: 13,
        endpoint_url: "https://bundle.other.example:8443/".into(),
        profile: EndpointProfile::HttpsSpiffe.into(),
        endpoint_spiffe_id: "spiffe://other.example/bundle".into(),
    }
}

pub(crate) fn bundle_authority() -> BundleAuthority {
    BundleAuthority {
        kind: AuthorityKind::Jwt.into(),
        id: "kid-3".into(),
        sequence: 14,
        der: vec![0x30, 5],
        expires_at: 1_850_000_000,
        tainted: true,
        // The fields are newer than the samples that contain it.
        publisher: String::new(),
        upstream: false,
        cluster_id: String::new(),
        recorded_at: 0,
        compromised: false,
    }
}

pub(crate) fn child() -> Child {
    Child {
        trusted_roots: None,
        path: "/nested".into(),
        cluster_id: "5f0f1a52-5d6e-4d7a-9b0a-0d3b1c1e2f30".into(),
        name: "payments".into(),
        version: "0.1.0".into(),
        first_seen: 1_800_000_000,
        last_seen: 1_800_000_600,
        entry_id: entry().id.into(),
        node_id: 2,
        newest_root: 0,
        tainted_key_ids: Vec::new(),
        audit_checkpoints: Vec::new(),
        bundle_sequence: None,
        replaceable_until: 0,
        standing: 0,
    }
}

pub(crate) fn checkpoint() -> AuditCheckpoint {
    AuditCheckpoint {
        note: "origin\n5\nroot\n\nsignature\n".into(),
        key: "name+id+key".into(),
    }
}

fn actor() -> Actor {
    Actor {
        is_restricted: Default::default(),
        admin_entry_path: String::new(),
        principal: None,
        id: "uid:0".into(),
        method: "/a.B/C".into(),
        address: "pid:7".into(),
    }
}

pub(crate) fn records() -> Vec<(String, Sample)> {
    let agent = Agent {
        locked: false,
        member: None,
        return_key: Vec::new(),
        return_within: None,
        department: String::new(),
        token_use: None,
        path: agent_path().path,
        sequence: 3,
        attestation_type: "x509pop".into(),
        selectors: vec![selector("x509pop", "subject:cn:a")],
        serial: "1".into(),
        expires_at: 1_800_003_600,
        pending: vec![PendingSvid {
            return_key: Vec::new(),
            serial: "2".into(),
            expires_at: 1_800_007_200,
            has_called: false,
        }],
        can_reattest: true,
        agent_version: "1.14.0".into(),
        origin: None,
        downstream_keys: Vec::new(),
        name_from_administrator: None,
        earlier_addresses: Vec::new(),
        machine_fingerprint: Vec::new(),
        lasting_key: Vec::new(),
        is_lasting_key_newer: false,
        presence: 0,
        address: String::new(),
        machine: Vec::new(),
    };
    let member = Member {
        node_id: 2,
        peer_address: "b:8443".into(),
        api_address: "b:8081".into(),
        spki_sha256: vec![2; 32],
        version: "0.1.0".into(),
        boot: 3,
        server_svid_issuer: "0a1b2c".into(),
        ..Member::default()
    };
    let member_to_be = Member {
        wanted: MemberRole::Learner.into(),
        auto_promote: true,
        replaces: 1,
        ..member.clone()
    };
    let cluster = Cluster {
        parent_servers: Vec::new(),
        id: "c".into(),
        trust_domain: "example.org".into(),
        last_node_id: 3,
        last_sequence: 44,
        bundle_sequence: 5,
        clock_ms: 1_800_000_000_123,
        founding_peers: vec!["a:1".into()],
        feature_level: 0,
        past_epochs: Vec::new(),
        revision_floor: 0,
        issuance_mode: 0,
        authority_scope: 0,
        ledger_from: 0,
        holder_rows: 0,
        upstream: None,
        revocations: 0,
        timeline: None,
        withdrawals: 0,
        has_safe_defaults: false,
        hsm_backup_up_to: None,
    };
    let cluster_of_level_1 = Cluster {
        feature_level: 1,
        ..cluster.clone()
    };
    let intent = KeyIntent {
        request: None,
        slot: "jwt".into(),
        epoch: 2,
        node_id: 1,
        key_id: vec![7; 16],
        key_label: "chancery/c/jwt/2".into(),
        recorded_at: 1_800_000_000,
    };
    let outcome = Outcome {
        refusal: Refusal::AgentBanned.into(),
        entries: vec![EntryResult {
            refusal: Refusal::AlreadyExists.into(),
            entry: Some(entry()),
            ..EntryResult::default()
        }],
        node_id: 4,
        expires_at: 1_800_000_600,
        ..Outcome::default()
    };
    let pruning = Outcome {
        removed: 3,
        ..Outcome::default()
    };
    let of_federation = Outcome {
        entries: vec![EntryResult {
            refusal: Refusal::NoFederatedBundle.into(),
            unknown_bundle: "other.example".into(),
            ..EntryResult::default()
        }],
        federated_bundles: vec![FederatedBundleResult {
            refusal: Refusal::FederatedWith.into(),
            entries: 2,
            more: false,
        }],
        relationships: vec![RelationshipResult {
            refusal: Refusal::LastAuthority.into(),
        }],
        pruned: vec![bundle_authority()],
        ..Outcome::refused(Refusal::BundleFull)
    };
    let bounded = Outcome {
        entries: vec![EntryResult {
            entry_id: entry().id.into(),
            ..EntryResult::default()
        }],
        federated_bundles: vec![FederatedBundleResult {
            entries: 1000,
            more: true,
            ..FederatedBundleResult::default()
        }],
        ..Outcome::refused(Refusal::PublishedTooMuch)
    };
    let restored = Cluster {
        past_epochs: vec![PastEpoch {
            returns_allowed: false,
            is_drill: false,
            cluster_id: "b".into(),
            log_index: 1234,
            state_at_ms: 1_799_999_000_000,
            end: EpochEnd::Recovered.into(),
            ended_at_ms: 1_799_999_900_000,
            ended_by: "uid 0 at host".into(),
            successor: 4,
            // The field is newer than the sample.
            keys_adopted: false,
        }],
        revision_floor: 1_048_577,
        ..cluster.clone()
    };
    let adopted = PastEpoch {
        keys_adopted: true,
        ..restored.past_epochs[0].clone()
    };
    let of_level_3 = Cluster {
        feature_level: 3,
        ledger_from: 44,
        holder_rows: 12,
        ..cluster.clone()
    };
    let below = Cluster {
        feature_level: 5,
        upstream: Some(UpstreamSeen {
            sequence: 7,
            seen_at: 1_800_000_000,
        }),
        ..cluster.clone()
    };
    let holder = Holder {
        kind: AuthorityKind::X509.into(),
        authority_id: "0a1b2c".into(),
        node_id: 2,
        boot: 3,
        path: agent_path().path,
        until: 1_800_003_600,
        number: 17,
        surplus: 0,
    };
    let without_place = Holder {
        node_id: 0,
        boot: 0,
        path: String::new(),
        number: 0,
        surplus: 5,
        ..holder.clone()
    };
    let holders = Outcome {
        holders: vec![Refusal::None.into(), Refusal::NotFound.into()],
        ..Outcome::default()
    };
    let published = BundleAuthority {
        publisher: "/nested".into(),
        ..bundle_authority()
    };
    let of_a_cluster = BundleAuthority {
        cluster_id: child().cluster_id,
        recorded_at: 1_800_000_000,
        ..published.clone()
    };
    let ca_of_a_cluster = DownstreamCa {
        cluster_id: child().cluster_id,
        released: true,
        ..downstream_ca()
    };
    [
        ("record-child", message(child())),
        (
            "record-bundle-authority-of-a-cluster",
            message(of_a_cluster),
        ),
        (
            "record-downstream-ca-of-a-cluster",
            message(ca_of_a_cluster),
        ),
        ("record-entry", message(entry())),
        ("record-agent", message(agent)),
        (
            "record-join-token",
            message(JoinToken {
                return_within: None,
                department: String::new(),
                sha256: vec![1; 32],
                expires_at: 1_800_000_600,
                origin: None,
                running_end_ms: 0,
                creator: None,
                member: None,
                name: None,
            }),
        ),
        ("record-authority", message(authority())),
        (
            "record-authority-below-upstream",
            message(Authority {
                upstream_chain: vec![vec![0x30, 3], vec![0x30, 4]],
                upstream_root: "0d0e0f".into(),
                upstream_tainted: true,
                ..authority()
            }),
        ),
        ("record-key-intent", message(intent)),
        ("record-downstream-ca", message(downstream_ca())),
        ("record-member", message(member)),
        ("record-cluster", message(cluster)),
        ("record-cluster-restored", message(restored)),
        ("record-past-epoch-adopted", message(adopted)),
        ("record-member-to-be", message(member_to_be)),
        ("record-cluster-of-level-1", message(cluster_of_level_1)),
        ("record-cluster-of-level-3", message(of_level_3)),
        ("record-cluster-below-upstream", message(below)),
        ("record-holder", message(holder)),
        ("record-holders-without-place", message(without_place)),
        (
            "outcome-holders",
            sample(holders, codec::encode_outcome, |b| {
                codec::decode_outcome(b).unwrap()
            }),
        ),
        (
            "proposal-with-actor",
            message(Proposal {
                actor: Some(actor()),
                ..proposal(Command::BanAgent(agent_path()))
            }),
        ),
        (
            "record-member-with-checkpoints",
            message(Member {
                audit_checkpoints: vec![checkpoint()],
                ..Member::default()
            }),
        ),
        (
            "record-child-with-checkpoints",
            message(Child {
                audit_checkpoints: vec![checkpoint()],
                ..child()
            }),
        ),
        (
            "record-child-with-retired-cas",
            message(NoteChild {
                child: Some(child()),
                retired_x509_key_ids: vec!["a1b2c3".into()],
                ..NoteChild::default()
            }),
        ),
        (
            "record-upstream-key-changes",
            message(SyncUpstream {
                key_changes: Some(KeyChanges {
                    bundle_sequence: 9,
                    missing: vec![bundle_authority()],
                }),
                ..SyncUpstream::default()
            }),
        ),
        (
            "journal-record",
            message(journal::Record {
                log_index: 20,
                time_ms: 1_800_000_000_123,
                command: "ban_agent".into(),
                actor: Some(actor()),
                rows: vec![journal::RowChange {
                    key: vec![6, b'/'],
                    before: Some(vec![1]),
                    after: Some(Vec::new()),
                }],
                gap: Some(journal::Gap {
                    from: 7,
                    was_full: true,
                }),
                feature_level: 12,
            }),
        ),
        ("record-node-token", message(node_token())),
        ("record-token-login", message(token_login())),
        (
            "proposal-with-clocks",
            message(Proposal {
                clocks: vec![VoterClock {
                    node_id: 2,
                    clock_ms: 1_800_000_000_123,
                }],
                ..proposal(Command::RemoveMember(RemoveMember { node_id: 2 }))
            }),
        ),
        (
            "record-admission-by-token",
            message(AdmitMember {
                token_sha256: vec![3; 32],
                stay_learner: true,
                ..admission(2)
            }),
        ),
        (
            "record-announcement-with-peer-address",
            message(AnnounceMember {
                node_id: 2,
                boot: 3,
                peer_address: "c:8443".into(),
                ..AnnounceMember::default()
            }),
        ),
        (
            "record-founding-at-level-1",
            message(Found {
                cluster_id: "c".into(),
                feature_level: 1,
                ..Found::default()
            }),
        ),
        (
            "record-founding-with-intermediates",
            message(Found {
                cluster_id: "c".into(),
                feature_level: 3,
                issuance_mode: IssuanceMode::Intermediate.into(),
                ..Found::default()
            }),
        ),
        (
            "record-cluster-with-intermediates",
            message(Cluster {
                id: "c".into(),
                feature_level: 3,
                issuance_mode: IssuanceMode::Intermediate.into(),
                ..Cluster::default()
            }),
        ),
        (
            "record-founding-with-a-scope",
            message(Found {
                cluster_id: "c".into(),
                feature_level: 4,
                authority_scope: AuthorityScope::Shared.into(),
                ..Found::default()
            }),
        ),
        (
            "record-cluster-with-a-scope",
            message(Cluster {
                id: "c".into(),
                feature_level: 4,
                authority_scope: AuthorityScope::PerNode.into(),
                ..Cluster::default()
            }),
        ),
        (
            "record-proof-by-intermediate",
            message(ProveAuthority {
                authority: Some(authority_name()),
                node_id: 3,
                with_intermediate: true,
            }),
        ),
        (
            "record-request-memory",
            message(RequestMemory {
                log_index: 77,
                outcome: vec![8, 1],
                applied_at: 0,
            }),
        ),
        (
            "record-request-id",
            message(RequestId {
                node: 2,
                boot: 3,
                sequence: 4,
            }),
        ),
        ("record-federated-bundle", message(federated_bundle())),
        ("record-relationship", message(relationship())),
        ("record-bundle-authority", message(bundle_authority())),
        ("record-bundle-authority-published", message(published)),
        (
            "outcome-bounded",
            sample(bounded, codec::encode_outcome, |b| {
                codec::decode_outcome(b).unwrap()
            }),
        ),
        (
            "outcome-of-federation",
            sample(of_federation, codec::encode_outcome, |b| {
                codec::decode_outcome(b).unwrap()
            }),
        ),
        (
            "outcome",
            sample(outcome, codec::encode_outcome, |b| {
                codec::decode_outcome(b).unwrap()
            }),
        ),
        (
            "outcome-pruning",
            sample(pruning, codec::encode_outcome, |b| {
                codec::decode_outcome(b).unwrap()
            }),
        ),
    ]
    .map(|(name, sample)| (name.to_owned(), sample))
    .into()
}
