//! One of each command, with a value in every field, for [`crate::samples`].

use chancery_raft_store::command::{
    AbandonKey, ActivateAgents, Activation, AdoptKeys, AnnounceMember, AppendBundle, AttestAgent,
    AuthorityName, BeginKey, BundleFields, ChangeMembers, ClaimLogin, CreateEntries,
    CreateJoinToken, CreateNodeToken, DeleteEntries, DeleteFederatedBundles, DeleteMode,
    EntryFields, EntryUpdate, FederatedBundles, Found, HolderNote, ImportBan, LoginEnd, NoteChild,
    NoteHolders, ProveAuthority, PruneAgents, PruneAuthorities, PruneBundle, PruneChildren,
    PruneEntries, PruneHolders, PruneJoinTokens, RaiseFeatureLevel, RecordAuthority,
    RecordCheckpoints, RecordDownstreamCa, RecordServerSvid, RelationshipDraft, RelationshipFields,
    Relationships, RemoveMember, RenewAgent, ReportRenewals, RetireAuthorities, RetireChild,
    SetAgentVersion, SetAuthorityScope, SetClock, SetIssuanceMode, SettleLogin, SyncUpstream,
    TrustDomains, UpdateEntries, UpdateFederatedBundles, UpdateRelationships,
};
use chancery_raft_store::model::{
    AuthorityKind, AuthorityScope, BundleAuthority, Entry, IssuanceMode, JoinToken,
};
use chancery_raft_store::{Command, Proposal, RequestId, codec};

use crate::sampled_records::{
    agent_path, authority, authority_name, bundle_authority, checkpoint, child, downstream_ca,
    entry, federated_bundle, node_token, relationship, selector,
};
use crate::samples::{Sample, sample};
use crate::support::admission;

pub(crate) fn joining() -> [Command; 4] {
    [
        Command::Found(Found {
            cluster_id: "c".into(),
            trust_domain: "example.org".into(),
            founder: Some(admission(1)),
            founding_peers: vec!["a:1".into(), "b:1".into()],
            // The field is newer than the sample.
            feature_level: 0,
            issuance_mode: 0,
            authority_scope: 0,
            has_safe_defaults: false,
        }),
        Command::AdmitMember(admission(2)),
        Command::AnnounceMember(AnnounceMember {
            node_id: 2,
            api_address: "b:8081".into(),
            version: "0.1.0".into(),
            boot: 3,
            // The field is newer than the sample.
            peer_address: String::new(),
        }),
        Command::RecordServerSvid(RecordServerSvid {
            node_id: 2,
            authority_id: "0a1b2c".into(),
        }),
    ]
}

pub(crate) fn changing_members() -> [Command; 5] {
    [
        Command::CreateNodeToken(CreateNodeToken {
            token: Some(node_token()),
            ttl: 3600,
        }),
        Command::ChangeMembers(ChangeMembers {
            promote: vec![4, 5],
            demote: vec![1],
            remove: vec![2, 3],
            allow_even: true,
        }),
        Command::RemoveMember(RemoveMember { node_id: 2 }),
        Command::RaiseFeatureLevel(RaiseFeatureLevel { level: 1 }),
        Command::SetClock(SetClock {
            clock_ms: 1_800_000_000_000,
        }),
    ]
}

pub(crate) fn registering() -> [Command; 11] {
    let path = agent_path().path;
    [
        Command::AttestNewAgent(AttestAgent {
            path: path.clone(),
            attestation_type: "aws_iid".into(),
            selectors: vec![selector("aws_iid", "region:eu-west-1")],
            serial: "5".into(),
            expires_at: 1_800_003_600,
            holder: Some(noted()),
            ..AttestAgent::default()
        }),
        Command::CreateEntries(CreateEntries {
            entries: vec![entry(), Entry::default()],
        }),
        Command::DeleteEntries(DeleteEntries {
            ids: vec!["a".into(), "b".into()],
        }),
        Command::CreateJoinToken(CreateJoinToken {
            token: Some(JoinToken {
                return_within: None,
                department: String::new(),
                sha256: vec![1; 32],
                expires_at: 0,
                origin: None,
                running_end_ms: 0,
                creator: None,
                member: None,
                name: None,
            }),
            ttl: 600,
            alias: Some(entry()),
            // The field is newer than the sample, like `pruned` of the outcome.
            accept_similar_alias: false,
        }),
        Command::AttestAgent(AttestAgent {
            address: String::new(),
            member: None,
            return_key: Vec::new(),
            key_sha256: Vec::new(),
            is_key_unproven: false,
            path: path.clone(),
            attestation_type: "x509pop".into(),
            selectors: vec![selector("x509pop", "subject:cn:a")],
            serial: "123456789012345678901234567890".into(),
            expires_at: 1_800_003_600,
            can_reattest: true,
            token_sha256: vec![1; 32],
            // The field is newer than the sample: see [`attested_and_held`].
            holder: None,
            origin: None,
        }),
        Command::RenewAgent(RenewAgent {
            caller_serial: String::new(),
            return_key: Vec::new(),
            path: path.clone(),
            serial: "2".into(),
            expires_at: 1_800_007_200,
            holder: None,
        }),
        Command::ActivateAgents(ActivateAgents {
            activations: vec![Activation {
                address: String::new(),
                path: path.clone(),
                serial: "2".into(),
            }],
        }),
        Command::BanAgent(agent_path()),
        Command::DeleteAgent(agent_path()),
        Command::ImportBan(ImportBan {
            path: path.clone(),
            attestation_type: "x509pop".into(),
            selectors: vec![selector("x509pop", "subject:cn:a")],
            can_reattest: true,
            expires_at: 1_800_003_600,
            origin: None,
        }),
        Command::SetAgentVersion(SetAgentVersion {
            path,
            version: "1.14.0".into(),
        }),
    ]
}

