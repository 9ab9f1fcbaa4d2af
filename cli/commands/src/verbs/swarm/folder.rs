//! The credentials of one identity, and the folder that holds them.
//!
//! | file | content |
//! | --- | --- |
//! | `id` | the SPIFFE ID and a newline |
//! | `key.pem` | the private key, with an X.509-SVID or a WIT-SVID |
//! | `svid.pem`, `bundle.pem` | the X.509-SVID and the trust bundle |
//! | `wit`, `key.jwk` | the WIT-SVID, and the same key as a JSON Web Key |
//! | `jwt`, `wag`, `access_token` | the JWT-SVID, the WAG and the access token |

use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_admin_client::error::CliError;
use chancery_admin_client::input;
use chancery_admin_client::input::find_token;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Session, request};
use chancery_api::chancery::swarm::v1::{Identity, Proof};
use chancery_api::spire::api::server::bundle::v1::GetBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_base::secret_file::{SecretFile, SecretFileProblem};
use chancery_base::{environment, secrets};
use chancery_client::wit::{WitKey, WitKeyError};
use chancery_identity::bundle::{pem, pem_certificate};
use chancery_identity::id::SpiffeId;
use chancery_identity::wpt;
use clap::ValueEnum as _;
use serde::Serialize;
use serde_json::Value;
use zeroize::Zeroizing;

use super::Kind;
use crate::bundle_file::{self, Form};
use crate::verbs::mint::{Readers, write};

const KEY_FILE: &str = "key.pem";
/// Largest token that is read, in bytes.
const TOKEN_BYTES_MAX: usize = 256 << 10;

/// An identity with its credentials as text. Those that it does not have are empty.
#[derive(Default, Serialize)]
pub(super) struct Credentials {
    pub(super) spiffe_id: String,
    pub(super) expires_at: i64,
    pub(super) ends_at: i64,
    /// The folder that holds the credentials, in place of the other fields.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) folder: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) svid_pem: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) jwt: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) wit: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) wag: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) access_token: String,
    #[serde(skip_serializing_if = "String::is_empty", serialize_with = "secret")]
    pub(super) key_pem: Zeroizing<String>,
    #[serde(skip_serializing_if = "String::is_empty", serialize_with = "secret")]
    pub(super) key_jwk: Zeroizing<String>,
}

fn secret<S: serde::Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(text)
}

impl Credentials {
    /// The credentials of a response, with their key if it is new.
    pub(super) fn new(identity: Identity, key: Option<&WitKey>) -> Result<Self, CliError> {
        // Its last segment becomes the name of a folder.
        let id = SpiffeId::parse(&identity.spiffe_id)
            .map_err(|error| CliError::Answer(format!("invalid SPIFFE ID: {error}")))?;
        let chain = identity.x509_chain.iter();
        let mut credentials = Self {
            spiffe_id: id.as_str().to_owned(),
            expires_at: identity.expires_at,
            ends_at: identity.ends_at,
            svid_pem: chain.map(|der| pem_certificate(der)).collect(),
            jwt: identity.jwt,
            wit: identity.wit,
            wag: identity.wag,
            access_token: identity.access_token,
            ..Self::default()
        };
        if let Some(key) = key {
            let der = key.to_pkcs8().map_err(key_failed)?;
            credentials.key_pem = Zeroizing::new(pem("PRIVATE KEY", &der));
            if !credentials.wit.is_empty() {
                credentials.key_jwk = key.to_jwk().map_err(key_failed)?;
            }
        }
        Ok(credentials)
    }

    /// Writes them to a new folder in `parent`. The files are not synced: that would take minutes for
    /// thousands of identities, which are short-lived.
    pub(super) fn create_in(self, parent: &Path, bundle_pem: &str) -> Result<Self, CliError> {
        let folder = parent.join(self.spiffe_id.rsplit('/').next().unwrap_or_default());
        let created = DirBuilder::new().mode(0o700).create(&folder);
        created.map_err(write_failed(&folder))?;
        let id = format!("{}\n", self.spiffe_id);
        // The ID comes last, so a folder that has it is complete.
        let id = ("id", &*id, Readers::Everyone);
        for (name, content, readers) in self.files(bundle_pem).chain([id]) {
            let path = folder.join(name);
            let mut options = OpenOptions::new();
            let file = options.write(true).create_new(true).mode(readers.mode());
            file.open(&path)
                .and_then(|mut file| file.write_all(content.as_bytes()))
                .map_err(write_failed(&path))?;
        }
        Ok(self.stored_in(&folder))
    }

