//! Records calls according to their row in the table of methods.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use chancery_audit_log::{Events, LogName};
use chancery_raft_store::Actor;
use chancery_telemetry::{AUDIT_COPY, AUDIT_TARGET, code_name};
use chancery_transport::Caller;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use prost::Message;
use serde_json::{Value, json};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::refusals::cut;
use crate::{Audit, lock, request};

/// Most bytes of a request that are kept for its event: gRPC's limit.
const REQUEST_BYTES_MAX: usize = (4 << 20) + 5;
/// Most bytes, and the longest time, that are spent on the request of a denied caller.
const DENIED_BYTES_MAX: usize = 4 << 10;
const DENIED_TIME_MAX: Duration = Duration::from_millis(200);
/// Refused items of a batch in one event.
const ITEMS_MAX: usize = 32;
/// Changes that come in large numbers and take no access away. They do not wait for a signature.
const ONLY_GRANTING: [&str; 2] = [
    "/spire.api.server.agent.v1.Agent/CreateJoinToken",
    "/spire.api.server.entry.v1.Entry/BatchCreateEntry",
];

/// How calls of a method get into the audit log. A denied call of any method has an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audited {
    /// It changes nothing, so it has no event.
    Reads,
    /// An agent or a downstream server reports about itself. What that changes has an event.
    Reports,
    /// It returns credentials. Signing writes an event for each.
    Issues,
    /// It changes the replicated state. Every node records the change when it applies it.
    Changes,
    /// The same for a batch, whose items are refused one by one.
    ChangesItems,
    /// It acts on this node, or leaves the change to background work. The call itself is recorded.
    Acts,
}

/// The actor of a call.
pub fn actor(caller: &Caller, method: &str) -> Actor {
    let (id, address) = match caller {
        Caller::Local(local) => {
            let address = match (local.login_uid(), local.pid()) {
                (Some(login), Some(pid)) => format!("login:{login}/pid:{pid}"),
                (None, Some(pid)) => format!("pid:{pid}"),
                (_, None) => String::new(),
            };
            (format!("uid:{}", local.uid()), address)
        }
        Caller::Anonymous(caller) => (Actor::ANONYMOUS.to_owned(), caller.address().to_string()),
        Caller::Key(caller) => (Actor::ANONYMOUS.to_owned(), caller.address().to_string()),
        Caller::Certificate(caller) => (caller.id().to_string(), caller.address().to_string()),
    };
    Actor {
        id,
        method: method.to_owned(),
        address,
        principal: None,
        is_restricted: false,
        admin_entry_path: String::new(),
    }
}

/// An authorized call whose result may need an event.
pub struct AuditedCall {
    audit: Audit,
    audited: Audited,
    actor: Actor,
    is_administrator: bool,
    has_ended: bool,
    /// What the service has read of the request.
    request: Arc<Mutex<Vec<u8>>>,
}

impl Audit {
    /// Records a call that authorization has denied, with its request if that is small and there.
    pub async fn denied(&self, actor: &Actor, status: &Status, mut request: Body) {
        let Some(refusal) = self.refused(actor) else {
            return;
        };
        let mut body = Vec::new();
        // A stream stays open after its first message.
        let read = async {
            while first_message(&body).is_none()
                && let Some(Ok(frame)) = request.frame().await
                && let Ok(data) = frame.into_data()
                && body.len() + data.len() <= DENIED_BYTES_MAX
            {
                body.extend_from_slice(&data);
            }
        };
        // Without the whole request, the event has none.
        let _ = tokio::time::timeout(DENIED_TIME_MAX, read).await;
        refusal.call(status, decode(actor, &body), None);
    }

    /// Begins an authorized call. Pass its response to [`AuditedCall::end`].
    pub fn begin(
        &self,
        audited: Audited,
        actor: &Actor,
        is_administrator: bool,
        request: &mut Request<Body>,
    ) -> Option<AuditedCall> {
        if matches!(audited, Audited::Reads | Audited::Reports) {
            return None;
        }
        let call = AuditedCall {
            audit: self.clone(),
            audited,
            actor: actor.clone(),
            is_administrator,
            has_ended: false,
            request: Arc::default(),
        };
        if call.records_any_failure() {
            let copy = Arc::clone(&call.request);
            let body = std::mem::take(request.body_mut()).map_frame(move |frame| {
                let mut copy = lock(&copy);
                let data = frame.data_ref();
                if let Some(data) = data.filter(|data| copy.len() + data.len() <= REQUEST_BYTES_MAX)
                {
                    copy.extend_from_slice(data);
                }
                frame
            });
            *request.body_mut() = Body::new(body);
        }
        Some(call)
    }
}

