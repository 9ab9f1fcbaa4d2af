//! Checkpoints (<https://c2sp.org/tlog-checkpoint>) as notes with an Ed25519 signature
//! (<https://c2sp.org/signed-note>).

use std::fmt;

use aws_lc_rs::hmac;
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::merkle::{Hash, sha256};
use crate::{Origin, Writer};

/// The signature type of Ed25519 in notes.
const ED25519_TYPE: u8 = 1;

/// A node's signed statement of the size and root hash of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The segment.
    pub origin: Origin,
    /// Number of events that it covers.
    pub size: u64,
    pub(crate) root: Hash,
    /// Key ID, then the signature.
    signature: Vec<u8>,
}

impl Checkpoint {
    /// Parses a note. It does not check the signature. Signatures of other keys are dropped.
    pub fn parse(note: &str) -> Option<Self> {
        let mut lines = note.lines().map(str::trim);
        let origin = Origin::parse(lines.next()?)?;
        let size = lines.next()?.parse().ok()?;
        let root = decode_hash(lines.next()?)?;
        let start = format!("\u{2014} {} ", origin.writer);
        let signature = lines.find_map(|line| line.strip_prefix(&start))?;
        Some(Self {
            origin,
            size,
            root,
            signature: BASE64.decode(signature).ok().filter(|s| s.len() == 68)?,
        })
    }

    /// Whether `key` is that of the segment's writer, and has signed this checkpoint.
    pub fn is_signed_by(&self, key: &PublicKey) -> bool {
        let signature = self.signature.strip_prefix(&key.id());
        let verifies = |signature| {
            let key = UnparsedPublicKey::new(&ED25519, key.bytes);
            key.verify(self.text().as_bytes(), signature).is_ok()
        };
        key.writer == self.origin.writer && signature.is_some_and(verifies)
    }

    /// The part of the note that is signed.
    fn text(&self) -> String {
        let root = encode_hash(&self.root);
        format!("{}\n{}\n{root}\n", self.origin, self.size)
    }
}

/// The note.
impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, signature) = (&self.origin.writer, BASE64.encode(&self.signature));
        write!(f, "{}\n\u{2014} {name} {signature}\n", self.text())
    }
}

/// The key that verifies a node's checkpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    /// The node.
    pub writer: Writer,
    bytes: [u8; 32],
}

impl PublicKey {
    /// Parses a verifier key: `NAME+ID+KEY`.
    pub fn parse(text: &str) -> Option<Self> {
        let (name, rest) = text.trim().split_once('+')?;
        let (id, key) = rest.split_once('+')?;
        let key = BASE64.decode(key).ok()?;
        let key = Self {
            writer: Writer::parse(name)?,
            bytes: key.strip_prefix(&[ED25519_TYPE])?.try_into().ok()?,
        };
        (hex::encode(key.id()) == id).then_some(key)
    }

    fn id(&self) -> [u8; 4] {
        let name = self.writer.to_string();
        let [a, b, c, d, ..] = sha256(&[name.as_bytes(), b"\n", &[ED25519_TYPE], &self.bytes]);
        [a, b, c, d]
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = BASE64.encode([&[ED25519_TYPE][..], &self.bytes].concat());
        write!(f, "{}+{}+{key}", self.writer, hex::encode(self.id()))
    }
}

/// The key that signs a node's checkpoints.
pub struct SigningKey {
    pair: Ed25519KeyPair,
    public: PublicKey,
}

impl SigningKey {
    /// Derives the key of `writer` from a secret that the node keeps for as long as it has its ID.
    pub fn derive(writer: Writer, secret: &[u8]) -> Self {
        let label = format!("audit log key of {writer}");
        let seed = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), label.as_bytes());
        let pair = Ed25519KeyPair::from_seed_unchecked(seed.as_ref());
        let pair = pair.expect("any 32 bytes are a seed");
        let mut bytes = [0; 32];
        bytes.copy_from_slice(pair.public_key().as_ref());
        let public = PublicKey { writer, bytes };
        Self { pair, public }
    }

    /// The key that verifies its checkpoints.
    pub fn public(&self) -> &PublicKey {
        &self.public
    }

    pub(crate) fn sign(&self, origin: Origin, size: u64, root: Hash) -> Checkpoint {
        let mut checkpoint = Checkpoint {
            origin,
            size,
            root,
            signature: self.public.id().to_vec(),
        };
        let signature = self.pair.sign(checkpoint.text().as_bytes());
        checkpoint.signature.extend(signature.as_ref());
        checkpoint
    }
}

pub(crate) fn encode_hash(hash: &Hash) -> String {
    BASE64.encode(hash)
}

pub(crate) fn decode_hash(text: &str) -> Option<Hash> {
    BASE64.decode(text).ok()?.try_into().ok()
}
