//! The Delegated Identity API and the Broker API of a real agent.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use chancery_api::spiffe::broker::api_client::ApiClient;
use chancery_api::spiffe::broker::{self, WorkloadPidReference, WorkloadReference};
use chancery_api::spire::api::agent::delegatedidentity::v1 as delegated;
use chancery_api::spire::api::agent::delegatedidentity::v1::delegated_identity_client::DelegatedIdentityClient;
use chancery_api::spire::api::types::Selector;
use chancery_client::tls::{ClientIdentity, client_config};
use chancery_client::workload::{Client, Svid};
use chancery_tests::cluster::{LIMIT, eventually};
use chancery_tests::example::{Background, Example};
use chancery_tests::plugins::TestPlugin;
use chancery_tests::tls::connect_admin;
use chancery_tests::workload::NOBODY;
use hyper_util::rt::TokioIo;
use prost::Message as _;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};

const SECTION: &str = "guides/agent/envoy.md#delegates-and-brokers";
const PID: &str = "type.googleapis.com/spiffe.broker.WorkloadPIDReference";
const OBJECT: &str = "type.googleapis.com/spiffe.broker.KubernetesObjectReference";

fn create(example: &Example, name: &str, flags: &str) -> anyhow::Result<String> {
    example.run(&format!(
        "chancery entry create -parentID spiffe://example.org{} -spiffeID spiffe://example.org/{name} \
         -entryID {name} -waitAgents 25s {flags}",
        example.host.parent()
    ))
}

/// A process of another user with three entries, of which only `web` may be delegated.
async fn workload(example: &Example) -> anyhow::Result<Background> {
    for (name, flags) in [
        ("web", "-hint h"),
        ("admin", "-admin"),
        ("downstream", "-downstream"),
    ] {
        create(
            example,
            name,
            &format!("-selector unix:uid:{NOBODY} {flags}"),
        )?;
    }
    let process = example.spawn(&format!("exec setpriv --reuid {NOBODY} sleep 600"))?;
    example
        .until(&format!("grep -x sleep /proc/{}/comm", process.id()))
        .await?;
    Ok(process)
}

async fn next<T>(stream: &mut Streaming<T>) -> anyhow::Result<Result<T, Status>> {
    let message = tokio::time::timeout(LIMIT, stream.message()).await?;
    message.transpose().context("the stream ended")
}

