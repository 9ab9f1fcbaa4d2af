//! Follows the Workload API, also across restarts of the agent, and builds the files.

use std::sync::Arc;
use std::time::Duration;

use chancery_api::workload as api;
use chancery_base::environment;
use chancery_base::service_manager::ServiceManager;
use chancery_client::workload::{Client, ClientError, Socket, Svid, Updates};
use chancery_identity::bundle::split_certificates;
use futures::StreamExt as _;
use futures::future::OptionFuture;
use futures::stream::{self, BoxStream, SelectAll};

use super::choice::Choice;
use super::formats::{Formats, JwtFile, X509Content};
use super::{log, show};
use crate::cli::identities;
use crate::clock::sleep_unless_clock_steps;
use crate::files::File;
use crate::workload::unverified_jwt::UnverifiedJwt;

/// Time limit for a JWT-SVID; the agent tries its servers for 20 s.
const FETCH_LIMIT: Duration = Duration::from_secs(30);
/// Pause after a request for a JWT-SVID failed.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How long the first request for a JWT-SVID waits for the X.509-SVID.
const CERTIFICATE_WAIT: Duration = Duration::from_secs(2);

/// The files from one call of the Workload API, or those for the token of a platform.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) files: Vec<File>,
    /// Unix second at which they expire.
    pub(super) expires_at: i64,
}

/// Why a source has no files.
pub(super) struct Failure {
    pub(super) error: anyhow::Error,
    /// A retry is pointless.
    pub(super) is_final: bool,
}

impl Failure {
    pub(super) fn lasting(error: anyhow::Error) -> Self {
        let is_final = true;
        Self { error, is_final }
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        let is_final = false;
        Self { error, is_final }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self {
            is_final: error.is_final(),
            error: error.into(),
        }
    }
}

pub(super) type Source = BoxStream<'static, Result<Part, Failure>>;

/// All calls that the files need.
pub(super) struct Sources {
    updates: SelectAll<BoxStream<'static, (usize, Result<Part, Failure>)>>,
    parts: Vec<Option<Part>>,
    /// The last error of each part, so that it is logged once.
    errors: Vec<Option<String>>,
}

impl Sources {
    pub(super) fn of_agent(socket: &Socket, choice: &Choice, formats: Formats) -> Self {
        let context = Context {
            socket: socket.clone(),
            choice: choice.clone(),
            formats,
        };
        let context = Arc::new(context);
        let formats = &context.formats;
        let mut sources = Vec::new();
        sources.extend(formats.has_x509().then(|| x509(Arc::clone(&context))));
        sources.extend(
            formats
                .has_jwt_bundles()
                .then(|| jwt_bundles(Arc::clone(&context))),
        );
        let files = formats.jwt_files().iter();
        sources.extend(files.map(|file| jwt(Arc::clone(&context), file.clone())));
        Self::new(sources)
    }

    pub(super) fn new(sources: Vec<Source>) -> Self {
        let numbered = |(at, source): (usize, Source)| source.map(move |part| (at, part)).boxed();
        Self {
            parts: vec![None; sources.len()],
            errors: vec![None; sources.len()],
            updates: sources.into_iter().enumerate().map(numbered).collect(),
        }
    }

    /// Waits until all files are there and some differ from the last ones. Cancel safe.
    /// Meanwhile, `manager` shows why the first files are missing.
    ///
    /// # Errors
    /// A source will never return them.
    pub(super) async fn changed(&mut self, manager: Option<&ServiceManager>) -> anyhow::Result<()> {
        loop {
            let (at, update) = self.updates.next().await.ok_or(ClientError::Ended)?;
            match update {
                Ok(part) => {
                    self.errors[at] = None;
                    let previous = self.parts[at].replace(part);
                    if previous != self.parts[at] && !self.parts.contains(&None) {
                        return Ok(());
                    }
                }
                Err(failure) if failure.is_final => return Err(failure.error),
                Err(failure) => {
                    let why = format!("{:#}{}", failure.error, advice(&failure.error));
                    if !self.errors.iter().flatten().any(|logged| *logged == why) {
                        let meanwhile = match self.parts.contains(&None) {
                            false => "keeping the current files",
                            true => "waiting for an identity",
                        };
                        log(&format!("{meanwhile}: {why}"));
                        show(manager, &format!("Waiting for an identity: {why}"));
                    }
                    self.errors[at] = Some(why);
                }
            }
        }
    }

