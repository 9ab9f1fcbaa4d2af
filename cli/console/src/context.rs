//! What a page works with: the clusters, the user's rights in them, and its own address.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use chancery_admin_client::{Connection, ConnectionChannel, shell_word};
use chancery_api::chancery::access::v1::sign_ins_client::SignInsClient;
use chancery_api::chancery::access::v1::{GetCallerRequest, GetCallerResponse};
use chancery_base::environment::{self, Stopwatch};
use http::StatusCode;
use tonic::{Code, Response, Status};

use crate::pages::Page;
use crate::route::Query;

/// Longer than the two seconds for which a server without a quorum waits for the others.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The server checks each call itself, so old rights only change what the console tries.
const CALLER_LIFETIME: Duration = Duration::from_secs(10);

pub(crate) struct Cluster {
    pub(crate) connection: Connection,
    caller: RefCell<Option<(Stopwatch, Caller)>>,
    /// The first page's figures about hosts, invitations and backups, with their age.
    pub(crate) upkeep: RefCell<Option<(Stopwatch, maud::Html)>>,
}

/// The user, as one cluster knows them.
#[derive(Clone, Default)]
pub(crate) struct Caller {
    pub(crate) id: String,
    /// Has a role in all departments, and so may see the cluster itself.
    pub(crate) views_all: bool,
    pub(crate) audits_some: bool,
    pub(crate) audits_all: bool,
    has_role: bool,
}

/// Why a page, or a part of it, has no data.
#[derive(Clone, Debug)]
pub(crate) enum Problem {
    Unavailable(String),
    Forbidden(String),
    Invalid(String),
}

/// One request, and one cluster.
pub(crate) struct Context<'a> {
    pub(crate) clusters: &'a [Cluster],
    pub(crate) index: usize,
    pub(crate) query: Query,
    /// Unix seconds.
    pub(crate) now: i64,
    token: &'a str,
    is_stale: Cell<bool>,
    has_deferred: Cell<bool>,
}

impl Cluster {
    pub(crate) fn new(connection: Connection) -> Self {
        Self {
            connection,
            caller: RefCell::default(),
            upkeep: RefCell::default(),
        }
    }

    /// The last answer of any age.
    pub(crate) fn known_caller(&self) -> Option<Caller> {
        self.caller
            .borrow()
            .as_ref()
            .map(|(_, caller)| caller.clone())
    }
}

impl<'a> Context<'a> {
    pub(crate) fn new(clusters: &'a [Cluster], index: usize, token: &'a str, query: Query) -> Self {
        Self {
            clusters,
            index,
            query,
            now: environment::now(),
            token,
            is_stale: Cell::new(false),
            has_deferred: Cell::new(false),
        }
    }

    /// A context for each cluster, without the query.
    pub(crate) fn all(&self) -> impl Iterator<Item = Self> {
        (0..self.clusters.len())
            .map(|index| Self::new(self.clusters, index, self.token, Query::default()))
    }