pub(crate) fn keeping_house() -> [Command; 5] {
    [
        Command::UpdateEntries(UpdateEntries {
            updates: vec![
                EntryUpdate {
                    id: entry().id.into(),
                    values: Some(entry()),
                    // The sample is older than the field.
                    fields: Some(EntryFields {
                        wit_svid_ttl: false,
                        ..EntryFields::OF_SPIRE
                    }),
                },
                EntryUpdate::default(),
            ],
        }),
        Command::PruneEntries(PruneEntries {
            ids: vec!["a".into(), "b".into()],
        }),
        Command::PruneAgents(PruneAgents {
            default_return_within: 0,
            paths: vec![agent_path().path],
            expired_for: 86_400,
            include_non_reattestable: true,
        }),
        Command::PruneJoinTokens(PruneJoinTokens {
            sha256: vec![vec![1; 32]],
            expired_for: 3_600,
        }),
        Command::PruneAuthorities(PruneAuthorities {
            authorities: vec![authority_name()],
        }),
    ]
}

pub(crate) fn making_keys() -> [Command; 12] {
    [
        Command::AdoptKeys(AdoptKeys {
            cluster_ids: vec!["b".into()],
        }),
        Command::SetIssuanceMode(SetIssuanceMode {
            mode: IssuanceMode::Intermediate.into(),
        }),
        Command::SetAuthorityScope(SetAuthorityScope {
            scope: AuthorityScope::PerNode.into(),
        }),
        Command::RetireAuthorities(RetireAuthorities {
            kind: AuthorityKind::X509.into(),
            ids: vec!["0a1b2c".into()],
        }),
        Command::BeginKey(BeginKey {
            slot: "jwt".into(),
            epoch: 2,
            node_id: 1,
            key_id: vec![7; 16],
            key_label: "chancery/c/jwt/2".into(),
        }),
        Command::AbandonKey(AbandonKey {
            slot: "jwt".into(),
            epoch: 2,
        }),
        Command::RecordAuthority(RecordAuthority {
            authority: Some(authority()),
        }),
        Command::ProveAuthority(ProveAuthority {
            authority: Some(authority_name()),
            node_id: 2,
            with_intermediate: false,
        }),
        Command::ActivateAuthority(authority_name()),
        Command::TaintAuthority(authority_name()),
        Command::RevokeAuthority(authority_name()),
        Command::RecordDownstreamCa(RecordDownstreamCa {
            ca: Some(downstream_ca()),
        }),
    ]
}

pub(crate) fn logging_in() -> [Command; 2] {
    [
        Command::ClaimLogin(ClaimLogin {
            serial: "5b1d6e0a2f3c4d7e".into(),
            node_id: 2,
            boot: 3,
            sequence: 4,
            ordered: true,
            holder_unreachable: false,
            repeats: false,
        }),
        Command::SettleLogin(SettleLogin {
            serial: "5b1d6e0a2f3c4d7e".into(),
            node_id: 2,
            boot: 3,
            sequence: 4,
            end: LoginEnd::Refused.into(),
            why: "CKR_PIN_INCORRECT".into(),
        }),
    ]
}

pub(crate) fn federating() -> [Command; 9] {
    let bundles = || vec![federated_bundle()];
    let drafts = || {
        vec![RelationshipDraft {
            relationship: Some(relationship()),
            bundle: Some(federated_bundle()),
        }]
    };
    [
        Command::CreateFederatedBundles(FederatedBundles { bundles: bundles() }),
        Command::UpdateFederatedBundles(UpdateFederatedBundles {
            bundles: bundles(),
            fields: Some(BundleFields {
                x509_authorities: true,
                jwt_authorities: true,
                refresh_hint: true,
                sequence_number: true,
                wit_authorities: false,
            }),
        }),
        Command::SetFederatedBundles(FederatedBundles { bundles: bundles() }),
        Command::DeleteFederatedBundles(DeleteFederatedBundles {
            trust_domains: vec!["other.example".into()],
            mode: DeleteMode::Dissociate.into(),
        }),
        Command::CreateRelationships(Relationships { drafts: drafts() }),
        Command::UpdateRelationships(UpdateRelationships {
            drafts: drafts(),
            fields: Some(RelationshipFields {
                endpoint_url: true,
                profile: true,
                bundle: true,
            }),
        }),
        Command::DeleteRelationships(TrustDomains {
            names: vec!["other.example".into()],
        }),
        Command::AppendBundle(AppendBundle {
            authorities: vec![bundle_authority()],
        }),
        Command::PruneBundle(PruneBundle {
            expires_before: 1_799_913_600,
        }),
    ]
}

