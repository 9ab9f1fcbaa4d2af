//! Intermediates for members without the shared token: a member that has the token certifies their
//! keys. So a learner at another site can sign X.509-SVIDs without an HSM.
//!
//! Only members that may receive CA keys are served, over a connection with their recorded key. The member proves possession
//! of the intermediate's key, for this node and for this authority, which must be active or
//! prepared. A node serves one request at a time. Both sides check the certificate against the
//! profile of intermediates, and the signing node writes an audit event.

use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::peer::v1 as wire;
use chancery_api::chancery::peer::v1::custody_server::Custody as CustodyService;
use chancery_cluster::server::PeerServer;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::Members;
use chancery_grpc_service::grpc_service;
use chancery_hsm::{KeySpec, MemorySigner, Signature, SignatureAlgorithm, Signer};
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::key::{KeyKind, PublicKey};
use chancery_identity::x509_svid::{
    Expected, Profile, check_certificate, verify_certificate_signature,
};
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus};
use tokio::sync::Mutex;
use tonic::{Request, Response, Status};

use super::{CertifyError, plan};
use crate::authority::ca_keys::CaKeys;
use crate::authority::key_copies::recipient;
use crate::issue::{Draw, X509Authority};

/// Time limit for a member's answer; then the next one is asked.
const LIMIT: Duration = Duration::from_secs(5);
/// Largest public key: an EC P-384 key needs less.
const KEY_BYTES_MAX: usize = 256;
const TAG: &[u8] = b"chancery intermediate";

/// The message that proves possession of the key.
fn statement(cluster_id: &str, from: u64, to: u64, authority_id: &str, spki: &[u8]) -> Vec<u8> {
    let (from, to) = (from.to_string(), to.to_string());
    let fields = [
        TAG,
        cluster_id.as_bytes(),
        from.as_bytes(),
        to.as_bytes(),
        authority_id.as_bytes(),
    ];
    let mut bytes = Vec::new();
    for field in fields {
        bytes.extend_from_slice(field);
        bytes.push(0);
    }
    bytes.extend_from_slice(spki);
    bytes
}

/// A key of this node that another member must certify, and its context.
pub(super) struct KeyToCertify<'a> {
    pub(super) state: &'a StateHandle,
    pub(super) trust_domain: &'a TrustDomain,
    pub(super) root: &'a X509Authority,
    pub(super) spec: &'a KeySpec,
    pub(super) signer: &'a MemorySigner,
    pub(super) public: &'a PublicKey,
}

impl KeyToCertify<'_> {
    /// Asks the members with the token, one after the other. Returns the certificate and its
    /// expiry.
    pub(super) async fn certify(&self, members: &Members) -> Result<(Vec<u8>, i64), CertifyError> {
        let mut tried = Vec::new();
        for node in members.with_token() {
            match self.ask(node).await {
                Ok(certified) => return Ok(certified),
                Err(why) => tried.push(format!("node {node}: {why}")),
            }
        }
        Err(CertifyError::Elsewhere(if tried.is_empty() {
            "this node has no token, and no member that has one can issue now".to_owned()
        } else {
            format!(
                "no member that has the token certified it: {}",
                tried.join("; ")
            )
        }))
    }

    async fn ask(&self, node: u64) -> Result<(Vec<u8>, i64), String> {
        let consensus = self.state.consensus();
        let spki = self.public.spki_der();
        let authority_id = self.root.id();
        let cluster_id = consensus.cluster_id();
        let statement = statement(cluster_id, consensus.me(), node, authority_id, spki);
        let algorithm = self.spec.key_type.algorithm();
        let proof = self
            .signer
            .sign(&self.spec.key, algorithm, &statement)
            .await;
        let proof = proof.map_err(|e| e.to_string())?;
        let request = wire::CertifyRequest {
            target: None,
            authority_id: authority_id.to_owned(),
            public_key: spki.to_vec(),
            proof: proof.as_bytes().to_vec(),
        };
        let answer = consensus.certify(node, request, LIMIT).await;
        let der = answer.map_err(|e| e.to_string())?.certificate;
        let expected = Expected {
            profile: &Profile::Intermediate,
            id: &SpiffeId::of_trust_domain(self.trust_domain),
            public_key: self.public,
            issuer: Some(self.root.facts()),
            now: consensus.clock().now_unix_ms().div_euclid(1000),
        };
        let facts = check_certificate(&der, &expected)
            .map_err(|e| format!("its certificate differs from the request: {e}"))?;
        verify_certificate_signature(&der, self.root.facts().public_key())
            .map_err(|e| format!("its certificate is not signed by the authority: {e}"))?;
        Ok((der, facts.not_after))
    }
}

