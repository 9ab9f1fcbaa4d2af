//! `wit mint`. The key is generated here and never sent.

use std::path::Path;
use std::time::Duration;

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_api::spire::api::server::svid::v1::MintWitsvidRequest;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_api::spire::api::types::Witsvid;
use chancery_client::wit::{WitKey, WitKeyType};
use clap::{Args, Subcommand};
use serde::Serialize;

use super::jwt::warn_if_capped;
use super::{Readers, cleaned, ttl_seconds, write};
use crate::filter;
use crate::flags::duration;

/// The verbs of `wit`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Mints a WIT-SVID with a new key
    Mint(Mint),
}

/// `wit mint`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery wit mint -spiffeID spiffe://example.org/web -ttl 5m\n  \
    chancery wit mint -spiffeID spiffe://example.org/web -keyType rsa-2048 -signingAlgorithm PS256 -write /etc/web\n\n\
    Without -write it prints two lines: the token, and the private key as a JSON Web Key.")]
pub(crate) struct Mint {
    /// SPIFFE ID of the WIT-SVID; required
    #[arg(
        long = "spiffeID",
        value_name = "ID",
        default_value = "",
        hide_default_value = true
    )]
    spiffe_id: String,
    /// Type of the key: ec-p256, ec-p384, rsa-2048 or rsa-4096
    #[arg(long = "keyType", value_name = "TYPE", default_value = "ec-p256")]
    key_type: String,
    /// Algorithm of the key's proofs: ES256 for ec-p256, ES384 for ec-p384, RS256 to PS512 for RSA
    #[arg(
        long = "signingAlgorithm",
        value_name = "NAME",
        default_value = "ES256"
    )]
    signing_algorithm: String,
    /// Lifetime of the WIT-SVID, such as 5m; by default the server's
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "0s",
        hide_default_value = true,
        value_parser = duration
    )]
    ttl: Duration,
    /// Folder for the files token and key; by default, or with -, standard output
    #[arg(
        long,
        value_name = "FOLDER",
        default_value = "",
        hide_default_value = true
    )]
    write: String,
    #[command(flatten)]
    common: Common,
}

/// SPIRE's JSON object, with its order of fields. Empty fields of the SVID are left out, and its
/// times are numbers.
#[derive(Serialize)]
struct Minted<'a> {
    private_key: &'a str,
    svid: Svid<'a>,
}

#[derive(Serialize)]
struct Svid<'a> {
    token: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<Id<'a>>,
    #[serde(skip_serializing_if = "is_zero")]
    expires_at: i64,
    #[serde(skip_serializing_if = "is_zero")]
    issued_at: i64,
}

#[derive(Serialize)]
struct Id<'a> {
    trust_domain: &'a str,
    path: &'a str,
}

fn is_zero(number: &i64) -> bool {
    *number == 0
}

impl<'a> From<&'a Witsvid> for Svid<'a> {
    fn from(svid: &'a Witsvid) -> Self {
        Self {
            token: &svid.token,
            id: svid.id.as_ref().map(|id| Id {
                trust_domain: &id.trust_domain,
                path: &id.path,
            }),
            expires_at: svid.expires_at,
            issued_at: svid.issued_at,
        }
    }
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let Verb::Mint(verb) = self;
        Session::run(&verb.common, host, async |session| verb.mint(session).await)
    }
}

impl Mint {
    async fn mint(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        if self.spiffe_id.is_empty() {
            return Err(CliError::Flags("spiffeID must be specified"));
        }
        let id = filter::only_id(&self.spiffe_id)?;
        let ttl = ttl_seconds(self.ttl)?;
        let key = WitKey::generate(self.key_type()?).map_err(|error| {
            CliError::Message(format!(
                "could not generate public/private key pair: {error}"
            ))
        })?;
        let jwk = key.to_jwk().map_err(|error| {
            CliError::Message(format!("could not marshal private key: {error}"))
        })?;

        let mut client =
            SvidClient::new(session.channel().await?).max_decoding_message_size(ANSWER_BYTES_MAX);
        let call = client.mint_witsvid(request(MintWitsvidRequest {
            id: Some(id),
            public_key: key.public_key().spki_der().to_vec(),
            ttl,
            signing_algorithm: self.signing_algorithm.clone(),
        }));
        let answer = session
            .call(call)
            .await
            .map_err(CliError::during("unable to mint SVID"))?;
        let svid = answer
            .svid
            .filter(|svid| !svid.token.is_empty())
            .ok_or(CliError::Flags("server response missing token"))?;
        warn_if_capped("WIT-SVID", &svid.token, self.ttl, session)?;

        if self.write.is_empty() || chancery_cli::is_stdout(&self.write) {
            let minted = Minted {
                private_key: &jwk,
                svid: Svid::from(&svid),
            };
            return session.print_struct(&minted, || format!("{}\n{}\n", svid.token, *jwk));
        }
        let folder = Path::new(&self.write);
        let path = cleaned(&folder.join("token"));
        write(&path, svid.token.as_bytes(), Readers::Owner)
            .map_err(CliError::during("unable to write token"))?;
        session.out(&format!("WIT-SVID written to {}\n", path.display()))?;

        let path = cleaned(&folder.join("key"));
        write(&path, jwk.as_bytes(), Readers::Owner)
            .map_err(CliError::during("unable to write key"))?;
        session.out(&format!("Private key written to {}\n", path.display()))
    }

    /// The type of `-keyType`, if it fits the algorithm. The errors are SPIRE's.
    fn key_type(&self) -> Result<WitKeyType, CliError> {
        let (key, algorithm) = (&*self.key_type, &*self.signing_algorithm);
        let is_rsa = matches!(
            algorithm,
            "RS256" | "RS384" | "RS512" | "PS256" | "PS384" | "PS512"
        );
        Err(CliError::Message(match (key, algorithm) {
            ("ec-p256", "ES256") => return Ok(WitKeyType::EcP256),
            ("ec-p384", "ES384") => return Ok(WitKeyType::EcP384),
            ("rsa-2048", _) if is_rsa => return Ok(WitKeyType::Rsa2048),
            ("rsa-4096", _) if is_rsa => return Ok(WitKeyType::Rsa4096),
            _ if is_rsa => {
                format!("unsupported key type '{key}' for signing algorithm '{algorithm}'")
            }
            (_, "ES256" | "ES384") => {
                format!("unsupported key type '{key}' for '{algorithm}' signing algorithm")
            }
            _ => format!("unsupported signing algorithm: {algorithm}"),
        }))
    }
}