    /// Replaces the files in `folder`, each atomically.
    pub(super) fn replace_in(self, folder: &Path, bundle_pem: &str) -> Result<Self, CliError> {
        for (name, content, readers) in self.files(bundle_pem) {
            write(&folder.join(name), content.as_bytes(), readers)?;
        }
        Ok(self.stored_in(folder))
    }

    fn files<'a>(
        &'a self,
        bundle_pem: &'a str,
    ) -> impl Iterator<Item = (&'static str, &'a str, Readers)> {
        let files = [
            (KEY_FILE, self.key_pem.as_str(), Readers::Owner),
            ("key.jwk", &self.key_jwk, Readers::Owner),
            ("bundle.pem", bundle_pem, Readers::Everyone),
            (file_of(Kind::X509), &self.svid_pem, Readers::Everyone),
            (file_of(Kind::Jwt), &self.jwt, Readers::Owner),
            (file_of(Kind::Wit), &self.wit, Readers::Owner),
            (file_of(Kind::Wag), &self.wag, Readers::Owner),
            (file_of(Kind::Access), &self.access_token, Readers::Owner),
        ];
        let has_content = |(_, content, _): &(_, &str, _)| !content.is_empty();
        files.into_iter().filter(has_content)
    }

    fn stored_in(self, folder: &Path) -> Self {
        Self {
            spiffe_id: self.spiffe_id,
            expires_at: self.expires_at,
            ends_at: self.ends_at,
            folder: folder.display().to_string(),
            ..Self::default()
        }
    }
}

/// An agent that proves its identity with the WIT-SVID in its folder.
pub(super) struct Agent {
    folder: PathBuf,
    wit: Zeroizing<String>,
    key: WitKey,
    /// SPIFFE ID of its trust domain's server.
    server: String,
}

impl Agent {
    pub(super) fn read(folder: &Path) -> Result<Self, CliError> {
        let invalid = |path: &Path, why: &dyn std::fmt::Display| {
            CliError::Message(format!("{}: {why}", path.display()))
        };
        let path = folder.join(file_of(Kind::Wit));
        let wit = token_file(&path).read_text().map_err(|error| {
            CliError::Message(match error.problem {
                SecretFileProblem::Missing => format!(
                    "{} is missing; use the folder of one identity that `swarm mint -write` created with the kind wit",
                    path.display()
                ),
                _ => error.to_string(),
            })
        })?;
        let id = subject(&wit).ok_or_else(|| invalid(&path, &"not a WIT-SVID"))?;

        let path = folder.join(KEY_FILE);
        let file = secrets::private_key(&path).for_root().read();
        let file = file.map_err(|error| CliError::Message(error.to_string()))?;
        let der = chancery_identity::pem::private_key(&file);
        let der = Zeroizing::new(der.map_err(|error| invalid(&path, &error))?);
        Ok(Self {
            folder: folder.to_owned(),
            wit,
            key: WitKey::from_pkcs8(der.secret_der()).map_err(|error| invalid(&path, &error))?,
            server: format!("spiffe://{}/spire/server", id.trust_domain()),
        })
    }

    /// A proof for one call of `method` with this request, which has no proof yet.
    pub(super) fn proof(
        &self,
        method: &str,
        request: &impl prost::Message,
    ) -> Result<Proof, CliError> {
        let hash = wpt::request_hash(method, &request.encode_to_vec());
        let expires_at = environment::now() + wpt::TTL_SECONDS;
        let wpt = self
            .key
            .prove_request(&self.wit, &self.server, expires_at, hash);
        Ok(Proof {
            wit: self.wit.to_string(),
            wpt: wpt.map_err(key_failed)?,
        })
    }