/// Certifies intermediates of members without the token. Cheap to clone.
#[derive(Clone)]
pub struct Certifier {
    peers: PeerServer,
    state: StateHandle,
    ca_keys: CaKeys,
    turn: Arc<Mutex<()>>,
}

impl Certifier {
    /// Largest request, many times what is needed.
    pub const MESSAGE_BYTES_MAX: usize = 16 << 10;

    /// Serves the members that `peers` admits.
    pub fn new(peers: PeerServer, state: StateHandle, ca_keys: CaKeys) -> Self {
        Self {
            peers,
            state,
            ca_keys,
            turn: Arc::default(),
        }
    }
}

/// Returns the key in a request from node `from` to `me`, if the caller has proved possession.
fn proved(
    cluster_id: &str,
    from: u64,
    me: u64,
    request: &wire::CertifyRequest,
) -> Result<PublicKey, Status> {
    let bad = |why: String| Status::invalid_argument(format!("the key to certify: {why}"));
    let spki = &request.public_key;
    if spki.len() > KEY_BYTES_MAX {
        return Err(bad(format!("has more than {KEY_BYTES_MAX} bytes")));
    }
    let key = PublicKey::from_spki_der(spki).map_err(|e| bad(e.to_string()))?;
    let algorithm = match key.kind() {
        KeyKind::EcP256 => SignatureAlgorithm::EcdsaP256Sha256,
        KeyKind::EcP384 => SignatureAlgorithm::EcdsaP384Sha384,
        _ => return Err(bad("is not an EC P-256 or P-384 key".to_owned())),
    };
    let statement = statement(cluster_id, from, me, &request.authority_id, spki);
    let proof = Signature::from_raw(algorithm, request.proof.clone());
    let proof = proof.map_err(|e| bad(format!("its proof: {e}")))?;
    if !chancery_hsm::verify(spki, algorithm, &statement, &proof) {
        return Err(Status::permission_denied(
            "the caller did not prove possession of the key",
        ));
    }
    Ok(key)
}

/// Whether an authority may certify intermediates: it must be active or prepared.
fn certifies(authority: &Authority, now: i64) -> bool {
    let status = authority.status();
    let signs = matches!(status, AuthorityStatus::Active | AuthorityStatus::Prepared);
    authority.node_id == 0 && signs && plan::may_sign(authority, now)
}

/// The authority with this ID, if it may certify an intermediate of the member `from`.
fn authority_for(
    directory: &Directory,
    from: u64,
    id: &str,
    now: i64,
) -> Result<Arc<Authority>, Status> {
    recipient(directory, from)?;
    let mut all = directory.authorities_of(AuthorityKind::X509);
    all.find(|a| a.id == id && certifies(a, now))
        .cloned()
        .ok_or_else(|| {
            Status::failed_precondition(
                "there is no shared authority with this id that is active or prepared",
            )
        })
}

