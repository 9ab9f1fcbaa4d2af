//! The client of a call, as authenticated by its connection.
//!
//! Only this crate can create a [`Caller`], so other code cannot make one up.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use aws_lc_rs::digest::{SHA256, digest};
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::x509_svid::{Purpose, VerifyError, read_svid, verify_chain};
use rustls::pki_types::CertificateDer;

/// The client of a connection, in the extensions of each request. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// A process on this machine, through the admin socket.
    Local(LocalCaller),
    /// A TLS client without a certificate.
    Anonymous(AnonymousCaller),
    /// A TLS client with a valid X.509-SVID.
    Certificate(Arc<CertificateCaller>),
    /// A TLS client with a key of its own, which may have a sign-in. It never has a SPIFFE ID.
    Key(KeyCaller),
}

/// A TLS client that has proved a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyCaller {
    address: SocketAddr,
    key_sha256: [u8; 32],
}

impl KeyCaller {
    pub(crate) fn new(address: SocketAddr, key_sha256: [u8; 32]) -> Self {
        Self {
            address,
            key_sha256,
        }
    }

    /// Address of the client.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// SHA-256 of the SubjectPublicKeyInfo of its key.
    pub fn key_sha256(&self) -> &[u8; 32] {
        &self.key_sha256
    }
}

/// A process on this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalCaller {
    uid: u32,
    gid: u32,
    pid: Option<i32>,
    login_uid: Option<u32>,
}

/// A TLS client without a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AnonymousCaller {
    address: SocketAddr,
}

/// A TLS client whose X.509-SVID was valid during the handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateCaller {
    address: SocketAddr,
    id: SpiffeId,
    serial: String,
    not_before: i64,
    not_after: i64,
    chain: Vec<CertificateDer<'static>>,
    key_sha256: OnceLock<Option<Vec<u8>>>,
    is_ours: Verified,
}

/// The version of the trust bundle with which a check has last succeeded; 0 if none has.
#[derive(Debug, Clone, Default)]
struct Verified(Arc<AtomicU64>);

impl PartialEq for Verified {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Verified {}

impl LocalCaller {
    pub(crate) fn new(uid: u32, gid: u32, pid: Option<i32>) -> Self {
        Self {
            uid,
            gid,
            pid,
            login_uid: pid.and_then(login_uid),
        }
    }

    /// The user who logged in to the session of the process, which `sudo` and `su` do not change. `None` for a
    /// service, and if this process cannot see the other one.
    pub fn login_uid(&self) -> Option<u32> {
        self.login_uid
    }

    /// Process ID at the time of connecting, if the system provides it.
    pub fn pid(&self) -> Option<i32> {
        self.pid
    }

    /// Effective user ID of the process at the time of connecting.
    pub fn uid(&self) -> u32 {
        self.uid
    }

    /// Effective group ID of the process at the time of connecting.
    pub fn gid(&self) -> u32 {
        self.gid
    }
}

impl AnonymousCaller {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self { address }
    }

    /// Address of the client.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl CertificateCaller {
    pub(crate) fn new(
        address: SocketAddr,
        id: SpiffeId,
        serial: String,
        (not_before, not_after): (i64, i64),
    ) -> Self {
        Self {
            address,
            id,
            serial,
            not_before,
            not_after,
            chain: Vec::new(),
            key_sha256: OnceLock::new(),
            is_ours: Verified::default(),
        }
    }