    /// The kinds of credentials in its folder.
    pub(super) fn kinds(&self) -> Vec<Kind> {
        let kinds = Kind::value_variants().iter().copied();
        kinds
            .filter(|kind| self.folder.join(file_of(*kind)).exists())
            .collect()
    }

    /// The audience of the first token of these kinds in its folder.
    pub(super) fn audience(&self, kinds: &[Kind]) -> Option<String> {
        kinds.iter().find_map(|kind| {
            let path = self.folder.join(file_of(*kind));
            audience(&token_file(&path).read_text().ok()?)
        })
    }
}

/// The trust bundle for `bundle.pem`; empty unless `kinds` has X.509-SVIDs.
pub(super) async fn bundle_pem(
    session: &mut Session<'_, '_>,
    kinds: &[Kind],
) -> Result<String, CliError> {
    if !kinds.contains(&Kind::X509) {
        return Ok(String::new());
    }
    let client = BundleClient::new(session.channel().await?);
    let mut client = client.max_decoding_message_size(ANSWER_BYTES_MAX);
    let call = client.get_bundle(request(GetBundleRequest::default()));
    let bundle = session.call(call).await;
    let bundle = bundle.map_err(CliError::during("unable to get bundle"))?;
    bundle_file::written(&bundle, Form::Pem)
}

/// Creates the folder for identities if it is missing.
pub(super) fn create_parent(parent: &Path) -> Result<(), CliError> {
    std::fs::create_dir_all(parent).map_err(write_failed(parent))
}

/// The user's access token in a file; `-` is standard input.
pub(super) fn user_token(
    path: &str,
    session: &mut Session<'_, '_>,
) -> Result<Zeroizing<String>, CliError> {
    let bytes = Zeroizing::new(input::file_or_standard_input(path, session.host())?);
    let text = chancery_identity::text::to_utf_8(&bytes);
    let text = Zeroizing::new(String::from_utf8_lossy(&text).into_owned());
    // A provider's answer may have an ID token too.
    let answer = text
        .find('{')
        .and_then(|at| serde_json::from_str::<Value>(&text[at..]).ok());
    let token = match &answer {
        Some(answer) => answer["access_token"].as_str().and_then(find_token),
        None => find_token(&text),
    };
    token.map(|token| Zeroizing::new(token.to_owned())).ok_or_else(|| {
        CliError::Message(format!("{path} has no JWT; give the user's access token, or the provider's answer that contains it"))
    })
}

/// For `map_err`.
pub(super) fn key_failed(error: WitKeyError) -> CliError {
    CliError::Message(error.to_string())
}

/// Part of [`crate::read_as_every_input`].
pub(super) fn read_as_token(bytes: &[u8]) {
    let token = String::from_utf8_lossy(bytes);
    let _ = (subject(&token), audience(&token));
}

fn file_of(kind: Kind) -> &'static str {
    match kind {
        Kind::X509 => "svid.pem",
        Kind::Access => "access_token",
        token => token.name(),
    }
}

fn token_file(path: &Path) -> SecretFile<'_> {
    SecretFile::token(path, TOKEN_BYTES_MAX).for_root()
}

fn write_failed(path: &Path) -> impl FnOnce(io::Error) -> CliError {
    move |source| CliError::Write {
        path: path.to_owned(),
        source,
    }
}

fn subject(token: &str) -> Option<SpiffeId> {
    SpiffeId::parse(claims(token)?["sub"].as_str()?).ok()
}

/// The first audience. The claim is a string or a list (RFC 7519 §4.1.3).
fn audience(token: &str) -> Option<String> {
    let claim = &claims(token)?["aud"];
    Some(claim.as_str().or(claim[0].as_str())?.to_owned())
}

/// When a token expires, in Unix seconds.
pub(super) fn expiry(token: &str) -> Option<i64> {
    claims(token)?["exp"].as_i64()
}

/// The claims of a token. Its signature is not verified.
fn claims(token: &str) -> Option<Value> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    serde_json::from_slice(&claims).ok()
}