#[grpc_service]
impl CustodyService for Certifier {
    async fn certify(
        &self,
        request: Request<wire::CertifyRequest>,
    ) -> Result<Response<wire::CertifyResponse>, Status> {
        let from = self
            .peers
            .check(&request, request.get_ref().target.as_ref())?;
        let request = request.into_inner();
        let consensus = self.state.consensus();
        let key = proved(consensus.cluster_id(), from, consensus.me(), &request)?;
        // They are signed ahead of other requests, so members must not be able to fill the token's
        // queue.
        let turn = Arc::clone(&self.turn).try_lock_owned().map_err(|_| {
            Status::resource_exhausted("another member's intermediate is being certified here")
        })?;
        // With a barrier, so that a member that was just removed does not get a CA that lasts a
        // day.
        self.state.ensure_latest().await?;
        self.state.ensure_fresh().await?;
        let now = consensus.clock().now_unix_ms().div_euclid(1000);
        let record = {
            let directory = self.state.local();
            if !self.ca_keys.shares(directory.cluster()) {
                return Err(Status::failed_precondition(
                    "each node has authorities of its own",
                ));
            }
            authority_for(&directory, from, &request.authority_id, now)?
        };
        if !self.ca_keys.is_usable(&record.id) {
            return Err(Status::unavailable(
                "this node cannot sign with the authority now",
            ));
        }
        let intermediates = self.ca_keys.intermediates().clone();
        let failed = |error: CertifyError| {
            // Operators get the reason; it may contain names of tokens, files and modules.
            tracing::warn!(node = from, error = %chancery_base::errors::chain(&error), "a member's intermediate was not certified");
            Status::unavailable("the authority did not sign; this node's log says why")
        };
        let root = intermediates.root(&record).map_err(failed)?;
        let draw = Draw::new(&**consensus.clock());
        let (ca_keys, state) = (self.ca_keys.clone(), self.state.clone());
        // It runs to its end even if the caller disconnects: the token is working on it, and the
        // event must be written.
        let issued = tokio::spawn(async move {
            let _turn = turn;
            intermediates
                .certificate(&ca_keys, &state, &root, &key, from, &draw)
                .await
        });
        let issued = issued
            .await
            .map_err(|_| Status::internal("certifying ended unexpectedly"))?;
        let certificate = issued.map_err(failed)?.certificate_der;
        Ok(Response::new(wire::CertifyResponse { certificate }))
    }
}

#[cfg(test)]
mod tests {
    use chancery_hsm::{KeyId, KeyRef, KeyType};
    use chancery_raft_store::model::{
        ConfirmedServer, Member, Rotation, RotationReason, Rotations,
    };
    use chancery_raft_store::view::Table;
    use prost::Message;
    use tonic::Code;

    use super::*;

    #[test]
    fn statement_binds_key_authority_caller_and_node() {
        let of = statement("c", 4, 1, "a", b"key");
        assert_eq!(of, b"chancery intermediate\0c\x004\x001\0a\0key");
        for other in [
            statement("d", 4, 1, "a", b"key"),
            statement("c", 5, 1, "a", b"key"),
            statement("c", 4, 2, "a", b"key"),
            statement("c", 4, 1, "b", b"key"),
            statement("c", 4, 1, "a", b"yek"),
        ] {
            assert_ne!(of, other);
        }
    }

    #[test]
    fn certifies_only_active_or_prepared_authority() {
        let of = |status: AuthorityStatus, tainted: bool, node_id: u64| {
            let mut authority = Authority {
                node_id,
                tainted,
                expires_at: 100,
                ..Authority::default()
            };
            authority.set_status(status);
            certifies(&authority, 99)
        };
        assert!(of(AuthorityStatus::Active, false, 0));
        assert!(of(AuthorityStatus::Prepared, false, 0));
        for (status, tainted, node_id) in [
            (AuthorityStatus::Old, false, 0),
            (AuthorityStatus::Revoked, false, 0),
            (AuthorityStatus::Active, true, 0),
            (AuthorityStatus::Active, false, 1),
        ] {
            assert!(!of(status, tainted, node_id), "{status:?}");
        }
    }

