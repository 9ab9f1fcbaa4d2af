//! One node with the real planner, `apply` and key table, and a simulated clock.

use chancery_hsm::{KeyId, KeySpec, KeyType, MemorySigner, Signer};
use chancery_raft_store::apply::apply;
use chancery_raft_store::command::{
    AdmitMember, AuthorityName, BeginKey, FEATURE_LEVEL, Found, PruneAuthorities, RecordAuthority,
    VoterClock,
};
use chancery_raft_store::model::{Authority, AuthorityScope};
use chancery_raft_store::view::Writes;
use chancery_raft_store::{Command, Proposal};

use super::*;
use crate::authority::plan::{self, PlanInput, Step};
use crate::test_support::Rows;

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;
const POLICY: Policy = Policy {
    me: 1,
    is_leader: true,
    is_token: false,
    limit: 1_024,
};

#[derive(Default)]
struct Node {
    now: i64,
    index: u64,
    rows: Rows,
    directory: Directory,
    signer: MemorySigner,
}

impl Node {
    fn founded() -> Self {
        let mut node = Self {
            now: 1_800_000_000,
            ..Self::default()
        };
        node.apply(Command::Found(Found {
            cluster_id: "c".into(),
            trust_domain: "example.org".into(),
            founder: Some(AdmitMember {
                peer_address: "node-1:8443".into(),
                spki_sha256: vec![1; 32],
                ..AdmitMember::default()
            }),
            founding_peers: vec!["node-1:8443".into()],
            feature_level: FEATURE_LEVEL,
            authority_scope: AuthorityScope::PerNode.into(),
            ..Found::default()
        }));
        node
    }

    fn apply(&mut self, command: Command) {
        let clock_ms = self.now * 1000;
        let proposal = Proposal {
            time_ms: clock_ms,
            clocks: vec![VoterClock {
                node_id: 1,
                clock_ms,
            }],
            ..Proposal::new(None, command)
        };
        self.index += 1;
        let applied = apply(&self.rows, &Writes::new(), self.index, &proposal).unwrap();
        self.directory.absorb(&applied.writes).unwrap();
        for (key, value) in applied.writes {
            match value {
                Some(value) => self.rows.0.insert(key, value),
                None => self.rows.0.remove(&key),
            };
        }
        applied.outcome.accepted().unwrap();
    }

    fn input(&self) -> PlanInput {
        let kinds = AuthorityKind::ALL.into_iter();
        let all = kinds.flat_map(|kind| self.directory.authorities_of(kind));
        let authorities: Vec<Authority> = all.map(|a| (**a).clone()).collect();
        PlanInput {
            me: 1,
            leader: true,
            scope: AuthorityScope::PerNode,
            kinds: AuthorityKind::ALL.to_vec(),
            now: self.now,
            time: chancery_raft_store::model::ClusterTime::steady(self.now * 1_000),
            usable: authorities.iter().map(|a| a.id.clone()).collect(),
            authorities,
            intents: self.directory.intents().cloned().collect(),
            ..PlanInput::default()
        }
    }

    async fn generate(&self, id: &[u8], label: &str) -> Vec<u8> {
        let key = KeyRef {
            id: KeyId::try_from(id).unwrap(),
            label: label.to_owned(),
        };
        let key_type = KeyType::EcP256;
        let public = self.signer.generate(&KeySpec { key, key_type }).await;
        public.unwrap().spki_der
    }

    /// Carries out every step that is due.
    async fn rotate(&mut self) {
        loop {
            let steps = plan::plan(&self.input());
            if steps.is_empty() {
                return;
            }
            for step in steps {
                let command = self.command(step).await;
                self.apply(command);
            }
        }
    }

