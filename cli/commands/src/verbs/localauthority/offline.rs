//! `localauthority x509 request` and `certify`: authorities of an offline CA.

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Common, Session, request};
use chancery_admin_client::{input, text};
use chancery_api::chancery::keys::v1 as api;
use chancery_api::chancery::keys::v1::offline_ca_client::OfflineCaClient;
use chancery_identity::{bundle, pem};
use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct Request {
    /// Gives up the waiting key; the next request has a new one
    #[arg(long)]
    cancel: bool,
    /// The subject that your CA requires, such as /C=DE/ST=Berlin/O=Example. The key stays the same
    #[arg(long, value_name = "NAME", conflicts_with = "cancel")]
    subject: Option<String>,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Debug, Args)]
pub(crate) struct Certify {
    /// The new certificate and the CAs above it, as PEM, DER, PKCS#7 or base64; - is standard input. Can be repeated
    #[arg(long, value_name = "FILE", required = true)]
    chain: Vec<String>,
    #[command(flatten)]
    pub(super) common: Common,
}

impl Request {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut client = OfflineCaClient::new(session.channel().await?);
        if self.cancel {
            let answer = session
                .call(client.cancel_csr(request(api::CancelCsrRequest {})))
                .await?;
            return session.print("chancery.keys.v1.CancelCsrResponse", &answer, || {
                Ok("The request is cancelled.\n".to_owned())
            });
        }
        let subject = self.subject.clone().unwrap_or_default();
        let answer = session
            .call(client.create_csr(request(api::CreateCsrRequest { subject })))
            .await?;
        session.print("chancery.keys.v1.CreateCsrResponse", &answer, || {
            Ok(bundle::pem("CERTIFICATE REQUEST", &answer.csr))
        })
    }
}

impl Certify {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut certificates = Vec::new();
        for path in &self.chain {
            let found = pem::certificates(&input::file_or_standard_input(path, session.host())?)
                .map_err(|error| CliError::Message(format!("{path}: {error}")))?;
            if found.is_empty() {
                return Err(CliError::Message(format!(
                    "{path} has no certificate; give the file that the CA returned"
                )));
            }
            certificates.extend(found.into_iter().map(|certificate| certificate.der));
        }
        let mut client = OfflineCaClient::new(session.channel().await?);
        let answer = session
            .call(client.certify(request(api::CertifyRequest { certificates })))
            .await?;
        let next = match answer.spare_until {
            0 => "It becomes active by itself, when every node has tested its key.".to_owned(),
            at if at >= answer.expires_at => format!(
                "It expires before it is needed at {}. Activate it earlier, or certify a chain that lasts longer.",
                text::date(at)
            ),
            at => format!(
                "It is a spare until {}, unless you activate it.",
                text::date(at)
            ),
        };
        session.print("chancery.keys.v1.CertifyResponse", &answer, || {
            Ok(format!(
                "Certified X.509 authority:\n  Authority ID: {}\n  Expires at: {}\n{next}\n",
                answer.authority_id,
                text::date(answer.expires_at),
            ))
        })
    }
}
