//! Tests SDS over the agent's socket, with hand-made snapshots.

use chancery_api::envoy::config::core::v3::{BuildVersion, Node};
use chancery_api::envoy::extensions::transport_sockets::tls::v3::{
    Secret, SpiffeCertValidatorConfig,
};
use chancery_api::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DiscoveryRequest};
use chancery_api::envoy::service::secret::v3::secret_discovery_service_client::SecretDiscoveryServiceClient;
use chancery_api::envoy::r#type::v3::SemanticVersion;
use chancery_api::google::rpc;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use prost::Message as _;
use prost_types::value::Kind;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Streaming};

use super::request::read_in_pieces as read;
use super::*;
use crate::snapshot::Demand;
use crate::workload::Settings;
use crate::workload::testing::{Host, Server, channel, own_selector};

const A: &str = "spiffe://example.org/a";
const B: &str = "spiffe://example.org/b";

/// Two identities of this process with the same hint; `b` federates with `a.test`.
fn host() -> Host {
    let own = own_selector();
    Host::default()
        .entry("b", &[&own], "same")
        .entry("a", &[&own], "same")
        .federated("b", "a.test")
        .entry("others", &["unix:uid:4000000000"], "")
        .federated("others", "others.test")
        .stored("stored", &[&own])
}

async fn connect(server: &Server) -> SecretDiscoveryServiceClient<Channel> {
    SecretDiscoveryServiceClient::new(channel(&server.socket()).await)
}

fn request(names: &[&str]) -> DiscoveryRequest {
    DiscoveryRequest {
        resource_names: names.iter().map(|name| (*name).to_owned()).collect(),
        type_url: "secret".into(),
        ..DiscoveryRequest::default()
    }
}

fn node(minor_number: u32, disables_validator: Option<Kind>) -> Option<Node> {
    let value = prost_types::Value {
        kind: disables_validator,
    };
    let fields = [("disable_spiffe_cert_validation".to_owned(), value)].into();
    let version = Some(SemanticVersion {
        major_number: 1,
        minor_number,
    });
    Some(Node {
        metadata: Some(prost_types::Struct { fields }),
        user_agent_build_version: Some(BuildVersion { version }),
    })
}

/// Each secret as `NAME=svid`, `NAME=ca` or `NAME=` and its trust domains.
fn summary(response: &DiscoveryResponse) -> Vec<String> {
    let describe = |any: &prost_types::Any| {
        let secret = Secret::decode(any.value.as_slice()).unwrap();
        let what = match secret.validation_context.map(|c| c.custom_validator_config) {
            None => "svid".to_owned(),
            Some(None) => "ca".to_owned(),
            Some(Some(validator)) => {
                let config = validator.typed_config.unwrap().value;
                let config = SpiffeCertValidatorConfig::decode(config.as_slice()).unwrap();
                Vec::from_iter(config.trust_domains.into_iter().map(|d| d.name)).join("+")
            }
        };
        format!("{}={what}", secret.name.trim_start_matches("spiffe://"))
    };
    response.resources.iter().map(describe).collect()
}

#[tokio::test]
async fn fetch_secrets_partner_without_roots_is_left_out() {
    let server = Server::with_default_settings();
    server.publish(&host().federated_with_roots("b", "jwt-only.test", Vec::new()));
    let mut client = connect(&server).await;
    let request = request(&["ALL", "spiffe://jwt-only.test"]);
    let response = client.fetch_secrets(request).await.unwrap().into_inner();
    assert_eq!(summary(&response), ["ALL=a.test+example.org"]);
}

#[tokio::test]
async fn fetch_secrets_returns_each_kind_of_name_and_refuses_those_of_others() {
    let server = Server::with_default_settings();
    server.publish(&host());
    let mut client = connect(&server).await;
    for (names, expected) in [
        (&["default"][..], "default=svid"),
        (&[B, ""], "example.org/b=svid"),
        (
            &["ROOTCA", "ALL"],
            "ROOTCA=example.org ALL=a.test+example.org",
        ),
        (&["spiffe://a.test"], "a.test=a.test"),
        (
            &[],
            "example.org=example.org a.test=a.test example.org/a=svid example.org/b=svid",
        ),
    ] {
        let response = client
            .fetch_secrets(request(names))
            .await
            .unwrap()
            .into_inner();
        assert_eq!(summary(&response).join(" "), expected);
        let fields = [response.version_info, response.nonce, response.type_url];
        assert_eq!(fields, ["", "", "secret"]);
    }
    let names = [
        "spiffe://others.test",
        "spiffe://example.org/stored",
        A,
        "spiffe://example.org/others",
    ];
    let status = client.fetch_secrets(request(&names)).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    assert_eq!(
        status.message(),
        "workload is not authorized for the requested identities \
         [\"spiffe://example.org/others\" \"spiffe://example.org/stored\" \"spiffe://others.test\"]"
    );
    let delta = client
        .delta_secrets(stream::iter([DeltaDiscoveryRequest {}]))
        .await;
    assert_eq!(delta.unwrap_err().code(), Code::Unimplemented);
}

#[tokio::test]
async fn fetch_secrets_selects_the_validator_by_setting_version_and_metadata() {
    let text = |text: &str| Some(Kind::StringValue(text.into()));
    for (is_disabled, node, has_validator) in [
        (false, node(18, None), true),
        (false, node(17, None), false),
        (false, node(40, Some(Kind::BoolValue(true))), false),
        (false, node(40, text("maybe")), true),
        (true, None, false),
        (true, node(40, text("False")), true),
    ] {
        let mut settings = Settings::default();
        settings
            .sds
            .as_mut()
            .unwrap()
            .disable_spiffe_cert_validation = is_disabled;
        let server = Server::start(settings, Demand::default());
        server.publish(&host());
        let mut client = connect(&server).await;
        let mut fetch = async |name| {
            let node = node.clone();
            let response = client.fetch_secrets(DiscoveryRequest {
                node,
                ..request(&[name])
            });
            response.await.map(|response| summary(response.get_ref()))
        };
        let expected = if has_validator {
            "ROOTCA=example.org"
        } else {
            "ROOTCA=ca"
        };
        assert_eq!(fetch("ROOTCA").await.unwrap(), [expected], "{node:?}");
        assert_eq!(fetch("ALL").await.is_ok(), has_validator);
    }
}

