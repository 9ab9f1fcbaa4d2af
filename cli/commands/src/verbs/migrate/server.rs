//! One of the two servers of a migration: its connection, its pages, and how its errors affect the
//! run.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::notices;
use chancery_admin_client::pages::Pages;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, CALL_DEADLINE, Session, request};
use chancery_api::chancery::migrate::v1::ImportAgentBanRequest;
use chancery_api::chancery::migrate::v1::migration_client::MigrationClient;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::agent::v1::{
    BanAgentRequest, CountAgentsRequest, ListAgentsRequest, ListAgentsResponse,
    count_agents_request, list_agents_request,
};
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::server::bundle::v1::{
    AppendBundleRequest, BatchCreateFederatedBundleRequest, BatchSetFederatedBundleRequest,
    GetBundleRequest, ListFederatedBundlesRequest, ListFederatedBundlesResponse,
};
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::server::entry::v1::{
    BatchCreateEntryRequest, BatchUpdateEntryRequest, CountEntriesRequest, GetEntryRequest,
    ListEntriesRequest, ListEntriesResponse, count_entries_request, list_entries_request,
};
use chancery_api::spire::api::server::trustdomain::v1::trust_domain_client::TrustDomainClient;
use chancery_api::spire::api::server::trustdomain::v1::{
    BatchCreateFederationRelationshipRequest, BatchUpdateFederationRelationshipRequest,
    ListFederationRelationshipsRequest, ListFederationRelationshipsResponse,
};
use chancery_api::spire::api::types::{
    Agent, Bundle, BundleMask, Entry, EntryMask, FederationRelationship,
    FederationRelationshipMask, JwtKey, Spiffeid, Status, X509Certificate,
};
use tonic::Code;

use super::source::Source;

/// Items in one response.
const PAGE_SIZE: i32 = 500;
/// Bundles in one response. Each may have several hundred kilobytes.
const BUNDLE_PAGE_SIZE: i32 = 50;

/// Most warnings that are printed for one server.
const NOTICES_MAX: usize = 20;

/// A server.
pub(super) struct Server {
    name: &'static str,
    channel: Channel,
    warned: RefCell<BTreeSet<String>>,
}

/// The status of an item and, if the server sends it, the item itself.
pub(super) type Answer<T> = (Option<Status>, Option<T>);