impl AuditedCall {
    /// Records the call if necessary. The events of an administrator's call are written when this
    /// returns, and those of a change that may take access away are signed.
    pub async fn end(mut self, mut response: Response<Body>) -> Response<Body> {
        self.has_ended = true;
        let failure = Status::from_header_map(response.headers());
        let failure = failure.filter(|status| status.code() != Code::Ok);
        let may_withdraw = failure.is_none()
            && matches!(self.audited, Audited::Changes | Audited::ChangesItems)
            && !ONLY_GRANTING.contains(&self.actor.method.as_str());
        match failure {
            Some(status)
                if self.records_any_failure() || status.code() == Code::Unauthenticated =>
            {
                self.refused(&status, self.request(), None);
            }
            Some(_) => {}
            None if self.audited == Audited::ChangesItems => {
                let (parts, body) = response.into_parts();
                response = match body.collect().await {
                    Ok(body) => Response::from_parts(parts, self.check_items(body)),
                    Err(status) => status.into_http(),
                };
            }
            None if self.audited == Audited::Acts => self.acted(Code::Ok),
            None => {}
        }
        if self.is_administrator && self.audited != Audited::Issues {
            self.audit.flush().await;
        }
        if may_withdraw {
            self.audit.changes_signed().await;
        }
        response
    }

    /// Agents fail in the ordinary course of things, and their attestations have events of their own.
    fn records_any_failure(&self) -> bool {
        self.is_administrator || self.audited != Audited::Issues
    }

    fn request(&self) -> Option<Value> {
        decode(&self.actor, &lock(&self.request))
    }

    fn refused(&self, status: &Status, request: Option<Value>, items: Option<Value>) {
        let refusal = match self.is_administrator {
            true => Some(self.audit.refused_administrator(&self.actor)),
            false => self.audit.refused(&self.actor),
        };
        if let Some(refusal) = refusal {
            refusal.call(status, request, items);
        }
    }

    /// Records the refused items of a batch. Returns the response's body again.
    fn check_items(&self, body: http_body_util::Collected<Bytes>) -> Body {
        let trailers = body.trailers().cloned();
        let bytes = body.to_bytes();
        let results = bytes
            .get(5..)
            .and_then(|message| BatchResponse::decode(message).ok());
        let results = results.unwrap_or_default().results.into_iter().enumerate();
        let refused = results.filter_map(|(at, result)| Some((at, result.status?)));
        let refused: Vec<_> = refused.filter(|(_, status)| status.code != 0).collect();
        if !refused.is_empty() {
            let sent = self
                .request()
                .and_then(|sent| request::items(&self.actor.method, &sent));
            let describe = |(at, status): &(usize, ItemStatus)| {
                let item = sent.as_ref().and_then(|sent| sent.get(*at));
                let result = code_name(status.code.into());
                json!({"item": item, "result": result, "reason": cut(&status.message)})
            };
            for items in refused.chunks(ITEMS_MAX) {
                let first = Status::new(items[0].1.code.into(), &items[0].1.message);
                self.refused(&first, None, Some(items.iter().map(describe).collect()));
            }
        }
        let body = http_body_util::Full::new(bytes);
        Body::new(body.with_trailers(std::future::ready(trailers.map(Ok))))
    }

    fn acted(&self, result: Code) {
        let result = code_name(result);
        let Actor {
            id: actor,
            method,
            address,
            ..
        } = &self.actor;
        let (event, request) = ("admin_call", self.request().unwrap_or_default());
        let mut events = Events::default();
        events
            .add(event)
            .field("actor", actor)
            .optional("restricted", self.actor.is_restricted.then_some(true))
            .field("address", address)
            .field("method", method)
            .field("result", result)
            .field("request", &request);
        self.audit.send(LogName::Admin, events);
        tracing::info!(name: AUDIT_COPY, target: AUDIT_TARGET, event, actor, address, method, result, %request);
    }
}

impl Drop for AuditedCall {
    /// A call may have taken effect although its caller has disconnected.
    fn drop(&mut self) {
        if !self.has_ended && self.audited == Audited::Acts {
            self.acted(Code::Cancelled);
        }
    }
}

fn decode(actor: &Actor, body: &[u8]) -> Option<Value> {
    request::decode(&actor.method, first_message(body)?)
}

/// The first gRPC message of a body, if it is complete and not compressed.
fn first_message(body: &[u8]) -> Option<&[u8]> {
    let ([0, length @ ..], rest) = body.split_first_chunk::<5>()? else {
        return None;
    };
    rest.get(..usize::try_from(u32::from_be_bytes(*length)).ok()?)
}

/// What the responses of all batch methods have in common.
#[derive(Message)]
struct BatchResponse {
    #[prost(message, repeated, tag = "1")]
    results: Vec<ItemResult>,
}

#[derive(Message)]
struct ItemResult {
    #[prost(message, optional, tag = "1")]
    status: Option<ItemStatus>,
}

#[derive(Message)]
struct ItemStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
}
