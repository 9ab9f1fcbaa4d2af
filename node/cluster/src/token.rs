//! Node tokens: admit a node that is not in the configured peer list.
//!
//! A token holds the cluster id, the members' addresses and keys, and a secret. The joining node
//! sends the secret only to a peer with one of those keys, so a stolen token does not let anybody
//! impersonate the cluster. The cluster stores only a digest of the secret, and a token works once.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_raft_store::identity_record::Pin;
use prost::Message;
use zeroize::Zeroizing;

use crate::Consensus;

/// Start of every token, so that one in the wrong place is recognised.
const PREFIX: &str = "chancery-node-1-";
/// Bytes of the secret.
pub const SECRET_BYTES: usize = 32;
/// Longest token text that is accepted.
pub const TEXT_BYTES_MAX: usize = 16 << 10;

/// Contents of a token. Has no `Debug`, because it is a secret.
#[derive(Clone, PartialEq, Eq)]
pub struct NodeToken {
    /// Id of the cluster to join.
    pub cluster_id: String,
    /// Trust domain of that cluster.
    pub trust_domain: String,
    /// Proves the right to join, once.
    pub secret: Zeroizing<Vec<u8>>,
    /// Members when the token was made.
    pub members: Vec<Pin>,
}

#[derive(Clone, PartialEq, Message)]
struct Payload {
    #[prost(string, tag = "1")]
    cluster_id: String,
    #[prost(string, tag = "2")]
    trust_domain: String,
    #[prost(bytes = "vec", tag = "3")]
    secret: Vec<u8>,
    #[prost(message, repeated, tag = "4")]
    members: Vec<Pin>,
}

/// Not a node token, or a damaged one. The message contains nothing of the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text is something else.
    #[error("it does not begin with {PREFIX:?}: it may be incomplete, or a join token for agents")]
    Prefix,
    /// Characters are missing or changed.
    #[error(
        "it is damaged; copy it again completely, or run `chancery invite server` on a member, and `chancery join` here"
    )]
    Damaged,
}

impl NodeToken {
    /// A token for the cluster of `consensus`, with its members now.
    pub fn new(consensus: &Consensus, secret: Zeroizing<Vec<u8>>) -> Self {
        let members = consensus
            .pins()
            .into_iter()
            .map(|pin| Pin {
                node_id: pin.node_id,
                peer_address: pin.peer_address,
                spki_sha256: pin.spki_sha256,
            })
            .collect();
        Self {
            cluster_id: consensus.cluster_id().to_owned(),
            trust_domain: consensus.registry().read().cluster().trust_domain.clone(),
            secret,
            members,
        }
    }

    /// The token as one word.
    pub fn encode(&self) -> Zeroizing<String> {
        let payload = Payload {
            cluster_id: self.cluster_id.clone(),
            trust_domain: self.trust_domain.clone(),
            secret: self.secret.to_vec(),
            members: self.members.clone(),
        };
        let mut bytes = Zeroizing::new(payload.encode_to_vec());
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_be_bytes());
        Zeroizing::new(format!(
            "{PREFIX}{}",
            URL_SAFE_NO_PAD.encode(bytes.as_slice())
        ))
    }

    /// Reads a token and ignores white space around it.
    ///
    /// # Errors
    /// [`TokenError`]; also for a text of more than [`TEXT_BYTES_MAX`] bytes.
    pub fn decode(text: &str) -> Result<Self, TokenError> {
        let text = text.trim();
        let rest = text.strip_prefix(PREFIX).ok_or(TokenError::Prefix)?;
        if text.len() > TEXT_BYTES_MAX {
            return Err(TokenError::Damaged);
        }
        let bytes = URL_SAFE_NO_PAD
            .decode(rest)
            .map_err(|_| TokenError::Damaged)?;
        let bytes = Zeroizing::new(bytes);
        let (body, crc) = bytes.split_last_chunk::<4>().ok_or(TokenError::Damaged)?;
        if crc32fast::hash(body).to_be_bytes() != *crc {
            return Err(TokenError::Damaged);
        }
        let payload = Payload::decode(body).map_err(|_| TokenError::Damaged)?;
        let pinned = payload.members.iter().all(|m| m.spki_sha256.len() == 32);
        if payload.secret.len() != SECRET_BYTES || payload.members.is_empty() || !pinned {
            return Err(TokenError::Damaged);
        }
        Ok(Self {
            cluster_id: payload.cluster_id,
            trust_domain: payload.trust_domain,
            secret: Zeroizing::new(payload.secret),
            members: payload.members,
        })
    }

    /// Digest of the secret, which the cluster stores.
    pub fn sha256(secret: &[u8]) -> Vec<u8> {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, secret);
        digest.as_ref().to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> NodeToken {
        NodeToken {
            cluster_id: "c".into(),
            trust_domain: "example.org".into(),
            secret: Zeroizing::new(vec![7; SECRET_BYTES]),
            members: vec![Pin {
                node_id: 1,
                peer_address: "a:1".into(),
                spki_sha256: vec![4; 32],
            }],
        }
    }

    #[test]
    fn decode_surrounding_white_space_is_ignored() {
        let text = format!("\n {}\n", *token().encode());
        assert!(NodeToken::decode(&text) == Ok(token()));
    }

    #[test]
    fn decode_changed_or_missing_character_is_refused() {
        let text = token().encode().to_string();
        for at in 0..text.len() {
            let other = if text.as_bytes()[at] == b'x' {
                "y"
            } else {
                "x"
            };
            let mut bad = text.clone();
            bad.replace_range(at..=at, other);
            assert!(NodeToken::decode(&bad).is_err(), "letter {at}");
            assert!(NodeToken::decode(&text[..at]).is_err(), "cut at {at}");
        }
        assert_eq!(
            NodeToken::decode("0b7cf5c1-7b67").err(),
            Some(TokenError::Prefix)
        );
    }
}