macro_rules! client {
    ($client:ident, $server:expr) => {
        $client::new($server.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    };
}

impl Server {
    /// `name` is `source` or `target`, for errors.
    fn new(name: &'static str, channel: Result<Channel, CliError>) -> Result<Self, CliError> {
        Ok(Self {
            name,
            warned: RefCell::default(),
            channel: channel.map_err(|error| with_server(name, "connecting", error))?,
        })
    }

    /// `unix:PATH` or `HOST:PORT`.
    pub(super) fn address(&self) -> String {
        self.channel.server()
    }

    /// Waits for a call, at most until the common deadline.
    async fn call<T>(
        &self,
        session: &mut Session<'_, '_>,
        doing: &str,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, CliError> {
        let error = match tokio::time::timeout(CALL_DEADLINE, call).await {
            Ok(Ok(response)) => {
                self.print_warnings(session, response.metadata())?;
                return Ok(response.into_inner());
            }
            Ok(Err(status)) => CliError::of_call(self.address(), status),
            Err(_) => CliError::NoAnswer {
                server: self.address(),
                seconds: CALL_DEADLINE.as_secs(),
            },
        };
        Err(with_server(self.name, doing, error))
    }

    /// Prints warnings of a response's trailers, each once per run.
    fn print_warnings(
        &self,
        session: &mut Session<'_, '_>,
        metadata: &tonic::metadata::MetadataMap,
    ) -> Result<(), CliError> {
        let mut warned = self.warned.borrow_mut();
        for notice in notices::of(metadata) {
            // Entries are copied before their agents move.
            let warns = notice.starts_with("warning") && !notice.contains("no agent has the ID");
            if warns && warned.len() < NOTICES_MAX && warned.insert(notice.clone()) {
                session.err(&format!("the {} server: {notice}\n", self.name))?;
            }
        }
        Ok(())
    }

    /// The trust domain's name.
    async fn trust_domain(&self, session: &mut Session<'_, '_>) -> Result<String, CliError> {
        let output_mask = Some(BundleMask::default());
        let mut client = client!(BundleClient, self);
        let call = client.get_bundle(request(GetBundleRequest { output_mask }));
        let bundle = self.call(session, "reading its bundle", call).await?;
        Ok(bundle.trust_domain)
    }

    /// The trust domain's own bundle.
    pub(super) async fn bundle(&self, session: &mut Session<'_, '_>) -> Result<Bundle, CliError> {
        let mut client = client!(BundleClient, self);
        let call = client.get_bundle(request(GetBundleRequest::default()));
        self.call(session, "reading its bundle", call).await
    }

    /// Adds authorities to the trust domain's own bundle.
    pub(super) async fn append(
        &self,
        session: &mut Session<'_, '_>,
        x509_authorities: Vec<X509Certificate>,
        jwt_authorities: Vec<JwtKey>,
    ) -> Result<(), CliError> {
        let mut client = client!(BundleClient, self);
        let call = client.append_bundle(request(AppendBundleRequest {
            x509_authorities,
            jwt_authorities,
            output_mask: Some(BundleMask::default()),
            wit_authorities: Vec::new(),
        }));
        self.call(session, "adding to its bundle", call)
            .await
            .map(drop)
    }

    /// How many agents are banned.
    pub(super) async fn count_bans(&self, session: &mut Session<'_, '_>) -> Result<u64, CliError> {
        let filter = Some(count_agents_request::Filter {
            by_banned: Some(true),
            ..Default::default()
        });
        let mut client = client!(AgentClient, self);
        let call = client.count_agents(request(CountAgentsRequest { filter }));
        let counted = self.call(session, "counting banned agents", call).await?;
        Ok(u64::try_from(counted.count).unwrap_or(0))
    }

    /// The next page of banned agents; `None` after the last.
    pub(super) async fn bans(
        &self,
        session: &mut Session<'_, '_>,
        pages: &mut Pages,
    ) -> Result<Option<Vec<Agent>>, CliError> {
        let Some(page_token) = pages.token() else {
            return Ok(None);
        };
        let filter = Some(list_agents_request::Filter {
            by_banned: Some(true),
            ..Default::default()
        });
        let mut client = client!(AgentClient, self);
        let call = client.list_agents(request(ListAgentsRequest {
            filter,
            output_mask: None,
            page_size: PAGE_SIZE,
            page_token,
        }));
        let ListAgentsResponse {
            agents,
            next_page_token,
        } = self.call(session, "listing banned agents", call).await?;
        self.advance(pages, next_page_token)?;
        Ok(Some(agents))
    }

    /// Bans an agent, even if the server does not know it. SPIRE's servers ban only known agents.
    pub(super) async fn import_ban(
        &self,
        session: &mut Session<'_, '_>,
        agent: Agent,
    ) -> Result<(), CliError> {
        const DOING: &str = "banning an agent";
        let id = agent.id.clone();
        let mut client = client!(MigrationClient, self);
        let call = client.import_agent_ban(request(ImportAgentBanRequest {
            id: agent.id,
            attestation_type: agent.attestation_type,
            selectors: agent.selectors,
            can_reattest: agent.can_reattest,
            // A ban holds whatever the date.
            expires_at: agent.x509svid_expires_at.max(0),
        }));
        match self.call(session, DOING, call).await {
            Err(error) if code(&error) == Some(Code::Unimplemented) => {}
            result => return result,
        }
        let mut client = client!(AgentClient, self);
        let call = client.ban_agent(request(BanAgentRequest { id }));
        self.call(session, DOING, call).await
    }

    /// Federated bundles, as with [`Server::bans`].
    pub(super) async fn bundles(
        &self,
        session: &mut Session<'_, '_>,
        pages: &mut Pages,
    ) -> Result<Option<Vec<Bundle>>, CliError> {
        let Some(page_token) = pages.token() else {
            return Ok(None);
        };
        let mut client = client!(BundleClient, self);
        let call = client.list_federated_bundles(request(ListFederatedBundlesRequest {
            output_mask: None,
            page_size: BUNDLE_PAGE_SIZE,
            page_token,
        }));
        let ListFederatedBundlesResponse {
            bundles,
            next_page_token,
        } = self
            .call(session, "listing federated bundles", call)
            .await?;
        self.advance(pages, next_page_token)?;
        Ok(Some(bundles))
    }

    /// Creates federated bundles, or overwrites them.
    pub(super) async fn write_bundles(
        &self,
        session: &mut Session<'_, '_>,
        bundle: Vec<Bundle>,
        overwrite: bool,
    ) -> Result<Vec<Answer<Bundle>>, CliError> {
        const DOING: &str = "writing federated bundles";
        let output_mask = Some(BundleMask::default());
        let count = bundle.len();
        let mut client = client!(BundleClient, self);
        let answers = if overwrite {
            let message = BatchSetFederatedBundleRequest {
                bundle,
                output_mask,
            };
            let call = client.batch_set_federated_bundle(request(message));
            let answer = self.call(session, DOING, call).await?;
            let results = answer.results.into_iter();
            results.map(|r| (r.status, r.bundle)).collect()
        } else {
            let message = BatchCreateFederatedBundleRequest {
                bundle,
                output_mask,
            };
            let call = client.batch_create_federated_bundle(request(message));
            let answer = self.call(session, DOING, call).await?;
            let results = answer.results.into_iter();
            results.map(|r| (r.status, r.bundle)).collect()
        };
        self.check_count(DOING, count, answers)
    }

    /// Federation relationships without their bundles, as with [`Server::bans`].
    pub(super) async fn relationships(
        &self,
        session: &mut Session<'_, '_>,
        pages: &mut Pages,
    ) -> Result<Option<Vec<FederationRelationship>>, CliError> {
        let Some(page_token) = pages.token() else {
            return Ok(None);
        };
        let mut client = client!(TrustDomainClient, self);
        let call =
            client.list_federation_relationships(request(ListFederationRelationshipsRequest {
                output_mask: Some(FederationRelationshipMask {
                    bundle_endpoint_url: true,
                    bundle_endpoint_profile: true,
                    trust_domain_bundle: false,
                }),
                page_size: PAGE_SIZE,
                page_token,
            }));
        let ListFederationRelationshipsResponse {
            federation_relationships,
            next_page_token,
        } = self
            .call(session, "listing federation relationships", call)
            .await?;
        self.advance(pages, next_page_token)?;
        Ok(Some(federation_relationships))
    }

    /// Creates relationships, or overwrites their endpoint and profile.
    pub(super) async fn write_relationships(
        &self,
        session: &mut Session<'_, '_>,
        federation_relationships: Vec<FederationRelationship>,
        overwrite: bool,
    ) -> Result<Vec<Answer<FederationRelationship>>, CliError> {
        const DOING: &str = "writing federation relationships";
        let count = federation_relationships.len();
        let mut client = client!(TrustDomainClient, self);
        let answers = if overwrite {
            let call = client.batch_update_federation_relationship(request(
                BatchUpdateFederationRelationshipRequest {
                    federation_relationships,
                    input_mask: Some(FederationRelationshipMask {
                        bundle_endpoint_url: true,
                        bundle_endpoint_profile: true,
                        trust_domain_bundle: false,
                    }),
                    output_mask: Some(FederationRelationshipMask::default()),
                },
            ));
            let answer = self.call(session, DOING, call).await?;
            let results = answer.results.into_iter();
            results
                .map(|r| (r.status, r.federation_relationship))
                .collect()
        } else {
            let call = client.batch_create_federation_relationship(request(
                BatchCreateFederationRelationshipRequest {
                    federation_relationships,
                    output_mask: Some(FederationRelationshipMask::default()),
                },
            ));
            let answer = self.call(session, DOING, call).await?;
            let results = answer.results.into_iter();
            results
                .map(|r| (r.status, r.federation_relationship))
                .collect()
        };
        self.check_count(DOING, count, answers)
    }

    /// How many entries there are, or how many of `parent`.
    pub(super) async fn count_entries(
        &self,
        session: &mut Session<'_, '_>,
        parent: Option<Spiffeid>,
    ) -> Result<u64, CliError> {
        let mut client = client!(EntryClient, self);
        let filter = parent.map(|parent| count_entries_request::Filter {
            by_parent_id: Some(parent),
            ..Default::default()
        });
        let call = client.count_entries(request(CountEntriesRequest { filter }));
        let counted = self.call(session, "counting entries", call).await?;
        Ok(u64::try_from(counted.count).unwrap_or(0))
    }

    /// A page of entries, as with [`Server::bans`]; only those of `parent` if it is given.
    pub(super) async fn entries(
        &self,
        session: &mut Session<'_, '_>,
        parent: Option<Spiffeid>,
        pages: &mut Pages,
    ) -> Result<Option<Vec<Entry>>, CliError> {
        let Some(page_token) = pages.token() else {
            return Ok(None);
        };
        let mut client = client!(EntryClient, self);
        let filter = parent.map(|parent| list_entries_request::Filter {
            by_parent_id: Some(parent),
            ..Default::default()
        });
        let call = client.list_entries(request(ListEntriesRequest {
            filter,
            output_mask: None,
            page_size: PAGE_SIZE,
            page_token,
        }));
        let ListEntriesResponse {
            entries,
            next_page_token,
        } = self.call(session, "listing entries", call).await?;
        self.advance(pages, next_page_token)?;
        Ok(Some(entries))
    }

    /// An entry, if it exists.
    pub(super) async fn entry(
        &self,
        session: &mut Session<'_, '_>,
        id: &str,
    ) -> Result<Option<Entry>, CliError> {
        let mut client = client!(EntryClient, self);
        let call = client.get_entry(request(GetEntryRequest {
            id: id.to_owned(),
            output_mask: None,
        }));
        match self.call(session, "reading an entry", call).await {
            Ok(entry) => Ok(Some(entry)),
            Err(error) if code(&error) == Some(Code::NotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates entries, or overwrites them.
    pub(super) async fn write_entries(
        &self,
        session: &mut Session<'_, '_>,
        entries: Vec<Entry>,
        overwrite: bool,
    ) -> Result<Vec<Answer<Entry>>, CliError> {
        const DOING: &str = "writing entries";
        let count = entries.len();
        let mut client = client!(EntryClient, self);
        let answers = if overwrite {
            let call = client.batch_update_entry(request(BatchUpdateEntryRequest {
                entries,
                input_mask: None,
                output_mask: Some(EntryMask::default()),
            }));
            let answer = self.call(session, DOING, call).await?;
            let results = answer.results.into_iter();
            results.map(|r| (r.status, r.entry)).collect()
        } else {
            let mut create = request(BatchCreateEntryRequest {
                entries,
                // If a similar entry exists, the response contains it for comparison.
                output_mask: None,
            });
            // Workloads keep the first identity that SPIRE gave them.
            let value = tonic::metadata::MetadataValue::from_static("true");
            create.metadata_mut().insert("chancery-order-by-id", value);
            let call = client.batch_create_entry(create);
            let answer = self.call(session, DOING, call).await?;
            let results = answer.results.into_iter();
            results.map(|r| (r.status, r.entry)).collect()
        };
        self.check_count(DOING, count, answers)
    }

    fn advance(&self, pages: &mut Pages, next: String) -> Result<(), CliError> {
        pages
            .advance(next)
            .map_err(|error| with_server(self.name, "listing", error))
    }

    fn check_count<T>(
        &self,
        doing: &str,
        asked: usize,
        answers: Vec<Answer<T>>,
    ) -> Result<Vec<Answer<T>>, CliError> {
        if answers.len() != asked {
            let answered = answers.len();
            let unusable = CliError::Answer(format!("{answered} results for {asked} items"));
            return Err(with_server(self.name, doing, unusable));
        }
        Ok(answers)
    }
}

/// Connects to two servers of one trust domain, and returns its name as well.
///
/// # Errors
/// If both are the same server, have different trust domains, or cannot be reached.
pub(super) async fn connect_both(
    session: &mut Session<'_, '_>,
    source: &Source,
) -> Result<(Server, Server, String), CliError> {
    let sockets = source.socket().zip(session.socket());
    if sockets.is_some_and(|(from, to)| is_same_file(from, to)) {
        return Err(CliError::Flags(
            "--from-socket and -socketPath name the same socket: set --from-socket to the source server and -socketPath \
             to the target server",
        ));
    }
    let source = Server::new("source", source.connect(session.host()).await)?;
    let target = Server::new("target", session.channel().await)?;
    let from = source.trust_domain(session).await?;
    let to = target.trust_domain(session).await?;
    if from != to {
        return Err(CliError::TrustDomains { from, to });
    }
    Ok((source, target, from))
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    match (one.canonicalize(), other.canonicalize()) {
        (Ok(one), Ok(other)) => one == other,
        _ => one == other,
    }
}

fn with_server(name: &str, doing: &str, source: CliError) -> CliError {
    CliError::While {
        doing: format!("the {name} server, {doing}"),
        source: Box::new(source),
    }
}

/// The status code of a call that the server rejected.
fn code(error: &CliError) -> Option<Code> {
    match error {
        CliError::While { source, .. } => code(source),
        CliError::Refused(status) => Some(status.code()),
        _ => None,
    }
}

/// The text of an error that concerns one item only. `None` if every further call would fail the
/// same way.
pub(super) fn item_error(error: &CliError) -> Option<String> {
    match code(error)? {
        Code::Unavailable
        | Code::Unimplemented
        | Code::Unauthenticated
        | Code::PermissionDenied
        | Code::ResourceExhausted
        | Code::DeadlineExceeded
        | Code::Cancelled => None,
        // The server's text, without the name of the server.
        _ => std::error::Error::source(error).map(ToString::to_string),
    }
}