    /// Why files are missing.
    pub(super) fn reason(&self) -> &str {
        let error = self.errors.iter().flatten().next();
        error.map_or("there is no response yet; raise -timeout", String::as_str)
    }

    pub(super) fn files(&self) -> Vec<File> {
        let parts = self.parts.iter().flatten();
        parts.flat_map(|part| part.files.clone()).collect()
    }

    /// Unix second at which the first file expires.
    pub(super) fn expires_at(&self) -> i64 {
        let parts = self.parts.iter().flatten();
        parts.map(|part| part.expires_at).min().unwrap_or(i64::MAX)
    }
}

fn advice(error: &anyhow::Error) -> &'static str {
    match error.downcast_ref() {
        Some(ClientError::Refused(status)) if status.code() == tonic::Code::PermissionDenied => {
            "; check that a registration entry matches this process"
        }
        Some(ClientError::Unreachable { .. }) => "; check that the agent runs and reaches a server",
        _ => "",
    }
}

struct Context {
    socket: Socket,
    choice: Choice,
    formats: Formats,
}

impl Context {
    fn x509_updates(&self) -> Updates {
        Updates::for_id(self.socket.clone(), self.choice.spiffe_id())
    }

    fn svid(&self, response: &api::X509svidResponse) -> Result<Svid, Failure> {
        let svid = self
            .choice
            .find(&response.svids, |svid| [&svid.spiffe_id, &svid.hint])?;
        Ok(Svid::read(svid)?)
    }

    /// `last` is used again if its content is the same: each PKCS#12 file has other salts.
    fn x509(
        &self,
        response: &api::X509svidResponse,
        last: &mut Option<(X509Content, Part)>,
    ) -> Result<Part, Failure> {
        let svid = self.svid(response)?;
        let expires_at = svid.expires_at;
        let federated = response.federated_bundles.values();
        let federated = federated.flat_map(|roots| split_certificates(roots).unwrap_or_default());
        let content = self.formats.x509_content(svid, federated.collect());
        last.take_if(|(last, _)| *last != content);
        let (_, part) = last.get_or_insert_with(|| {
            let files = self.formats.x509_files(&content);
            (content, Part { files, expires_at })
        });
        Ok(part.clone())
    }

    async fn jwt_bundles(&self, response: api::JwtBundlesResponse) -> Result<Part, Failure> {
        let mut own = response.bundles.keys().next().cloned().unwrap_or_default();
        if response.bundles.len() > 1 && self.formats.has_jwks() {
            // Only an SVID shows which trust domain is the workload's.
            let svids = Client::connect(&self.socket).await?.x509_svids().await?;
            own = Vec::from_iter(self.svid(&svids)?.id.split('/').take(3)).join("/");
        }
        Ok(Part {
            files: self.formats.jwt_bundle_files(&response.bundles, &own),
            expires_at: i64::MAX,
        })
    }

    async fn jwt(&self, file: &JwtFile) -> Result<Part, Failure> {
        let request = api::JwtsvidRequest {
            audience: file.audience.clone(),
            spiffe_id: self.choice.spiffe_id().unwrap_or_default().to_owned(),
        };
        let response = async {
            let mut client = Client::connect(&self.socket).await?;
            match client.jwt_svids(request).await {
                Ok(response) => Ok(response),
                Err(error) => {
                    let Failure { error, is_final } = error.into();
                    let spiffe_id = self.choice.spiffe_id();
                    let error = identities::add_to(error, &mut client, spiffe_id).await;
                    Err(Failure { error, is_final })
                }
            }
        };
        let response = tokio::time::timeout(FETCH_LIMIT, response).await;
        let response = response.map_err(|_| {
            ClientError::from(tonic::Status::deadline_exceeded("no JWT-SVID in time"))
        })??;
        let token = &self
            .choice
            .find(&response.svids, |svid| [&svid.spiffe_id, &svid.hint])?
            .svid;
        Ok(Part {
            files: vec![self.formats.token_file(file, token)],
            expires_at: UnverifiedJwt::read(token).expires_at.unwrap_or(0),
        })
    }
}

