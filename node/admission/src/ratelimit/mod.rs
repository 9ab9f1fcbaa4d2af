//! Rate limits for expensive calls, for each source (an address, and its IPv6 /64).
//!
//! They keep one faulty host from blocking the signing keys for all others. SPIRE's clients depend
//! on SPIRE's limits for the size of their batches and their timeouts, so limits, texts and codes
//! are the same, unless a rule in the configuration overrides them.
//!
//! - A call waits for its tokens, in order of arrival. It is refused at once if it would get them
//!   only after its deadline, or never. A call that stops waiting returns its tokens.
//! - Callers of the admin socket are not limited.
//! - Memory is bounded for any number of addresses.
//! - Every method needs a row in the table of methods, or the server does not compile.
//! - Each node has its own limits.

pub(crate) mod group;
mod names;
pub mod settings;

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use chancery_base::lock;
use chancery_base::token_bucket::{self, Refused, Reservation};
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_transport::pushback;
use chancery_transport::{Caller, Source};
use tokio::time::Instant;
use tonic::Status;

use self::group::{Group, Rule};
use self::settings::{RateLimit, RateRule};
use crate::authz::{CallDeadline, table};

type Buckets = token_bucket::Buckets<Source>;

/// The rate limits of one node. Clones share the buckets.
#[derive(Clone, Debug)]
pub struct RateLimits {
    shared: Arc<ArcSwap<Shared>>,
}

#[derive(Debug)]
struct Shared {
    epoch: Instant,
    attest: Option<Mutex<Buckets>>,
    certificates: Option<Mutex<Buckets>>,
    jwt: Option<Mutex<Buckets>>,
    wit: Option<Mutex<Buckets>>,
    keys: Option<Mutex<Buckets>>,
    status: Option<Mutex<Buckets>>,
    trust_domain: TrustDomain,
    /// In the order of the configuration, with buckets unless the rule is `unlimited`.
    rules: Vec<(RateRule, Option<Mutex<Buckets>>)>,
}

impl Shared {
    /// Index of the first rule that matches a call of `method` by `caller`.
    fn rule_for(&self, method: &str, caller: &Caller) -> Option<usize> {
        let from = caller.address()?.ip();
        // Rules match only IDs of this trust domain.
        let id = caller.id().filter(|id| id.is_member_of(&self.trust_domain));
        let path = id.map(SpiffeId::path);
        let method = chancery_api::spire_method(method);
        let is_for = |rule: &RateRule| rule.methods.contains(&method) && rule.is_for(from, path);
        self.rules.iter().position(|(rule, _)| is_for(rule))
    }

    /// The buckets of the matching rule, or else of `group`. `None` if the call is not limited.
    fn buckets(&self, rule: Option<usize>, group: Group) -> Option<&Mutex<Buckets>> {
        if let Some((_, buckets)) = rule.and_then(|at| self.rules.get(at)) {
            return buckets.as_ref();
        }
        match group {
            Group::Attest => self.attest.as_ref(),
            Group::Certificates => self.certificates.as_ref(),
            Group::Jwt => self.jwt.as_ref(),
            Group::Wit => self.wit.as_ref(),
            Group::Keys => self.keys.as_ref(),
            Group::PostStatus => self.status.as_ref(),
        }
    }
}

impl RateLimits {
    /// Creates the limits. Rules with `ids` match SPIFFE IDs of `trust_domain`.
    pub fn new(config: RateLimit, trust_domain: TrustDomain) -> Self {
        let limit = |group: Group, wanted: bool| {
            let per_second = group.per_second();
            wanted.then(|| Mutex::new(Buckets::new(per_second, per_second.get())))
        };
        let rules = config.rules.into_iter().map(|rule| {
            let groups = rule.methods.iter().filter_map(|m| table::find(m)?.rule);
            let batch = groups.map(|rule| rule.group.batch()).max().unwrap_or(1);
            let buckets =
                |per_second: NonZeroU32| Buckets::new(per_second, per_second.get().max(batch));
            let buckets = rule.per_second.map(buckets).map(Mutex::new);
            (rule, buckets)
        });
        Self {
            shared: Arc::new(ArcSwap::from_pointee(Shared {
                epoch: Instant::now(),
                attest: limit(Group::Attest, config.attestation),
                certificates: limit(Group::Certificates, config.signing),
                jwt: limit(Group::Jwt, config.signing),
                wit: limit(Group::Wit, config.signing),
                keys: limit(Group::Keys, true),
                status: limit(Group::PostStatus, true),
                trust_domain,
                rules: rules.collect(),
            })),
        }
    }

    /// Replaces the limits. The new buckets are full.
    pub fn replace(&self, config: RateLimit) {
        let new = Self::new(config, self.shared.load().trust_domain.clone());
        self.shared.store(new.shared.load_full());
    }

    /// The limit for one call of `method` (`/package.Service/Method`) by `caller`.
    ///
    /// # Errors
    /// `Internal` with SPIRE's text for a method without a row. The compiler checks that there is
    /// none.
    pub fn allowance(
        &self,
        method: &'static str,
        caller: &Caller,
        deadline: CallDeadline,
    ) -> Result<Allowance, Status> {
        let row = table::find(method).ok_or_else(|| {
            tracing::error!(method, "Rate limiting misconfigured; this is a bug");
            Status::internal(format!("rate limiting misconfigured for {method:?}"))
        })?;
        let shared = self.shared.load_full();
        Ok(Allowance {
            configured: shared.rule_for(method, caller),
            shared,
            method,
            rule: row.rule,
            address: caller.address().map(|a| a.ip()),
            deadline,
        })
    }

