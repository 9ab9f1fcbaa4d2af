//! The file with which the nodes of a department attach to their parent.

use std::fmt;
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use chancery_base::secret_file::SecretFile;
use chancery_identity::id::TrustDomain;
use chancery_identity::{pem, text};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// Largest file.
const BYTES_MAX: usize = 1 << 20;

/// Contents of an enrolment file, which is JSON.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolment {
    /// Name of the department.
    pub department: String,
    /// Its prefix. Empty for an isolated department, and in files from 0.5.0 and earlier.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub prefix: String,
    /// Trust domain of the department's cluster.
    pub trust_domain: String,
    /// Trust domain of the parent; another one if the department is isolated.
    pub parent_trust_domain: String,
    /// host:port of the parent's nodes.
    pub servers: Vec<String>,
    /// PEM: the parent's roots, for the first connection.
    pub trust_bundle: String,
    /// The secret from which the join tokens of the nodes are derived.
    pub token: String,
    /// Number of join tokens.
    pub nodes: u32,
    /// If not empty, only the nodes with these IDs use the token. The parent cannot check that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<u64>,
}

impl Enrolment {
    /// Most nodes that one file is for.
    pub const NODES_MAX: u32 = 16;
    /// Most addresses of the parent.
    pub const SERVERS_MAX: usize = 16;

    /// Reads the file, which only its owner may read.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn read(path: &Path) -> Result<Self, String> {
        let bytes = SecretFile::document(path, BYTES_MAX).read();
        Self::parse(&bytes.map_err(|error| error.to_string())?).map_err(|why| {
            format!(
                "{} is not an enrolment file: {why}; `chancery invite department NAME -write FILE` at the parent writes one",
                path.display()
            )
        })
    }

    /// Parses the contents of the file.
    ///
    /// # Errors
    /// What is wrong with them, without quoting them.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = Zeroizing::new(text::to_utf_8(bytes).into_owned());
        let enrolment: Self = serde_json::from_slice(&text)
            .map_err(|error| format!("invalid JSON or a missing field in line {}", error.line()))?;
        for name in [&enrolment.trust_domain, &enrolment.parent_trust_domain] {
            TrustDomain::parse(name)
                .map_err(|error| format!("a trust domain is invalid: {error}"))?;
        }
        if !(1..=Self::NODES_MAX).contains(&enrolment.nodes) {
            return Err(format!("nodes must be 1 to {}", Self::NODES_MAX));
        }
        if !(1..=Self::SERVERS_MAX).contains(&enrolment.servers.len()) {
            return Err(format!("it must have 1 to {} servers", Self::SERVERS_MAX));
        }
        enrolment.roots().map(|_| enrolment)
    }

    /// Whether the node with this ID should use the token.
    pub fn is_for(&self, node_id: u64) -> bool {
        self.members.is_empty() || self.members.contains(&node_id)
    }

    /// The contents of the file.
    pub fn to_json(&self) -> String {
        // Strings and numbers always have a JSON form.
        serde_json::to_string_pretty(self).unwrap_or_default() + "\n"
    }

    /// The parent's roots (DER).
    ///
    /// # Errors
    /// There are none, or they are damaged.
    pub fn roots(&self) -> Result<Vec<Vec<u8>>, String> {
        let roots = pem::certificates(self.trust_bundle.as_bytes());
        let roots = roots.map_err(|error| format!("trust_bundle: {error}"))?;
        match roots.is_empty() {
            true => Err("trust_bundle has no certificate".to_owned()),
            false => Ok(roots.into_iter().map(|root| root.der).collect()),
        }
    }

    /// The join token with this number. A used one is part of an agent's SPIFFE ID, so it must not
    /// reveal the others.
    pub fn join_token(&self, number: u32) -> Zeroizing<String> {
        let input = Zeroizing::new(format!("chancery enrolment {number} {}", self.token));
        Zeroizing::new(hex::encode(
            &digest(&SHA256, input.as_bytes()).as_ref()[..16],
        ))
    }
}

impl fmt::Debug for Enrolment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Enrolment");
        shown
            .field("department", &self.department)
            .finish_non_exhaustive()
    }
}