pub(crate) fn holding() -> [Command; 3] {
    let authority = || AuthorityName {
        kind: AuthorityKind::X509.into(),
        id: "0a1b2c".into(),
    };
    [
        Command::NoteHolders(NoteHolders {
            node_id: 2,
            boot: 3,
            number: 17,
            notes: vec![
                HolderNote {
                    authority: Some(authority()),
                    path: agent_path().path,
                    until: 1_800_003_600,
                },
                HolderNote {
                    authority: Some(authority_name()),
                    path: String::new(),
                    until: 0,
                },
            ],
        }),
        Command::ReportRenewals(ReportRenewals {}),
        Command::PruneHolders(PruneHolders {
            keys: vec![vec![1, b'a', 0]],
        }),
    ]
}

fn noted() -> NoteHolders {
    NoteHolders {
        node_id: 2,
        boot: 3,
        number: 18,
        notes: vec![HolderNote {
            authority: Some(authority_name()),
            path: agent_path().path,
            until: 1_800_003_600,
        }],
    }
}

/// Includes the note about the holder of the SVID.
pub(crate) fn attested_and_held() -> Command {
    Command::AttestAgent(AttestAgent {
        path: agent_path().path,
        serial: "3".into(),
        holder: Some(noted()),
        ..AttestAgent::default()
    })
}

/// Includes the note about the holder of the SVID.
pub(crate) fn renewed_and_held() -> Command {
    Command::RenewAgent(RenewAgent {
        path: agent_path().path,
        serial: "4".into(),
        holder: Some(noted()),
        ..RenewAgent::default()
    })
}

pub(crate) fn below_upstream() -> [Command; 1] {
    [Command::SyncUpstream(SyncUpstream {
        authorities: vec![BundleAuthority {
            upstream: true,
            ..bundle_authority()
        }],
        sequence: 7,
        ..SyncUpstream::default()
    })]
}

pub(crate) fn proposal(command: Command) -> Proposal {
    let request = Some(RequestId {
        node: 2,
        boot: 3,
        sequence: 4,
    });
    Proposal {
        request,
        time_ms: 1_800_000_000_123,
        clocks: Vec::new(),
        actor: None,
        running_ms: 0,
        command: Some(command),
    }
}

/// Commands about downstream clusters.
pub(crate) fn looking_down() -> Vec<Command> {
    vec![
        Command::NoteChild(NoteChild {
            child: Some(child()),
            reports_jwt_keys: true,
            jwt_key_ids: vec!["k1".into(), "k2".into()],
            x509_key_ids: vec!["d4e5f6".into()],
            // The sample is older than the field.
            retired_x509_key_ids: Vec::new(),
            succession: None,
        }),
        Command::PruneChildren(PruneChildren {
            unlisted: vec![child().path],
        }),
        Command::RetireChild(RetireChild {
            path: child().path,
            cluster_id: child().cluster_id,
        }),
    ]
}

/// One command of each kind.
pub(crate) fn one_of_each() -> impl Iterator<Item = Command> {
    joining()
        .into_iter()
        .chain(changing_members())
        .chain(registering())
        .chain(keeping_house())
        .chain(making_keys())
        .chain(logging_in())
        .chain(federating())
        .chain(holding())
        .chain(below_upstream())
        .chain(looking_down())
        .chain([Command::RecordCheckpoints(RecordCheckpoints {
            node_id: 2,
            checkpoints: vec![checkpoint()],
        })])
        .chain(crate::sampled_swarms::commands())
        .chain(crate::sampled_departments::commands())
        .chain(crate::sampled_sets::commands())
        .chain(crate::sampled_returns::commands())
        .chain(crate::sampled_signing_requests::commands())
        .chain(crate::sampled_invitations::commands())
        .chain(crate::sampled_locks::commands())
        .chain(crate::sampled_faults::commands())
        .chain(crate::sampled_revocations::commands())
        .chain(crate::sampled_rotations::commands())
        .chain(crate::sampled_hosts::commands())
}

pub(crate) fn commands() -> Vec<(String, Sample)> {
    let all = one_of_each();
    all.map(|command| {
        let name = format!("command-{}", command.name());
        let encode = |p: &Proposal| codec::encode_proposal(p);
        (
            name,
            sample(proposal(command), encode, |bytes| {
                codec::decode_proposal(bytes).unwrap()
            }),
        )
    })
    .collect()
}
