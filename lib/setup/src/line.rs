//! The text of an invitation.

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_config::HostPort;
use chancery_identity::text::to_utf_8;
use prost::Message;

const PREFIX: &str = "chancery-invite-1-";
/// Most lines into which a mail program may have broken it.
const PIECES_MAX: usize = 100;

/// The contents of an invitation. It has no `Debug`, because it is a secret.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct InvitationLine {
    /// `server`, `host`, `department` or `admin`.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// The department that the cluster belongs to, or its trust domain.
    #[prost(string, tag = "2")]
    pub cluster_name: String,
    /// The beginning of the cluster's ID.
    #[prost(string, tag = "3")]
    pub cluster_id: String,
    /// `HOST:PORT` of the API.
    #[prost(string, repeated, tag = "4")]
    pub addresses: Vec<String>,
    /// SHA-256 of the members' public keys.
    #[prost(bytes = "vec", repeated, tag = "5")]
    pub keys: Vec<Vec<u8>>,
    /// 32 random bytes.
    #[prost(bytes = "vec", tag = "6")]
    pub secret: Vec<u8>,
}

impl InvitationLine {
    /// Most addresses, and most keys.
    pub const NODES_MAX: usize = 7;

    /// One word.
    pub fn to_text(&self) -> String {
        let mut bytes = self.encode_to_vec();
        bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Finds the invitation in a text.
    ///
    /// # Errors
    /// There is not exactly one, or it is damaged. The error quotes nothing.
    pub fn find(input: &[u8]) -> anyhow::Result<Self> {
        let text = String::from_utf8_lossy(&to_utf_8(input)).into_owned();
        let (_, rest) = text.split_once(PREFIX).with_context(|| format!("the input has no invitation; `chancery invite` prints one, which begins with {PREFIX}"))?;
        ensure!(
            !rest.contains(PREFIX),
            "the input has several invitations; pass only one"
        );
        let mut word = String::new();
        rest.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c))
            .filter(|piece| !piece.is_empty())
            .take(PIECES_MAX)
            .find_map(|piece| {
                word.push_str(piece);
                Self::parse(&word)
            })
            .context("the invitation is damaged; copy the whole line again")
    }

    /// # Errors
    /// It is of none of these kinds. The error names the right command.
    pub fn require(self, kinds: &[&str]) -> anyhow::Result<Self> {
        match self.kind.as_str() {
            kind if kinds.contains(&kind) => Ok(self),
            "server" | "department" => {
                bail!("this invitation is for a server; use it with `chancery join`")
            }
            "host" => bail!("this invitation is for a host; use it with `chancery-agent join`"),
            "admin" => {
                bail!("this invitation is for a person; use it with `chancery login -invitation`")
            }
            _ => bail!("this invitation is of an unknown kind; upgrade this program"),
        }
    }

    fn parse(word: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(word).ok()?;
        let (body, _) = bytes
            .split_last_chunk()
            .filter(|(body, crc)| crc32fast::hash(body).to_be_bytes() == **crc)?;
        Self::decode(body).ok().filter(|line| {
            [line.addresses.len(), line.keys.len()]
                .iter()
                .all(|count| (1..=Self::NODES_MAX).contains(count))
                && line
                    .addresses
                    .iter()
                    .all(|address| address.parse::<HostPort>().is_ok())
                && line
                    .keys
                    .iter()
                    .chain([&line.secret])
                    .all(|bytes| bytes.len() == 32)
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn line(secret: [u8; 32]) -> InvitationLine {
        InvitationLine {
            kind: "host".into(),
            addresses: vec!["node-1.example.org:8081".into()],
            keys: vec![vec![1; 32]],
            secret: secret.into(),
            ..Default::default()
        }
    }

    #[test]
    fn find_line_without_a_key_is_refused() {
        let unpinned = InvitationLine {
            keys: Vec::new(),
            ..line([0; 32])
        };
        assert!(InvitationLine::find(unpinned.to_text().as_bytes()).is_err());
    }

    proptest! {
        #[test]
        fn find_quoted_and_wrapped_in_utf_16_returns_the_same(secret: [u8; 32], at in 20..100_usize) {
            let mut text = line(secret).to_text();
            text.insert_str(at, "\r\n> ");
            let text = format!("\u{feff}Here it is: \"{text}\"\r\nRegards");
            let bytes = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
            prop_assert!(InvitationLine::find(&bytes).unwrap() == line(secret));
        }

        #[test]
        fn find_changed_byte_is_refused(at: prop::sample::Index, bits in 1..=255_u8) {
            let mut bytes = line([7; 32]).to_text().into_bytes();
            *at.get_mut(&mut bytes) ^= bits;
            prop_assert!(InvitationLine::find(&bytes).is_err());
        }
    }
}