    /// Adds the certificate chain that the client sent.
    pub(crate) fn with_chain(mut self, chain: &[CertificateDer<'_>]) -> Self {
        self.chain = chain.iter().map(|c| c.clone().into_owned()).collect();
        self
    }

    /// Address of the client.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The SPIFFE ID in the certificate.
    pub fn id(&self) -> &SpiffeId {
        &self.id
    }

    /// The certificate's serial number in decimal, as in agent records.
    pub fn serial(&self) -> &str {
        &self.serial
    }

    /// First second at which the certificate is valid, Unix time.
    pub fn not_before(&self) -> i64 {
        self.not_before
    }

    /// Last second at which the certificate is valid, Unix time
    /// (RFC 5280 §4.1.2.5: inclusive).
    pub fn not_after(&self) -> i64 {
        self.not_after
    }

    /// The certificates that the client sent, leaf first.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    /// SHA-256 of the SubjectPublicKeyInfo of the certificate. The handshake has proved that key.
    pub fn key_sha256(&self) -> Option<&[u8]> {
        let hash = || {
            Some(
                digest(
                    &SHA256,
                    read_svid(self.chain.first()?).ok()?.public_key.spki_der(),
                )
                .as_ref()
                .to_vec(),
            )
        };
        self.key_sha256.get_or_init(hash).as_deref()
    }

    /// Whether this cluster signed the certificate, according to `check`. A positive result is
    /// cached, because a connection has many calls. It counts while the `version` of the trust bundle stays the same.
    pub fn is_ours(&self, version: u64, check: impl FnOnce() -> bool) -> bool {
        let (verified, version) = (&self.is_ours.0, version.wrapping_add(1));
        let is_ours = verified.load(Ordering::Relaxed) == version || check();
        if is_ours {
            verified.store(version, Ordering::Relaxed);
        }
        is_ours
    }
}

impl Caller {
    /// For the certificate verifier of another port, whose handshake must prove the key.
    ///
    /// # Errors
    /// The chain is not an X.509-SVID of `domain` below one of `roots`.
    pub fn verify(
        from: SocketAddr,
        chain: &[CertificateDer<'_>],
        domain: &TrustDomain,
        roots: &[Vec<u8>],
        now: i64,
    ) -> Result<Self, VerifyError> {
        let svid = verify_chain(chain, domain, roots, Purpose::Client, now)?;
        let validity = (svid.not_before, svid.not_after);
        let caller = CertificateCaller::new(from, svid.id, svid.serial.to_string(), validity);
        Ok(Self::Certificate(Arc::new(caller.with_chain(chain))))
    }

    /// Address of the client; `None` for local callers.
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Local(_) => None,
            Self::Anonymous(caller) => Some(caller.address),
            Self::Certificate(caller) => Some(caller.address),
            Self::Key(caller) => Some(caller.address),
        }
    }

    /// The authenticated SPIFFE ID, if there is one.
    pub fn id(&self) -> Option<&SpiffeId> {
        match self {
            Self::Local(_) | Self::Anonymous(_) | Self::Key(_) => None,
            Self::Certificate(caller) => Some(&caller.id),
        }
    }

    /// The kind of caller, for logs and metrics.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Local(_) => "local",
            Self::Anonymous(_) => "anonymous",
            Self::Certificate(_) => "certificate",
            Self::Key(_) => "key",
        }
    }
}

fn login_uid(pid: i32) -> Option<u32> {
    /// What the kernel reports for a process without a login.
    const UNSET: u32 = u32::MAX;
    let text = std::fs::read_to_string(format!("/proc/{pid}/loginuid")).ok()?;
    text.trim().parse().ok().filter(|uid| *uid != UNSET)
}

/// Callers for the tests of other crates.
#[cfg(any(test, feature = "testing"))]
pub mod testing {
    use super::*;

    fn address() -> SocketAddr {
        SocketAddr::from(([192, 0, 2, 1], 4711))
    }

    /// Through the admin socket.
    pub fn local() -> Caller {
        Caller::Local(LocalCaller::new(0, 0, None))
    }

    /// Without a client certificate.
    pub fn anonymous() -> Caller {
        Caller::Anonymous(AnonymousCaller::new(address()))
    }

    /// Without a client certificate, from `address`.
    pub fn anonymous_from(address: SocketAddr) -> Caller {
        Caller::Anonymous(AnonymousCaller::new(address))
    }

    /// With an SVID of `id` that expires at `not_after`.
    pub fn certificate(id: &str, serial: &str, not_after: i64) -> Caller {
        valid(id, serial, (0, not_after))
    }

    /// With an SVID of `id` that is valid between two Unix seconds.
    pub fn valid(id: &str, serial: &str, validity: (i64, i64)) -> Caller {
        let id = SpiffeId::parse(id).expect("tests write valid IDs");
        let serial = serial.to_owned();
        let caller = CertificateCaller::new(address(), id, serial, validity);
        Caller::Certificate(Arc::new(caller))
    }

    /// With an SVID of `id` and the chain that the client sent.
    pub fn presenting(id: &str, chain: &[CertificateDer<'_>]) -> Caller {
        let id = SpiffeId::parse(id).expect("tests write valid IDs");
        let caller = CertificateCaller::new(address(), id, "1".to_owned(), (0, i64::MAX));
        Caller::Certificate(Arc::new(caller.with_chain(chain)))
    }
}