    /// Takes a token for a method that only a rule limits. Methods with a limit of their own call
    /// [`Self::allowance`] when they know the number of SVIDs. Returns whether there was such a
    /// rule, because then the call may have waited.
    ///
    /// # Errors
    /// `ResourceExhausted` if the token would be there only after `deadline`.
    pub async fn take_by_rule(
        &self,
        method: &'static str,
        caller: &Caller,
        deadline: CallDeadline,
    ) -> Result<bool, Status> {
        let has_own = || table::find(method).is_some_and(|row| row.rule.is_some());
        let shared = self.shared.load_full();
        if shared.rules.is_empty() || has_own() {
            return Ok(false);
        }
        let rule = shared.rule_for(method, caller);
        let rule = rule.and_then(|at| shared.rules.get(at));
        let Some((_, Some(buckets))) = rule else {
            return Ok(false);
        };
        let request = TokenRequest {
            shared: &shared,
            method,
            refusal: "rejecting request due to rate limiting",
            address: caller.address().map(|a| a.ip()),
            deadline,
        };
        request.take(buckets, 1).await?;
        Ok(true)
    }

    /// Takes `count` tokens at once: [`Self::allowance`], then [`Allowance::take`].
    ///
    /// # Errors
    /// Those of both.
    pub async fn take(
        &self,
        method: &'static str,
        caller: &Caller,
        count: usize,
        deadline: CallDeadline,
    ) -> Result<(), Status> {
        self.allowance(method, caller, deadline)?.take(count).await
    }
}

/// The limit that applies to one call.
#[derive(Debug)]
#[must_use = "nothing is limited before `take`"]
pub struct Allowance {
    shared: Arc<Shared>,
    method: &'static str,
    rule: Option<Rule>,
    /// Index of the matching rule of the configuration.
    configured: Option<usize>,
    /// `None` on the admin socket.
    address: Option<IpAddr>,
    deadline: CallDeadline,
}

impl Allowance {
    /// Waits for `count` tokens, one for each SVID or key in the call.
    ///
    /// # Errors
    /// `ResourceExhausted` with SPIRE's text, at once: if `count` exceeds the burst, or if the
    /// tokens would be there only after the deadline; then with the time to wait (`pushback`).
    /// `Internal` for a method without a limit.
    pub async fn take(self, count: usize) -> Result<(), Status> {
        let Some(rule) = self.rule else {
            tracing::error!(
                method = self.method,
                "Rate limiter used unexpectedly; this is a bug"
            );
            return Err(Status::internal(format!(
                "rate limiting misconfigured for {:?}",
                self.method
            )));
        };
        let buckets = self.shared.buckets(self.configured, rule.group);
        let Some(buckets) = buckets else {
            return Ok(());
        };
        let request = TokenRequest {
            shared: &self.shared,
            method: self.method,
            refusal: rule.refusal,
            address: self.address,
            deadline: self.deadline,
        };
        request.take(buckets, count).await
    }
}

/// A call that takes tokens.
struct TokenRequest<'a> {
    shared: &'a Shared,
    method: &'static str,
    /// Start of the error message.
    refusal: &'static str,
    address: Option<IpAddr>,
    deadline: CallDeadline,
}

impl TokenRequest<'_> {
    async fn take(self, buckets: &Mutex<Buckets>, count: usize) -> Result<(), Status> {
        let taken = match self.address {
            Some(address) => wait(self.shared, buckets, address, count, self.deadline).await,
            None => Ok(Duration::ZERO),
        };
        let waited = taken.as_ref().map_or(Duration::ZERO, |wait| *wait);
        let answer = taken.map(drop).map_err(|refused| {
            let text = format!("{}: {refused}", self.refusal);
            match refused {
                Refused::TooLate { wait, .. } => pushback::exhausted(text, wait),
                // A retry would not help.
                Refused::ExceedsBurst { .. } => Status::resource_exhausted(text),
            }
        });
        let code = answer
            .as_ref()
            .map_or_else(Status::code, |()| tonic::Code::Ok);
        chancery_telemetry::rate_limit(self.method, code, waited);
        answer
    }
}

/// Returns the delay that the limit imposed. The elapsed time would also count a busy processor.
async fn wait(
    shared: &Shared,
    buckets: &Mutex<Buckets>,
    address: IpAddr,
    count: usize,
    deadline: CallDeadline,
) -> Result<Duration, Refused> {
    let now = shared.epoch.elapsed();
    let mut waiting = Waiting {
        buckets,
        reservations: [None; 2],
    };
    let mut wait = Duration::ZERO;
    for (source, slot) in Source::of(address).zip(&mut waiting.reservations) {
        let taken =
            lock(buckets).take_scaled(source, source.factor(), count, now, deadline.remaining());
        wait = wait.max(slot.insert(taken?).wait);
    }
    if !wait.is_zero() {
        tokio::time::sleep_until(shared.epoch + now + wait).await;
    }
    waiting.reservations.fill(None);
    Ok(wait)
}

/// Returns the tokens if the call is refused, or cancelled while it waits.
struct Waiting<'a> {
    buckets: &'a Mutex<Buckets>,
    reservations: [Option<Reservation<Source>>; 2],
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        for reservation in self.reservations.into_iter().flatten() {
            lock(self.buckets).give_back(reservation);
        }
    }
}

#[cfg(test)]
mod tests;