struct Envoy {
    requests: mpsc::Sender<DiscoveryRequest>,
    responses: Streaming<DiscoveryResponse>,
    nonce: String,
}

impl Envoy {
    async fn open(server: &Server, first: DiscoveryRequest) -> Self {
        let (requests, outgoing) = mpsc::channel(8);
        requests.send(first).await.unwrap();
        let responses = connect(server)
            .await
            .stream_secrets(ReceiverStream::new(outgoing))
            .await;
        Self {
            requests,
            responses: responses.unwrap().into_inner(),
            nonce: String::new(),
        }
    }

    /// Sends a request with the last nonce.
    async fn reply(&self, request: DiscoveryRequest) {
        let response_nonce = self.nonce.clone();
        let request = DiscoveryRequest {
            response_nonce,
            ..request
        };
        self.requests.send(request).await.unwrap();
    }

    /// Version and secrets of the next response.
    async fn next(&mut self) -> String {
        let response = self.responses.message().await.unwrap().unwrap();
        assert!(response.nonce.len() == 8 && response.nonce != self.nonce);
        self.nonce.clone_from(&response.nonce);
        format!("{} {}", response.version_info, summary(&response).join(" "))
    }
}

#[tokio::test]
async fn stream_secrets_responds_only_to_new_names_and_changed_secrets() {
    let server = Server::with_default_settings();
    let host = host();
    server.publish(&host);
    let node = node(17, None);
    let mut envoy = Envoy::open(
        &server,
        DiscoveryRequest {
            node,
            ..request(&[A])
        },
    )
    .await;
    assert_eq!(envoy.next().await, "1 example.org/a=svid");

    // None of these causes a response: another SVID, an ACK, a NACK, a stale nonce.
    let host = host.signed("b");
    server.publish(&host);
    envoy.reply(request(&[A])).await;
    let error_detail = Some(rpc::Status::default());
    envoy
        .reply(DiscoveryRequest {
            error_detail,
            ..request(&[A])
        })
        .await;
    envoy.requests.send(request(&[B])).await.unwrap();
    // The version of Envoy is remembered.
    envoy.reply(request(&["ROOTCA", A])).await;
    assert_eq!(envoy.next().await, "2 ROOTCA=ca example.org/a=svid");

    server.publish(&host.signed("a"));
    assert_eq!(envoy.next().await, "3 ROOTCA=ca example.org/a=svid");
    server.publish(&Host::default());
    assert_eq!(
        envoy.responses.message().await.unwrap_err().code(),
        Code::InvalidArgument
    );
}

#[tokio::test]
async fn stream_secrets_requests_only_the_named_svid_and_waits_for_it() {
    let (own, demand) = (own_selector(), Demand::default());
    let server = Server::start(Settings::default(), demand.clone());
    let host = Host::default()
        .unsigned("a", &[&own], "")
        .unsigned("b", &[&own], "");
    server.publish(&host);
    let mut envoy = Envoy::open(&server, request(&["default", "ROOTCA"])).await;
    demand.more().await;
    assert!(demand.is_wanted("a") && !demand.is_wanted("b"));
    // The stream ends after the response that is due.
    envoy.requests = mpsc::channel(1).0;
    server.publish(&host.signed("a"));
    assert_eq!(envoy.next().await, "1 ROOTCA=example.org default=svid");
    assert!(envoy.responses.message().await.unwrap().is_none());
}

#[test]
fn read_all_beyond_the_limits_fails() {
    let long = "x".repeat(2_049);
    for message in [
        request(&[&long]).encode_to_vec(),
        request(&[""; 1_000]).encode_to_vec(),
        vec![0; (1 << 20) + 1],
    ] {
        assert_eq!(
            read(&message, 1 << 14).unwrap_err().code(),
            Code::OutOfRange
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn read_all_in_any_pieces_skips_unknown_fields(
        names in proptest::collection::btree_set(".{1,20}", 0..4),
        (nonce, error) in (".{0,8}", proptest::option::of(".{0,20}")),
        (minor, disables) in (0..50u32, any::<bool>()),
        (unknown, piece) in (0..5_000usize, 1..300usize),
    ) {
        let mut node = node(minor, Some(Kind::BoolValue(disables))).unwrap().encode_to_vec();
        // Fields 9 and 20 of a node, as an extension and a number.
        prost::encoding::bytes::encode(9, &vec![0xff; unknown], &mut node);
        prost::encoding::uint64::encode(20, &u64::MAX, &mut node);
        let mut message = DiscoveryRequest {
            resource_names: names.iter().cloned().collect(),
            response_nonce: nonce.clone(),
            error_detail: error.clone().map(|message| rpc::Status { code: 3, message, details: Vec::new() }),
            ..request(&[])
        }.encode_to_vec();
        prost::encoding::bytes::encode(2, &node, &mut message);
        let proxy = Some(Proxy { version: Some((1, minor)), disables_validator: Some(disables) });
        let expected = Request { names, type_url: "secret".into(), nonce, proxy, error };
        prop_assert_eq!(read(&message, piece).unwrap(), expected);
        prop_assert!(read(&message[..message.len() - 1], piece).is_err());
    }
}