    async fn command(&self, step: Step) -> Command {
        match step {
            Step::Begin { slot, epoch, .. } => Command::BeginKey(BeginKey {
                key_label: format!("chancery/c/{slot}/{epoch}"),
                key_id: self.index.to_be_bytes().repeat(2),
                node_id: 1,
                slot,
                epoch,
            }),
            Step::Make { kind, intent } => Command::RecordAuthority(RecordAuthority {
                authority: Some(Authority {
                    public_key: self.generate(&intent.key_id, &intent.key_label).await,
                    kind: kind.into(),
                    id: intent.key_label.clone(),
                    slot: intent.slot,
                    epoch: intent.epoch,
                    key_id: intent.key_id,
                    key_label: intent.key_label,
                    node_id: 1,
                    issued_at: self.now,
                    expires_at: self.now + DAY,
                    ..Authority::default()
                }),
            }),
            Step::Activate { kind, id } => Command::ActivateAuthority(AuthorityName {
                kind: kind.into(),
                id,
            }),
            Step::Prune { authorities } => {
                Command::PruneAuthorities(PruneAuthorities { authorities })
            }
            other => panic!("{other:?}"),
        }
    }

    async fn due(&self, policy: &Policy) -> Vec<KeyRef> {
        let listed = self.signer.list(LABELS).await.unwrap();
        policy.due(&listed, &self.directory)
    }
}

#[tokio::test]
async fn due_five_years_of_rotations_keep_keys_and_state_bounded() {
    let mut node = Node::founded();
    let (mut deleted, mut most_keys, mut most_rows) = (0, 0, 0);
    for _ in 0..5 * 365 * 6 {
        node.rotate().await;
        for key in node.due(&POLICY).await {
            node.signer.delete(&key).await.unwrap();
            deleted += 1;
        }
        let (input, listed) = (node.input(), node.signer.list(LABELS).await.unwrap());
        for kind in AuthorityKind::ALL {
            let until = plan::signs_until(&input, kind);
            assert!(until >= Some(node.now + 4 * HOUR), "{kind:?}: {until:?}");
        }
        let missing = Known::of(&node.directory).missing(&listed, &[1], "");
        assert_eq!(missing, []);
        most_keys = most_keys.max(listed.len());
        most_rows = most_rows.max(node.rows.0.len());
        node.now += 4 * HOUR;
    }
    // Each kind gets two keys a day, and a key is kept for two days.
    let kinds = AuthorityKind::ALL.len();
    assert_eq!((deleted, most_keys), (kinds * (2 * 5 * 365 - 4), kinds * 4));
    assert!(most_rows <= most_keys + 8, "{most_rows} rows");
}

#[tokio::test]
async fn due_keys_of_a_newer_state_stay_until_room_is_needed() {
    let mut node = Node::founded();
    node.rotate().await;
    let labels = ["c/x509/node-1/1", "c/x509/node-1/2", "other/x509/node-1/1"];
    for (id, label) in (200..).zip(labels) {
        node.generate(&[id; 16], &format!("chancery/{label}")).await;
    }
    assert_eq!(node.due(&POLICY).await, []);
    let due = node.due(&Policy { limit: 8, ..POLICY }).await;
    let ids: Vec<_> = due.iter().map(|key| key.id.as_bytes()[0]).collect();
    assert_eq!(ids, [200, 201]);
}

#[test]
fn is_responsible_in_a_token_is_the_owner_or_the_leader() {
    let directory = Node::founded().directory;
    for (slot, me, is_leader, expected) in [
        ("jwt", 1, true, true),
        ("jwt", 1, false, false),
        ("jwt/node-1", 1, false, true),
        ("jwt/node-1", 2, true, false),
        ("jwt/node-9", 2, true, true),
    ] {
        let policy = Policy {
            me,
            is_leader,
            is_token: true,
            ..POLICY
        };
        let key = KeyRef {
            id: KeyId::new([1; 16]),
            label: format!("chancery/c/{slot}/3"),
        };
        let found = policy.is_responsible(&key, &directory);
        assert_eq!(found, expected, "{slot} on node {me}");
    }
}

#[tokio::test]
async fn founded_beside_keys_of_another_cluster_names_them() {
    let mut node = Node::founded();
    node.rotate().await;
    let listed = node.signer.list(LABELS).await.unwrap();
    assert_eq!(founded_beside(&listed, &node.directory), None);

    node.generate(&[200; 16], "chancery/other/x509/1").await;
    let listed = node.signer.list(LABELS).await.unwrap();
    let warning = founded_beside(&listed, &node.directory).unwrap();
    assert!(warning.contains("chancery/other/*"), "{warning}");
}