    #[test]
    fn authority_for_unconfirmed_member_is_refused() {
        let member = |node_id| Member {
            node_id,
            ..Member::default()
        };
        let authority = Authority {
            id: "new".into(),
            kind: AuthorityKind::X509.into(),
            status: AuthorityStatus::Prepared.into(),
            expires_at: 100,
            ..Authority::default()
        };
        let rotations = Rotations {
            last: Some(Rotation {
                reason: RotationReason::Compromised.into(),
                confirmed: vec![ConfirmedServer::of(&member(1))],
                ..Rotation::default()
            }),
            ..Rotations::default()
        };
        let mut directory = Directory::default();
        for (key, row) in [
            (
                Table::Authorities.key(b"\x01new"),
                authority.encode_to_vec(),
            ),
            (
                Table::Members.key(&1_u64.to_be_bytes()),
                member(1).encode_to_vec(),
            ),
            (
                Table::Members.key(&2_u64.to_be_bytes()),
                member(2).encode_to_vec(),
            ),
            (
                Table::Rotations.key(b"rotations"),
                rotations.encode_to_vec(),
            ),
        ] {
            directory.absorb_row(&key, Some(&row)).unwrap();
        }
        assert_eq!(authority_for(&directory, 1, "new", 99).unwrap().id, "new");
        let refusal = authority_for(&directory, 2, "new", 99).unwrap_err();
        assert_eq!(refusal.code(), Code::PermissionDenied);
        assert!(refusal.message().contains("confirm it"), "{refusal}");
    }

    async fn asked(key_type: KeyType) -> wire::CertifyRequest {
        let signer = MemorySigner::new();
        let spec = KeySpec {
            key: KeyRef {
                id: KeyId::new([1; 16]),
                label: "own".into(),
            },
            key_type,
        };
        let spki = signer.generate(&spec).await.unwrap().spki_der;
        let statement = statement("c", 4, 1, "a", &spki);
        let algorithm = key_type.algorithm();
        let proof = signer.sign(&spec.key, algorithm, &statement).await.unwrap();
        wire::CertifyRequest {
            target: None,
            authority_id: "a".into(),
            public_key: spki,
            proof: proof.as_bytes().to_vec(),
        }
    }

    #[tokio::test]
    async fn proved_without_possession_is_refused() {
        let good = asked(KeyType::EcP256).await;
        let code = |cluster: &str, from, me, request: &wire::CertifyRequest| {
            proved(cluster, from, me, request)
                .map_err(|status| status.code())
                .err()
        };
        assert_eq!(code("c", 4, 1, &good), None);
        let denied = Some(Code::PermissionDenied);
        assert_eq!(code("d", 4, 1, &good), denied, "in another cluster");
        assert_eq!(code("c", 5, 1, &good), denied, "by another member");
        assert_eq!(code("c", 4, 2, &good), denied, "at another node");
        let authority_id = "b".into();
        let other = wire::CertifyRequest {
            authority_id,
            ..good.clone()
        };
        assert_eq!(code("c", 4, 1, &other), denied, "under another authority");
        let public_key = asked(KeyType::EcP256).await.public_key;
        let other = wire::CertifyRequest {
            public_key,
            ..good.clone()
        };
        assert_eq!(code("c", 4, 1, &other), denied, "for another key");
        let invalid = Some(Code::InvalidArgument);
        let longer = asked(KeyType::EcP384).await;
        assert_eq!(code("c", 4, 1, &longer), None);
        assert_eq!(code("c", 5, 1, &longer), denied, "P-384, by another member");
        let ed25519 = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let ed25519 = rcgen::PublicKeyData::subject_public_key_info(&ed25519);
        for (public_key, proof) in [
            (ed25519, good.proof.clone()),
            (Vec::new(), good.proof.clone()),
            (vec![0; KEY_BYTES_MAX + 1], good.proof.clone()),
            (good.public_key.clone(), Vec::new()),
        ] {
            let broken = wire::CertifyRequest {
                public_key,
                proof,
                ..good.clone()
            };
            assert_eq!(code("c", 4, 1, &broken), invalid);
        }
    }
}