fn x509(context: Arc<Context>) -> Source {
    let state = (context.x509_updates(), None, context);
    let parts = stream::unfold(state, async |(mut updates, mut last, context)| {
        let response = updates.next().await.map_err(Failure::from);
        let part = response.and_then(|response| context.x509(&response, &mut last));
        Some((part, (updates, last, context)))
    });
    parts.boxed()
}

fn jwt_bundles(context: Arc<Context>) -> Source {
    let state = (Updates::jwt_bundles(context.socket.clone()), context);
    let parts = stream::unfold(state, async |(mut updates, context)| {
        let part = match updates.next().await {
            Ok(response) => context.jwt_bundles(response).await,
            Err(error) => Err(error.into()),
        };
        if part.is_err() && context.formats.has_jwks() {
            // The stream may still be open; a new one sends the bundles again.
            tokio::time::sleep(RETRY_PAUSE).await;
            updates = Updates::jwt_bundles(context.socket.clone());
        }
        Some((part, (updates, context)))
    });
    parts.boxed()
}

/// Fetches the token after half of its remaining lifetime, and whenever the JWT bundles arrive: at
/// first, when a key is removed, and after a restart of the agent. Also fetches it when the X.509-SVID
/// changes, which is how a workload learns of a rekey before verifiers refuse its token.
fn jwt(context: Arc<Context>, file: JwtFile) -> Source {
    let state = (
        Updates::jwt_bundles(context.socket.clone()),
        Renewals::new(&context),
        None,
        context,
        file,
    );
    let parts = stream::unfold(
        state,
        async |(mut bundles, mut renewals, pause, context, file)| {
            let is_due = tokio::select! {
                Some(()) = OptionFuture::from(pause.map(sleep_unless_clock_steps)) => Ok(()),
                bundles = bundles.next() => bundles.map(drop),
                () = renewals.next(&context.choice), if pause.is_some() => Ok(()),
            };
            let part = match is_due {
                Ok(()) => {
                    renewals.start(&context).await;
                    context.jwt(&file).await
                }
                Err(error) => Err(error.into()),
            };
            let pause = part.as_ref().map_or(RETRY_PAUSE, |part| {
                let remaining = part.expires_at.saturating_sub(environment::now()).max(0);
                Duration::from_secs(remaining.unsigned_abs() / 2 + 1)
            });
            Some((part, (bundles, renewals, Some(pause), context, file)))
        },
    );
    parts.boxed()
}

/// Detects new X.509-SVIDs of the chosen identity. It ignores errors, because a token needs no certificate.
struct Renewals {
    updates: Updates,
    chain: Option<Vec<u8>>,
}

impl Renewals {
    fn new(context: &Context) -> Self {
        Self {
            updates: context.x509_updates(),
            chain: None,
        }
    }

    /// Reads the first SVID. If it counted as a renewal, the program could be signalled while it starts.
    async fn start(&mut self, context: &Context) {
        if self.chain.is_none() {
            *self = Self::new(context);
            let first = tokio::time::timeout(CERTIFICATE_WAIT, self.read(&context.choice)).await;
            self.chain = first.ok().flatten();
        }
    }

    /// Waits for another SVID than the last one. Cancel safe.
    async fn next(&mut self, choice: &Choice) {
        loop {
            let chain = self.read(choice).await;
            if chain.is_some() && chain != self.chain {
                self.chain = chain;
                return;
            }
        }
    }

    async fn read(&mut self, choice: &Choice) -> Option<Vec<u8>> {
        let response = self.updates.next().await.ok()?;
        let svid = choice.find(&response.svids, |svid| [&svid.spiffe_id, &svid.hint]);
        Some(svid.ok()?.x509_svid.clone())
    }
}
