//! Three members of etcd with default settings, and two calls of its gRPC API.

use std::path::Path;

use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};

use super::running::{self, Running};
use crate::cluster::{LIMIT, Ports, eventually};

const MEMBERS: usize = 3;

pub(super) struct Etcd {
    pub(super) members: Vec<Running>,
    ports: Ports,
    folder: tempfile::TempDir,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

impl Etcd {
    /// Starts the members from the folder `programs`, and waits for a leader.
    pub(super) async fn start(programs: &Path) -> anyhow::Result<Self> {
        let mut etcd = Self {
            members: Vec::new(),
            ports: Ports::reserve()?,
            folder: tempfile::tempdir()?,
        };
        let peer = |member: usize| format!("{member}={}", etcd.url(MEMBERS + member));
        let peers: Vec<_> = (0..MEMBERS).map(peer).collect();
        for member in 0..MEMBERS {
            let data = etcd.folder.path().join(member.to_string());
            let mut command = running::command(&programs.join("etcd"));
            command.args(["--name", &member.to_string()]);
            command.arg("--data-dir").arg(&data);
            command.args(["--initial-cluster", &peers.join(",")]);
            for flag in ["--listen-client-urls", "--advertise-client-urls"] {
                command.args([flag, &etcd.url(member)]);
            }
            for flag in ["--listen-peer-urls", "--initial-advertise-peer-urls"] {
                command.args([flag, &etcd.url(MEMBERS + member)]);
            }
            let log = data.with_extension("log");
            etcd.members.push(Running::start(command, &log)?);
        }
        match etcd.leader().await {
            Ok(_) => Ok(etcd),
            Err(error) => Err(error.context(etcd.members[0].last_lines())),
        }
    }

    pub(super) async fn connect(&self, member: usize) -> anyhow::Result<Channel> {
        let endpoint = Endpoint::from_shared(self.url(member))?;
        Ok(endpoint.timeout(LIMIT).connect().await?)
    }

    /// Waits until all members answer, and one leads. Returns its index.
    pub(super) async fn leader(&self) -> anyhow::Result<usize> {
        let check = || async {
            let mut leader = None;
            for member in 0..MEMBERS {
                let channel = self.connect(member).await?;
                let status: StatusResponse =
                    call(channel, "/etcdserverpb.Maintenance/Status", ()).await?;
                if status.header.map(|header| header.member_id) == Some(status.leader) {
                    leader = Some(member);
                }
            }
            Ok(leader)
        };
        eventually("a leader of etcd", LIMIT, check).await
    }

    /// The first ports are for clients, the next ones for peers.
    fn url(&self, port: usize) -> String {
        let port = usize::from(self.ports.first()) + port;
        format!("http://127.0.0.1:{port}")
    }
}

pub(super) async fn put(channel: Channel, key: &str, value: Vec<u8>) -> anyhow::Result<()> {
    let key = key.into();
    call(channel, "/etcdserverpb.KV/Put", PutRequest { key, value }).await
}

async fn call<Q, A>(channel: Channel, method: &'static str, request: Q) -> anyhow::Result<A>
where
    Q: prost::Message + 'static,
    A: prost::Message + Default + 'static,
{
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await?;
    let request = tonic::Request::new(request);
    let method = PathAndQuery::from_static(method);
    let answer = client.unary(request, method, tonic_prost::ProstCodec::default());
    Ok(answer.await?.into_inner())
}