fn refused<T>(result: Result<T, Status>, code: Code, message: &str) -> anyhow::Result<()> {
    let status = result
        .err()
        .with_context(|| format!("no error; expected {message}"))?;
    ensure!(
        status.code() == code && status.message().contains(message),
        "{status:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delegated_identity_serves_only_an_authorized_delegate() -> anyhow::Result<()> {
    let mut example = Example::start(SECTION, "").await?;
    let process = workload(&example).await?;
    let pid = i32::try_from(process.id())?;
    let channel = connect_admin(&example.path("run/chancery-agent/admin/api.sock")).await?;
    let mut client = DelegatedIdentityClient::new(channel);
    let bundles = delegated::SubscribeToX509BundlesRequest {};
    refused(
        client.subscribe_to_x509_bundles(bundles).await,
        Code::PermissionDenied,
        "no identity issued",
    )?;
    create(&example, "other", "-selector unix:uid:$(id -u)")?;
    refused(
        client.subscribe_to_x509_bundles(bundles).await,
        Code::PermissionDenied,
        "authorized delegate",
    )?;
    example.run_block("# On a node")?;

    let x509 = next(client.subscribe_to_x509_bundles(bundles).await?.get_mut()).await??;
    ensure!(
        x509.ca_certificates["spiffe://example.org"] == example.cluster.trust()?.roots.concat()
    );
    let jwt = client.subscribe_to_jwt_bundles(delegated::SubscribeToJwtBundlesRequest {});
    ensure!(next(jwt.await?.get_mut()).await??.bundles["spiffe://example.org"].starts_with(b"{"));

    let selector = |value: &str| {
        vec![Selector {
            r#type: "unix".into(),
            value: value.into(),
        }]
    };
    let request = |selectors, pid| delegated::SubscribeToX509sviDsRequest { selectors, pid };
    let paths = |response: delegated::SubscribeToX509sviDsResponse| {
        let svids = response.x509_svids.into_iter();
        Vec::from_iter(svids.filter_map(|svid| Some(svid.x509_svid?.id?.path)))
    };
    for (invalid, message) in [
        (request(Vec::new(), 0), "either selectors or non-zero PID"),
        (
            request(selector("uid:1"), pid),
            "either selectors or non-zero PID",
        ),
        (request(selector(""), 0), "could not parse"),
    ] {
        refused(
            client.subscribe_to_x509svi_ds(invalid).await,
            Code::InvalidArgument,
            message,
        )?;
    }
    let mut by_pid = client
        .subscribe_to_x509svi_ds(request(Vec::new(), pid))
        .await?
        .into_inner();
    let first = next(&mut by_pid).await??;
    rcgen::KeyPair::try_from(first.x509_svids[0].x509_svid_key.as_slice())?;
    ensure!(paths(first) == ["/web"]);
    let mut later = client
        .subscribe_to_x509svi_ds(request(selector("uid:7"), 0))
        .await?
        .into_inner();
    ensure!(paths(next(&mut later).await??).is_empty());
    create(&example, "later", "-selector unix:uid:7")?;
    ensure!(paths(next(&mut later).await??) == ["/later"]);
    // The rights belong to the ID, so they change without a change of its entry.
    let id = "-spiffeID spiffe://example.org/later";
    for (command, count) in [
        (format!("role bind administrator -all {id}"), 0),
        (format!("role unbind administrator -all {id}"), 1),
        (
            format!(
                "entry create -admin -entryID twin {id} -parentID spiffe://example.org/elsewhere -selector unix:uid:9"
            ),
            0,
        ),
        ("entry delete -entryID twin".to_owned(), 1),
    ] {
        example.run(&format!("chancery {command}"))?;
        ensure!(paths(next(&mut later).await??).len() == count, "{command}");
    }
    let file = &example.cluster.nodes()[0].config;
    let config = std::fs::read_to_string(file)?;
    for (config, count) in [
        (
            format!("admin_ids = ['spiffe://example.org/later']\n{config}"),
            0,
        ),
        (config, 1),
    ] {
        std::fs::write(file, &config)?;
        example.run("chancery config reload")?;
        ensure!(paths(next(&mut later).await??).len() == count, "{config}");
    }

    let tokens = |selectors, pid| delegated::FetchJwtsviDsRequest {
        audience: vec!["db".into()],
        selectors,
        pid,
    };
    let svids = client
        .fetch_jwtsvi_ds(tokens(Vec::new(), pid))
        .await?
        .into_inner()
        .svids;
    ensure!(svids.len() == 1 && svids[0].hint == "h" && svids[0].issued_at < svids[0].expires_at);
    refused(
        client.fetch_jwtsvi_ds(tokens(selector("uid:8"), 0)).await,
        Code::PermissionDenied,
        "no identity",
    )?;

    // Neither an ended process nor a delegate without its entry receives anything more.
    drop(process);
    create(&example, "more", &format!("-selector unix:uid:{NOBODY}"))?;
    refused(
        next(&mut by_pid).await?,
        Code::Unavailable,
        "attestation failed",
    )?;
    example.run("chancery entry delete -entryID $(chancery entry show -spiffeID spiffe://example.org/proxy | awk '/^Entry ID/ {print $4}')")?;
    create(&example, "last", "-selector unix:uid:7")?;
    refused(
        next(&mut later).await?,
        Code::PermissionDenied,
        "authorized delegate",
    )?;
    example.finish()
}

/// Connects to the Broker API with the SVID of this process that has the path `name`.
async fn connect(
    example: &Example,
    name: &str,
    is_tcp: bool,
) -> anyhow::Result<ApiClient<Channel>> {
    let own = Client::connect(&example.host.socket().into())
        .await?
        .x509_svids()
        .await?;
    let svid = own.svids.iter().find(|svid| svid.spiffe_id.ends_with(name));
    let Svid { chain, key, .. } = Svid::read(svid.context("an SVID")?)?;
    let identity = ClientIdentity {
        chain,
        key: key.to_vec(),
    };
    let tls = tokio_rustls::TlsConnector::from(Arc::new(client_config(None, Some(&identity))?));
    let (address, path) = (
        example.address(8443),
        example.path("run/chancery-agent/broker/api.sock"),
    );
    let agent = format!("spiffe://example.org{}", example.host.parent());
    let connector = tower::service_fn(move |_| {
        let (tls, address, path, agent) =
            (tls.clone(), address.clone(), path.clone(), agent.clone());
        async move {
            let stream: Box<dyn Stream> = match is_tcp {
                true => Box::new(TcpStream::connect(address).await?),
                false => Box::new(UnixStream::connect(path).await?),
            };
            let stream = tls.connect("agent".try_into()?, stream).await?;
            let presented = &stream
                .get_ref()
                .1
                .peer_certificates()
                .context("a certificate")?[0];
            ensure!(
                chancery_identity::x509_svid::read_svid(presented)?
                    .id
                    .as_str()
                    == agent
            );
            Ok(TokioIo::new(stream))
        }
    });
    Ok(ApiClient::new(
        Endpoint::from_static("http://agent").connect_with_connector_lazy(connector),
    ))
}

trait Stream: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send {}
impl<T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send> Stream for T {}

fn with_header<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let value = tonic::metadata::MetadataValue::from_static("true");
    request.metadata_mut().insert("broker.spiffe.io", value);
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_api_serves_listed_brokers_and_allowed_references() -> anyhow::Result<()> {
    let mut example = Example::start(SECTION, "").await?;
    let process = workload(&example).await?;
    example.run_block("# On a node")?;
    create(&example, "other", "-selector unix:uid:$(id -u)")?;
    let pid = i32::try_from(process.id())?;
    let refer = |type_url: &str| {
        let (type_url, value) = (
            type_url.to_owned(),
            WorkloadPidReference { pid }.encode_to_vec(),
        );
        Some(WorkloadReference {
            reference: Some(prost_types::Any { type_url, value }),
        })
    };
    let svids = |type_url| {
        with_header(broker::SubscribeToX509svidRequest {
            reference: refer(type_url),
        })
    };

    let mut client = connect(&example, "/proxy", false).await?;
    let mut stream = client.subscribe_to_x509svid(svids(PID)).await?.into_inner();
    let first = next(&mut stream).await??.svids;
    ensure!(
        first.len() == 1
            && first[0].spiffe_id == "spiffe://example.org/web"
            && first[0].hint == "h"
    );
    rcgen::KeyPair::try_from(first[0].x509_svid_key.as_slice())?;
    let x509 =
        client.subscribe_to_x509_bundles(with_header(broker::SubscribeToX509BundlesRequest {
            reference: refer(PID),
        }));
    ensure!(next(x509.await?.get_mut()).await??.bundles["spiffe://example.org"] == first[0].bundle);
    let jwt = client.subscribe_to_jwt_bundles(with_header(broker::SubscribeToJwtBundlesRequest {
        reference: refer(PID),
    }));
    ensure!(next(jwt.await?.get_mut()).await??.bundles["spiffe://example.org"].starts_with(b"{"));
    let token = |spiffe_id: &str| {
        let (audience, spiffe_id) = (vec!["db".into()], spiffe_id.into());
        with_header(broker::FetchJwtsvidRequest {
            reference: refer(PID),
            audience,
            spiffe_id,
        })
    };
    ensure!(
        client
            .fetch_jwtsvid(token(""))
            .await?
            .into_inner()
            .svids
            .len()
            == 1
    );
    refused(
        client
            .fetch_jwtsvid(token("spiffe://example.org/admin"))
            .await,
        Code::PermissionDenied,
        "no identity",
    )?;

    refused(
        client.subscribe_to_x509svid(svids(PID).into_inner()).await,
        Code::InvalidArgument,
        "security header",
    )?;
    refused(
        client.subscribe_to_x509svid(svids("")).await,
        Code::InvalidArgument,
        "must be provided",
    )?;
    refused(
        client.subscribe_to_x509svid(svids("other")).await,
        Code::PermissionDenied,
        "not allowed to use",
    )?;
    let mut remote = connect(&example, "/proxy", true).await?;
    refused(
        remote.subscribe_to_x509svid(svids(PID)).await,
        Code::PermissionDenied,
        "not allowed over TCP",
    )?;
    refused(
        remote.subscribe_to_x509svid(svids(OBJECT)).await,
        Code::Unimplemented,
        "no workload attestor",
    )?;
    for is_tcp in [false, true] {
        let mut other = connect(&example, "/other", is_tcp).await?;
        ensure!(other.subscribe_to_x509svid(svids(PID)).await.is_err());
    }
    ensure!(
        example.host.log().matches("not in broker.brokers").count() >= 2,
        "{}",
        example.logs()
    );

    drop(process);
    refused(
        client.subscribe_to_x509svid(svids(PID)).await,
        Code::NotFound,
        "no process",
    )?;
    create(&example, "more", &format!("-selector unix:uid:{NOBODY}"))?;
    refused(next(&mut stream).await?, Code::NotFound, "has ended")?;
    example.finish()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_connection_ends_when_its_svid_expires() -> anyhow::Result<()> {
    let example = Example::start(SECTION, "").await?;
    create(
        &example,
        "proxy",
        "-selector unix:uid:$(id -u) -x509SVIDTTL 15",
    )?;
    let mut stream = open_stream(&example).await?;
    ensure!(next(&mut stream).await?.is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_connection_ends_when_its_id_is_rekeyed() -> anyhow::Result<()> {
    let example = Example::start(SECTION, "").await?;
    create(&example, "proxy", "-selector unix:uid:$(id -u)")?;
    let mut stream = open_stream(&example).await?;
    example.run("chancery rekey -spiffeID spiffe://example.org/proxy")?;
    ensure!(next(&mut stream).await?.is_err());
    open_stream(&example).await.map(drop)
}

/// An open stream of the broker `/proxy`, after its first message.
async fn open_stream(
    example: &Example,
) -> anyhow::Result<tonic::Streaming<broker::SubscribeToJwtBundlesResponse>> {
    let value = WorkloadPidReference { pid: 1 }.encode_to_vec();
    let reference = Some(prost_types::Any {
        type_url: PID.into(),
        value,
    });
    let reference = Some(WorkloadReference { reference });
    let mut client = connect(example, "/proxy", false).await?;
    let stream =
        client.subscribe_to_jwt_bundles(with_header(broker::SubscribeToJwtBundlesRequest {
            reference,
        }));
    let mut stream = stream.await?.into_inner();
    next(&mut stream).await??;
    Ok(stream)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_api_passes_other_references_to_plugins() -> anyhow::Result<()> {
    let mut example = Example::start(SECTION, "").await?;
    example.run_block("# On a node")?;
    create(&example, "named", "-selector things:name:printer")?;
    let plugin = TestPlugin::new("agent/WorkloadAttestor", "things")?;
    let config = std::fs::read_to_string(example.host.config())?;
    let config = config.replace(OBJECT, "example.org/Name") + plugin.table();
    std::fs::write(example.host.config(), config)?;
    example.host.kill()?;
    example.host.run_agent(&[])?;
    example.host.serves().await?;

    let reference = Some(prost_types::Any {
        type_url: "example.org/Name".into(),
        value: b"printer".into(),
    });
    let request = with_header(broker::SubscribeToX509svidRequest {
        reference: Some(WorkloadReference { reference }),
    });
    let mut client = connect(&example, "/proxy", false).await?;
    let svids = next(client.subscribe_to_x509svid(request).await?.get_mut())
        .await??
        .svids;
    ensure!(svids.len() == 1 && svids[0].spiffe_id == "spiffe://example.org/named");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_stream_ends_when_its_pod_is_deleted_or_replaced() -> anyhow::Result<()> {
    let mut example = Example::start(SECTION, "").await?;
    example.run_block("# On a node")?;
    create(&example, "shop", "-selector k8s:ns:shop")?;
    let pods = watch::Sender::new(vec![("kept", "1"), ("deleted", "2"), ("replaced", "3")]);
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let config = std::fs::read_to_string(example.host.config())?
        .replace("[broker]", "[broker]\naccess_policy = 'permissive'");
    let port = listener.local_addr()?.port();
    let k8s = format!("\n[workload_attestor.k8s]\nkubelet_read_only_port = {port}\n");
    std::fs::write(example.host.config(), config + &k8s)?;
    tokio::spawn(kubelet(listener, pods.subscribe()));
    example.host.kill()?;
    example.host.run_agent(&[])?;
    example.host.serves().await?;

    let client = connect(&example, "/proxy", false).await?;
    let subscribe = async |name: &str| {
        let pod = broker::KubernetesObjectReference {
            r#type: Some(broker::KubernetesObjectType {
                plural: "pods".into(),
                group: "core".into(),
            }),
            key: Some(broker::KubernetesObjectKey {
                namespace: "shop".into(),
                name: name.into(),
            }),
            uid: String::new(),
        };
        let reference = Some(prost_types::Any {
            type_url: OBJECT.into(),
            value: pod.encode_to_vec(),
        });
        let request = with_header(broker::SubscribeToX509svidRequest {
            reference: Some(WorkloadReference { reference }),
        });
        let mut stream = client
            .clone()
            .subscribe_to_x509svid(request)
            .await?
            .into_inner();
        next(&mut stream).await??;
        anyhow::Ok(stream)
    };
    let mut kept = subscribe("kept").await?;
    let gone = [subscribe("deleted").await?, subscribe("replaced").await?];
    pods.send_replace(vec![("kept", "1"), ("replaced", "4")]);
    eventually("the new list of pods", LIMIT, || async {
        Ok(subscribe("deleted").await.err())
    })
    .await?;
    create(&example, "more", "-selector k8s:ns:shop")?;
    while next(&mut kept).await??.svids.len() < 2 {}
    for mut stream in gone {
        refused(next(&mut stream).await?, Code::NotFound, "not found")?;
    }
    Ok(())
}

/// Lists pods, given by name and UID, in the namespace `shop`.
async fn kubelet(
    listener: TcpListener,
    pods: watch::Receiver<Vec<(&'static str, &'static str)>>,
) -> std::io::Result<()> {
    loop {
        let mut lines = BufReader::new(listener.accept().await?.0).lines();
        while lines
            .next_line()
            .await?
            .is_some_and(|line| !line.is_empty())
        {}
        let items: Vec<_> = pods
            .borrow()
            .iter()
            .map(|(name, uid)| json!({"metadata": {"namespace": "shop", "name": name, "uid": uid}}))
            .collect();
        let response = format!("HTTP/1.0 200 OK\r\n\r\n{}", json!({ "items": items }));
        lines.get_mut().write_all(response.as_bytes()).await?;
    }
}
