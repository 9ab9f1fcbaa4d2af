//! The accounts whose instances may attest.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chancery_base::environment;
use chancery_identity::text::to_utf_8;
use serde_json::json;
use tokio::task::JoinSet;

use super::account_list::{AccountList, Page};
use super::api::Api;
use crate::AttestError;
use crate::cloud::{Cached, Failure};
use crate::evidence::{Context as _, internal};

/// The file is read again after this many seconds.
const FILE_SECONDS: i64 = 60;
/// How long an agent waits before it asks a node again that is still listing the accounts.
const LISTING_PAUSE: Duration = Duration::from_secs(2);

/// Where the list of accounts comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Organization {
    /// A JSON array of account IDs.
    File(PathBuf),
    /// The active accounts of an AWS organization.
    Api {
        /// ID of the management account.
        account: String,
        /// Name of a role in it that may list the accounts.
        role: String,
        /// How long an account counts as active after AWS has listed it.
        ttl: Duration,
    },
}

/// Reads the file of [`Organization::File`].
///
/// # Errors
/// It is missing or invalid.
pub fn read_account_list(path: &Path) -> Result<BTreeSet<String>, String> {
    let wrong = |why: String| format!("{}: {why}", path.display());
    let bytes = std::fs::read(path).map_err(|error| wrong(error.to_string()))?;
    let accounts: BTreeSet<String> = serde_json::from_slice(&to_utf_8(&bytes))
        .map_err(|error| wrong(format!("expected a JSON array of account IDs: {error}")))?;
    match accounts
        .iter()
        .find(|id| id.len() != 12 || !id.bytes().all(|b| b.is_ascii_digit()))
    {
        Some(id) => Err(wrong(format!("{id:?} is not an account ID of 12 digits"))),
        None => Ok(accounts),
    }
}

/// The accounts of an [`Organization`], as this node knows them.
pub(super) enum Accounts {
    File(PathBuf, Cached<Arc<BTreeSet<String>>>),
    Listed {
        /// The management account, and the role in it.
        role: (String, String),
        list: Arc<AccountList>,
        task: OnceLock<JoinSet<()>>,
    },
}

impl Accounts {
    pub(super) fn new(organization: Organization) -> Self {
        match organization {
            Organization::File(path) => Self::File(path, Cached::default()),
            Organization::Api { account, role, ttl } => Self::Listed {
                role: (account, role),
                list: Arc::new(AccountList::new(ttl)),
                task: OnceLock::new(),
            },
        }
    }

    /// Starts to list the accounts in the background, if they come from AWS.
    pub(super) fn start(&self, api: &Arc<Api>) {
        let Self::Listed { role, list, task } = self else {
            return;
        };
        let (api, role, list) = (Arc::clone(api), role.clone(), Arc::clone(list));
        task.get_or_init(|| {
            let mut task = JoinSet::new();
            task.spawn(async move { list.keep_current(|token| page(&api, &role, token)).await });
            task
        });
    }

    /// Succeeds if the instances of `account` may attest.
    pub(super) async fn check(&self, account: &str, now: i64) -> Result<(), AttestError> {
        let failed = format!(
            "failed aws ec2 attestation, issue while verifying if nodes account id: {account} belong to org"
        );
        let is_member = match self {
            Self::File(path, cached) => {
                let read = async { Ok((Arc::new(read_account_list(path)?), now + FILE_SECONDS)) };
                let accounts = cached.get(now, read).await;
                accounts.or_internal(&failed)?.contains(account)
            }
            Self::Listed { list, .. } => {
                let still_listing = || AttestError::Unavailable {
                    message: format!("{failed}: the server is still listing the accounts"),
                    retry_after: LISTING_PAUSE,
                    is_throttled: false,
                };
                let answer = list.contains(account).await.ok_or_else(still_listing)?;
                answer.or_internal(&failed)?
            }
        };
        match is_member {
            true => Ok(()),
            false => Err(internal(format!(
                "failed aws ec2 attestation, nodes account id: {account} is not part of configured organization or doesn't have ACTIVE status"
            ))),
        }
    }
}

/// Calls `ListAccounts`.
async fn page(
    api: &Api,
    (account, role): &(String, String),
    token: Option<String>,
) -> Result<Page, Failure> {
    let (role, now) = ((account.as_str(), role.as_str()), environment::now());
    let credentials = api.credentials(Some(role), api.home_region(), now).await?;
    let input = token.map_or_else(|| json!({}), |token| json!({ "NextToken": token }));
    let page = api
        .organizations("ListAccounts", &credentials, &input, now)
        .await?;
    let listed = page["Accounts"].as_array().into_iter().flatten();
    // `State` replaces `Status`.
    let active =
        listed.filter(|account| account.get("State").unwrap_or(&account["Status"]) == "ACTIVE");
    let ids = active.filter_map(|account| account["Id"].as_str());
    let next = page["NextToken"].as_str().filter(|token| !token.is_empty());
    Ok(Page {
        accounts: ids.map(str::to_owned).collect(),
        next: next.map(str::to_owned),
    })
}