    pub(crate) fn cluster(&self) -> &'a Cluster {
        &self.clusters[self.index]
    }

    pub(crate) fn connection(&self) -> &'a Connection {
        &self.cluster().connection
    }

    pub(crate) async fn call<T>(
        &self,
        call: impl AsyncFnOnce(ConnectionChannel) -> Result<Response<T>, Status>,
    ) -> Result<T, Problem> {
        let connection = self.connection();
        let answer = async {
            let channel = connection.channel().await.map_err(Problem::Unavailable)?;
            call(channel)
                .await
                .map_err(|status| Problem::of(status, connection))
        };
        let late = |_| Problem::Unavailable(format!("no answer within {CALL_TIMEOUT:?}"));
        let response = tokio::time::timeout(CALL_TIMEOUT, answer)
            .await
            .map_err(late)??;
        if response.metadata().contains_key("chancery-stale") {
            self.is_stale.set(true);
        }
        Ok(response.into_inner())
    }

    /// Fails for a user without any role.
    pub(crate) async fn caller(&self) -> Result<Caller, Problem> {
        let cache = &self.cluster().caller;
        let known = cache
            .borrow()
            .clone()
            .filter(|(age, _)| age.elapsed() < CALLER_LIFETIME);
        let caller = match known {
            Some((_, caller)) => caller,
            None => {
                let call = async |channel| {
                    SignInsClient::new(channel)
                        .get_caller(GetCallerRequest {})
                        .await
                };
                let caller = Caller::of(self.call(call).await?);
                cache.replace(Some((Stopwatch::start(), caller.clone())));
                caller
            }
        };
        match caller.has_role {
            true => Ok(caller),
            false => Err(Problem::Forbidden(format!(
                "{} has no role here. Ask an administrator to run `chancery role bind`.",
                caller.id
            ))),
        }
    }

    /// A node answered without a quorum.
    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale.get()
    }

    /// Whether to render the parts that may take long. If not, the script loads them at once.
    pub(crate) fn wants_slow_parts(&self) -> bool {
        let is_wanted = !self.query.get("full").is_empty();
        self.has_deferred.set(!is_wanted);
        is_wanted
    }

    pub(crate) fn has_deferred(&self) -> bool {
        self.has_deferred.get()
    }

    pub(crate) fn asset(&self, name: &str) -> String {
        format!("/{}/{name}", self.token)
    }

    /// The address of a page of this cluster. Empty parameters are left out.
    pub(crate) fn link(&self, page: Page, parameters: &[(&str, &str)]) -> String {
        let mut query = url::form_urlencoded::Serializer::new(String::new());
        let query = query
            .extend_pairs(parameters.iter().filter(|pair| !pair.1.is_empty()))
            .finish();
        let mark = if query.is_empty() { "" } else { "?" };
        format!(
            "/{}/{}/{}{mark}{query}",
            self.token,
            self.index + 1,
            page.name()
        )
    }

    /// A command for this cluster. Flags with empty values are left out; a flag without a name is an argument.
    pub(crate) fn command(&self, verb: &str, flags: &[(&str, &str)]) -> String {
        let flags = flags
            .iter()
            .filter(|flag| !flag.1.is_empty())
            .map(|(name, value)| match name.is_empty() {
                true => format!(" {}", shell_word(value)),
                false => format!(" -{name} {}", shell_word(value)),
            });
        format!(
            "chancery {verb}{}{}",
            flags.collect::<String>(),
            self.connection().flags()
        )
    }
}

impl Caller {
    fn of(response: GetCallerResponse) -> Self {
        let has = |in_all: bool, audits: bool| {
            let mut bindings = response.bindings.iter();
            response.is_admin
                || bindings.any(|b| {
                    (!in_all || b.department.is_empty()) && (!audits || b.role != "viewer")
                })
        };
        Self {
            has_role: has(false, false),
            views_all: has(true, false),
            audits_some: has(false, true),
            audits_all: has(true, true),
            id: response.id,
        }
    }
}

impl Problem {
    fn of(status: Status, connection: &Connection) -> Self {
        match status.code() {
            Code::Unauthenticated => Self::Forbidden(format!(
                "{}. Run `chancery login{}`, and start the console again.",
                status.message(),
                connection.flags()
            )),
            Code::PermissionDenied => Self::Forbidden(connection.failure(status)),
            Code::InvalidArgument
            | Code::NotFound
            | Code::FailedPrecondition
            | Code::Unimplemented => Self::Invalid(connection.failure(status)),
            // The text has a line for each server.
            _ => Self::Unavailable(connection.failure(status).replace('\n', " ")),
        }
    }

    pub(crate) fn text(&self) -> &str {
        let (Self::Unavailable(text) | Self::Forbidden(text) | Self::Invalid(text)) = self;
        text
    }

    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Unavailable(_) => StatusCode::BAD_GATEWAY,
            Self::Forbidden(_) => StatusCode::FORBIDDEN,
            Self::Invalid(_) => StatusCode::NOT_FOUND,
        }
    }
}
