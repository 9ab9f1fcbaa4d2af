//! The keys of the file, each with its type, limits, default and description, and the rules between
//! them. Sections with many rules have modules of their own.
//!
//! The order is that of the documentation. Every key is read whatever the others are.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use chancery_admission::pacing::RenewalWindow;
use chancery_admission::ratelimit::settings as ratelimit;
use chancery_base::duration::format_duration;
use chancery_config::{
    ConfigFile, DAY, HostPort, MINUTE, SECOND, address, addresses, bind, boolean, duration,
    integer, one_of, path, port_conflict, ranges, text, texts,
};
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_issuance::upstream::Settings as Upstream;
use chancery_raft_store::model::{AuthorityScope, IssuanceMode};
use chancery_tls::metrics_settings::MetricsTlsSettings;
use chancery_transport::AgentPortLimits;
use chancery_web::oidc::Discovery;

use super::checked::{
    Agents, Api, CaSubject, Cluster, Config, HealthPaths, Issuance, Pacing, Peer, Raft, Storage,
};
use super::keys::{self, Keys};
use super::raw::RawWeb;
use super::{
    Defaults, defaults, enrolment, kubernetes, lifetimes, node_attestors, schema, upstream, web,
};

/// Longest path of a Unix socket on Linux, in bytes.
const SOCKET_PATH_BYTES_MAX: usize = 107;
/// Bytes that the admin socket's temporary name adds to its directory.
const SOCKET_TEMPORARY_BYTES: usize = 20;
const STALE_ISSUANCE_LIMIT_DEFAULT: Duration = Duration::from_secs(600);
const INTERMEDIATE_TTL_DEFAULT: Duration = Duration::from_secs(24 * 3_600);
/// An intermediate CA lives for at most a sixth of its authority's lifetime: the time that an
/// authority has left when the next one becomes active.
const INTERMEDIATE_DIVISOR: u32 = 6;

/// Reads all keys. Returns `None` only if a problem was reported.
#[rustfmt::skip]
pub(super) fn config(file: &mut ConfigFile, overrides: &crate::Overrides) -> Option<Config> {
    let trust_domain = file.required("trust_domain", text(255),
        "Name of the trust domain, without `spiffe://`. Must be the same on every server, and cannot be changed later.");
    let trust_domain = trust_domain.and_then(|name| file.check("trust_domain", TrustDomain::parse(&name)));
    let data_dir = file.required("data_dir", path(),
        "Directory of this server's state. Created with mode 0700, with its parents. Only one process can use it at a time.");
    let defaults = defaults::read(file, data_dir.as_deref());
    let region = file.optional("region", text(63), "none",
        "Name of the [region](guides/regions.md) that this server is in. Agents with the same `region` prefer it.");
    let log_level = file.or("log_level", one_of(&["panic", "fatal", "error", "warn", "info", "debug", "trace"]), "\"info\"",
        "Lowest severity that is logged. Nothing is logged as `panic` or `fatal`, so these two silence the log.");
    let log_format = file.or("log_format", one_of(&["text", "json"]), "\"text\"",
        "Format of the log.");
    let log_file = file.optional("log_file", path(), "standard error",
        "File that the log is appended to. Created with mode 0640 if its directory exists. After SIGUSR2 the server opens it again by name, for log rotation by renaming.");
    let log_source_location = file.or("log_source_location", boolean(), "false",
        "Adds the source file and line to each message.");
    let admin_ids = file.or("admin_ids", texts(100), "[]",
        "SPIFFE IDs that may administer the cluster over the network. For an ID of this trust domain, this cluster must have signed the SVID; for an ID of another trust domain, the cluster needs the bundle of that domain.");
    let admin_ids = admin_ids.iter().filter_map(|id: &String| {
        file.check("admin_ids", SpiffeId::parse(id).map_err(|e| format!("\"{id}\": {e}")))
    }).collect();
    let plugins = chancery_plugin::read_config(file, chancery_plugin::Program::Server);
    let api_address = file.or("api.address", bind(), "\"0.0.0.0:8081\"",
        "Address of the agent port. The port is open only while the server has a valid SVID of its own.");
    let api = api(file, api_address, defaults);
    let tls = chancery_tls::Policy::read(file);
    let web_tls = tls.read_web(file);
    let ratelimit = ratelimit::read(file);
    let pacing = Pacing {
        waiting_max: file.or("pacing.waiting_max", integer(1, 1_000_000), "20000",
            "Most SVIDs that may wait to be signed, for each of: renewals of agents, SVIDs of workloads, attestations. Further calls are refused, with the time after which to retry ([overload](reference/limits.md#overload))."),
        renewal_window: RenewalWindow {
            share_percent: file.or("pacing.renewal_share", integer(1, 100), "25",
                "Percentage of this server's signing capacity that agents may use to replace the SVIDs of a tainted authority."),
            window_max: file.or("pacing.renewal_window_max", duration(Duration::ZERO, DAY), "\"2m\"",
                "Longest time over which agents spread these replacements. `\"0s\"`: all at once."),
        },
    };
    let peer_address = file.or("peer.address", bind(), "\"127.0.0.1:8082\"",
        "Address of the peer port, where the other servers of the cluster connect.");
    let peer_advertise = file.optional("peer.advertise", address(), "`peer.address`; required if that is a wildcard",
        "Address at which the other servers reach `peer.address`.");
    let peer_advertise = advertised(file, "peer", peer_address, peer_advertise);
    let cluster = cluster(file);
    let raft = Raft {
        profile: file.or("raft.profile", one_of(&["lan", "wan"]), "\"lan\"",
            "Raft timers. `lan`: the leader sends a heartbeat every 250 ms, and the others elect a new leader 750 to 900 ms after the last one, or after about 100 ms if its process has ended. `wan`: ten times as long. `lan` also suits [voters in several regions](guides/regions.md#latency-and-bandwidth). Must be the same on every server."),
        snapshot_after_entries: file.or("raft.snapshot_after_entries", integer(100, 10_000_000), "20000",
            "Number of log entries after which the next snapshot is taken."),
        entries_kept_after_snapshot: file.or("raft.entries_kept_after_snapshot", integer(0, 10_000_000), "5000",
            "Log entries kept after a snapshot, so that a server that was down briefly does not need the snapshot."),
    };
    let mib = |mib: u64| mib << 20;
    let storage = Storage {
        min_free: mib(file.or("storage.min_free_mib", integer(16, 1_048_576), "256",
            "Free disk space for `data_dir`, in MiB, below which this server refuses writes with `ResourceExhausted`. It still signs. Below a quarter of this value (at most 64 MiB) nothing is written at all: the Raft log waits for space. While the reserve file is missing, its size counts as used.")),
        reserve: mib(file.or("storage.reserve_mib", integer(0, 1_048_576), "192",
            "Size in MiB of the file `reserve` in `data_dir`. The server deletes it at a start with less free space than this, and creates it again when there is space. Opening the store can need as much space as its write-ahead log, a little over 128 MiB at most. 0: no reserve.")),
    };
    let margin = chancery_cluster::disk::Margin { min_free: storage.min_free, reserve: storage.reserve };
    let audit = chancery_audit::Settings::read(file, data_dir.as_deref(), margin);
    let issuance = issuance(file, defaults);
    let return_within = file.optional("agents.return_within", duration(Duration::ZERO, 365 * DAY), "`\"720h\"`; without an upstream CA, at most half of `issuance.ca_ttl` ([defaults](reference/configuration.md#defaults))",
        "For this long after its SVID has expired, `chancery-agent` may [return](guides/hosts.md#hosts-return-after-an-outage) with the key of that SVID, without a new join token. `\"0s\"`: never. Set the same value on every server.");
    let agents = Agents {
        return_within: 0,
        prune_expired_for: file.optional("agents.prune_expired_for", duration(SECOND, 3_653 * DAY), "agents are not pruned",
            "Evicts agents whose SVID expired this long ago; checked every hour. Banned agents stay. Must be the same on every server, because the leader evicts. SPIRE: `prune_attested_nodes_expired_for`."),
        prune_batch_size: file.or("agents.prune_batch_size", integer(1, 100_000), "1000",
            "Most agents that are evicted at a time. SPIRE: `prune_attested_nodes_batch_size`."),
        prune_tofu: file.or("agents.prune_tofu", boolean(), "false",
            "Also evicts agents that cannot attest again by themselves, such as those with a join token. SPIRE: `prune_tofu_nodes`."),
    };
    let keys = keys::read(file, data_dir.as_deref(), &plugins);
    let node_attestors = node_attestors::read(file, defaults);
    let (kubernetes, istio) = kubernetes::read(file, trust_domain.as_ref(), peer_advertise.as_ref(), &cluster);
    let backup = super::backup::read(file);
    let recovery = super::recovery::read(file, &cluster);
    let sign_in = chancery_sign_in::Settings::read(file);
    let mut upstream = upstream::read(file, keys.as_ref(), &plugins);
    let isolated_parent = enrolment::read(file, trust_domain.as_ref(), &mut upstream, overrides, istio.is_some());
    let issuance = issuance(file, keys.as_ref(), upstream.as_ref());
    let return_within = return_within.unwrap_or(defaults.return_within(upstream.is_none().then_some(issuance.ca_ttl)));
    let agents = Agents { return_within: u32::try_from(return_within.as_secs()).unwrap_or(u32::MAX), ..agents };
    if let (Some(istio), None) = (&istio, &upstream) {
        file.problems.extend(lifetimes::check_proxies(issuance.ca_ttl, istio.max_ttl));
    }
    let platforms = chancery_platform::Platform::read_all(file, issuance.jwt_issuer.as_deref(), &sign_in);
    let metrics = file.optional("metrics.address", bind(), "no listener",
        "Address that serves `/metrics` over HTTP, or over HTTPS with `[metrics.tls]`. May have the port of `health.address`, if it is the same address or a wildcard.");
    let spire_metric_names = file.or("metrics.spire_names", boolean(), "true",
        "Also serves metrics under SPIRE's names, as far as SPIRE has them ([list](reference/telemetry.md#metrics-under-spires-names)).");
    let metrics_tls = MetricsTlsSettings::read(file, path, metrics.is_some());
    let health = file.optional("health.address", bind(), "no listener",
        "Address that serves health checks over HTTP. May be the same as `metrics.address`.");
    let health_paths = HealthPaths {
        live: file.or("health.live_path", text(256), "\"/live\"",
            "Path of the liveness check: whether the process responds."),
        ready: file.or("health.ready_path", text(256), "\"/ready\"",
            "Path of the readiness check: whether this server can issue SVIDs."),
    };
    check_health_paths(file, &health_paths);
    let others = [
        ("api.address", Some(api_address)),
        ("peer.address", Some(peer_address)),
        ("metrics.address", metrics),
        ("health.address", health),
        ("istio.address", istio.as_ref().and_then(|istio| istio.address)),
    ];
    check_listeners(file, &others);
    let raw = file.table(schema::WEB).try_into();
    let web = file.check("", raw).map(|raw: RawWeb| {
        let issuer = issuance.jwt_issuer.as_deref();
        web::check(raw.federation, raw.oidc, trust_domain.as_ref(), issuer, &others, defaults, &mut file.problems)
    });
    if web.as_ref().is_some_and(|web| web.token_endpoint.is_some()) && !(issuance.enable_wags && issuance.enable_access_tokens) {
        file.report("oidc.token_endpoint", "exchanges WAGs for access tokens; set issuance.enable_wags and issuance.enable_access_tokens");
    }
    Some(Config {
        trust_domain: trust_domain?,
        data_dir: data_dir?,
        defaults,
        region,
        log_level,
        log_format,
        log_file,
        log_source_location,
        admin_ids,
        plugins,
        api: api?,
        peer: Peer { address: peer_address, advertise: peer_advertise? },
        tls,
        web_tls,
        ratelimit,
        pacing,
        cluster,
        raft,
        storage,
        audit,
        issuance,
        agents,
        keys: keys?,
        node_attestors,
        kubernetes,
        istio,
        backup,
        recovery,
        upstream,
        isolated_parent,
        sign_in,
        platforms,
        metrics,
        metrics_tls,
        spire_metric_names,
        health,
        health_paths,
        web: web?,
        is_spire_server: false,
        written: Default::default(),
    })
}

#[rustfmt::skip]
fn api(file: &mut ConfigFile, listen: SocketAddr, defaults: Defaults) -> Option<Api> {
    let advertise = file.optional("api.advertise", address(), "`api.address`; required if that is a wildcard",
        "Address at which agents and other servers reach `api.address`. Servers and Chancery's agents learn it from the cluster.");
    let advertise = advertised(file, "api", listen, advertise);
    let external_address = file.optional("api.external_address", address(), "none",
        "Address at which clients in other networks reach the cluster, such as a load balancer that passes TLS through. Invitations and enrolments name it [instead of the servers](getting-started/production.md#addresses).");
    let admin_socket = file.optional("api.admin_socket", path(), "`\"/run/chancery/api.sock\"` ([defaults](reference/configuration.md#defaults))",
        "Unix socket for administration (mode 0770). Its directory and all parent directories must belong to root or the server's user. Below a directory that everybody can write to, such as `/tmp`, `chancery` commands accept only a server that runs as root or as the caller.");
    let admin_socket = admin_socket.unwrap_or_else(|| defaults.admin_socket().into());
    check_socket(file, &admin_socket);
    let limits = AgentPortLimits {
        max_connections: file.optional("api.max_connections", integer(1, 1_000_000), "derived from memory and open files",
            "Most open [connections](reference/limits.md#connections) on the agent port. Above it, hosts are refused; administrators and the servers of departments use a reserve. The limit of open files bounds this value too."),
        derived_connections_min: defaults.derived_connections_min(),
        max_connections_per_source: file.optional("api.max_connections_per_source", integer(1, 1_000_000), "2000, not counting attested agents",
            "Most open connections from one IP address. If it is set, agents behind the same NAT share it. An IPv6 /64 has [a larger limit](reference/limits.md#rate-limits)."),
        max_anonymous_connections_per_source: file.or("api.max_anonymous_connections_per_source", integer(1, 1_000_000), "200",
            "Most of these connections without a client certificate: agents that attest, and clients that read the bundle. At most `api.max_connections_per_source`."),
        max_memory: file.optional("api.max_memory_mib", integer(0, 1_048_576), "90 % of the memory; no limit if `api.max_connections` is set",
            "Memory of this process, in MiB, above which new agents are refused. 64 agents are always accepted, and a new agent may replace one that disconnected. This bounds memory when many agents connect at once ([memory](reference/limits.md#memory)). 0: no limit.")
            .map(|mib: u64| mib << 20),
        max_handshakes: file.or("api.max_handshakes", integer(1, 10_000), "256",
            "Most TLS handshakes at a time, counted from the client's first byte; others wait."),
        max_streams_per_connection: file.or("api.max_streams_per_connection", integer(1, 10_000), "100",
            "Most concurrent calls on one connection (HTTP/2 streams)."),
        handshake_timeout: file.or("api.handshake_timeout", duration(Duration::from_millis(100), MINUTE), "\"10s\"",
            "Time limit for the client for each of: its first byte, including a PROXY header; its TLS handshake; its first HTTP/2 frame. Time in the queue for handshakes does not count; a connection may wait there for a minute before its handshake and for another during it."),
        max_connection_age: file.or("api.max_connection_age", duration(SECOND, DAY), "\"3m\"",
            "Age at which the server asks a client to reconnect (GOAWAY), varied by 10 % so that clients do not all reconnect together. The stream of `chancery-agent` [keeps its connection](contributing/agent.md#connections) for up to 20 times as long."),
        connection_drain: file.or("api.connection_drain", duration(Duration::ZERO, 10 * MINUTE), "\"30s\"",
            "Time that running calls have to finish after GOAWAY; then the connection is closed."),
    };
    let proxy_protocol_trusted_cidrs = file.or("api.proxy_protocol_trusted_cidrs", ranges(100), "[]",
        "IP ranges of load balancers that send the client's address in a PROXY protocol header (v1 or v2) on the agent port. Connections with a header from any other address are closed.");
    Some(Api { address: listen, advertise: advertise?, external_address, admin_socket, limits, proxy_protocol_trusted_cidrs })
}

#[rustfmt::skip]
fn cluster(file: &mut ConfigFile) -> Cluster {
    let cluster = Cluster {
        peers: file.or("cluster.peers", addresses(7), "[]",
            "`peer.advertise` of every server that forms the new cluster, including this one; an odd number, and the same list on each server. Empty: the server waits for `chancery init` or joins with a token."),
        secret_file: file.optional("cluster.secret_file", path(), "required if `cluster.peers` has more than one server",
            "File with the shared secret (at least 16 bytes) by which the listed servers authenticate each other when they form the cluster."),
        join_token_file: file.optional("cluster.join_token_file", path(), "none: the server forms a cluster by `cluster.peers` or `chancery init`",
            "File to which `chancery join` writes the token that admits this server. Read only while this server belongs to no cluster."),
        auto_promote: file.or("cluster.auto_promote", boolean(), "true",
            "Promotes this server to a voter after it has joined and caught up, as soon as that gives an odd number of voters. `false`: it stays a learner until `chancery cluster promote`."),
        leader_region: file.optional("cluster.leader_region", text(63), "none: any voter may lead",
            "[Keeps the leader](guides/regions.md#keep-the-leader-in-a-region) among the voters with this `region`, while one of them is healthy. Must be the same on every voter."),
    };
    let peers = &cluster.peers;
    for (at, peer) in peers.iter().enumerate() {
        if peers[..at].contains(peer) {
            file.report("cluster.peers", format!("lists {peer} twice"));
        }
    }
    if !peers.is_empty() && peers.len().is_multiple_of(2) {
        file.report("cluster.peers", format!(
            "has {} nodes; use an odd number, because an even one tolerates no more failures than one node less",
            peers.len()
        ));
    }
    if peers.len() > 1 && cluster.secret_file.is_none() {
        file.report("cluster.secret_file", "is required, because cluster.peers has more than one node");
    }
    cluster
}

/// Reads the section, and returns the check of its rules, which depend on later sections.
#[rustfmt::skip]
fn issuance(
    file: &mut ConfigFile,
    defaults: Defaults,
) -> impl FnOnce(&mut ConfigFile, Option<&Keys>, Option<&Upstream>) -> Issuance + use<> {
    let mode: Option<String> = file.optional("issuance.mode", one_of(&["direct", "intermediate"]), "`\"direct\"`",
        "Which key signs X.509-SVIDs. `direct`: the authority's key. `intermediate`: a short-lived CA key in each server's memory, so that servers can sign X.509-SVIDs while the HSM is unavailable ([issuance modes](guides/keys.md#issuance-modes)). Used when the cluster is created; later change it with `chancery issuance mode`.");
    let authority_scope: Option<String> = file.optional("issuance.authority_scope", one_of(&["shared", "per-node"]), "`\"shared\"`; with a plugin that lacks `keys.plugin.shared`, `\"per-node\"`",
        "`shared`: all servers use the same authorities; they copy keys in files or memory to each other, and all reach the same HSM or plugin. `per-node`: each server has its own ([authority scope](guides/keys.md#authority-scope)). Used when the cluster is created; later change it with `chancery localauthority migrate`.");
    let intermediate_ttl = file.optional("issuance.intermediate_ttl", duration(5 * SECOND, 7 * DAY), "`\"24h\"`, or a sixth of `issuance.ca_ttl` if that is shorter",
        "Lifetime of a server's intermediate CA, which is renewed after 40 to 50 % of it. At most 168h and a sixth of `issuance.ca_ttl`.");
    let agent_ttl = file.or("issuance.agent_ttl", duration(5 * SECOND, 30 * DAY), "\"1h\"",
        "Lifetime of an agent's SVID.");
    let default_x509_svid_ttl = file.or("issuance.default_x509_svid_ttl", duration(5 * SECOND, 365 * DAY), "\"1h\"",
        "Lifetime of a workload's X.509-SVID if its entry sets none.");
    let default_jwt_svid_ttl = file.or("issuance.default_jwt_svid_ttl", duration(5 * SECOND, DAY), "\"5m\"",
        "Lifetime of a JWT-SVID if its entry sets none.");
    let server_svid_ttl = file.or("issuance.server_svid_ttl", duration(5 * SECOND, 30 * DAY), "\"24h\"",
        "Lifetime of this server's own SVID, which is renewed after half of it.");
    let ca_ttl = file.optional("issuance.ca_ttl", duration(30 * SECOND, 3_653 * DAY), "`\"8760h\"`; `\"168h\"` below a parent cluster; `\"24h\"` with keys in memory ([defaults](reference/configuration.md#defaults))",
        "Lifetime of a new authority. An SVID expires no later than the authority that signed it.");
    let stale_issuance_limit = file.optional("issuance.stale_issuance_limit", duration(Duration::ZERO, 30 * DAY), "`\"10m\"`, or `issuance.agent_ttl` if that is shorter",
        "Time since a quorum last confirmed this server's state after which the server stops issuing. At most `issuance.agent_ttl`. `\"0s\"` is strict: every SVID needs a confirmation made after its request arrived.");
    let ca_key_type = file.or("issuance.ca_key_type", one_of(&["ec-p256", "ec-p384", "rsa-2048", "rsa-4096"]), "\"ec-p256\"",
        "Key type of new authorities. For JWT authorities, `issuance.jwt_key_type` can name another one. A change applies from the next authority. Set the same value on every server, because the server that creates a key uses its own configuration.");
    let intermediate_key_type = file.or("issuance.intermediate_key_type", one_of(&["ec-p256", "ec-p384"]), "\"ec-p256\"",
        "[Key type](guides/keys.md#key-types) of this server's intermediate CA. Set the same value on every server.");
    let jwt_key_type = file.optional("issuance.jwt_key_type", one_of(&["ec-p256", "ec-p384", "rsa-2048", "rsa-4096"]), "`issuance.ca_key_type`",
        "Key type of new JWT authorities, which decides whether JWT-SVIDs are signed with ES256, ES384 or RS256. Some relying parties, such as Microsoft Entra ID, accept RS256 only. A change applies from the next JWT authority ([change it](guides/oidc.md#key-type)). Set the same value on every server.");
    let jwt_issuer: Option<String> = file.optional("issuance.jwt_issuer", text(2_048), "no `iss` claim",
        "`iss` claim of JWT-SVIDs; for OIDC discovery, the provider's URL.");
    let unique_subjects: Option<bool> = file.optional("issuance.unique_subjects", boolean(), "`true` ([defaults](reference/configuration.md#defaults))",
        "Whether an X.509-SVID without a common name has its SPIFFE ID as `UID` in its [subject](guides/claims.md#subjects). Without that, all such SVIDs have the same subject.");
    let always_answer_polls = file.or("issuance.always_answer_polls", boolean(), "false",
        "Whether a server without a quorum answers the polls of SPIRE's agents even if a majority may run elsewhere. They then keep renewing X.509-SVIDs, but a server that is cut off can give them deleted entries and revoked keys again.");
    let disable_jwt_svids = file.or("issuance.disable_jwt_svids", boolean(), "false",
        "Disables JWT-SVIDs: requests for them are refused, and no JWT authority is created. Must be the same on every server.");
    let enable_wit_svids = file.or("issuance.enable_wit_svids", boolean(), "false",
        "Issues [WIT-SVIDs](guides/agent/wit.md), with authorities of their own. Experimental: the standard may change. Must be the same on every server.");
    let default_wit_svid_ttl = file.or("issuance.default_wit_svid_ttl", duration(5 * SECOND, 30 * DAY), "\"1h\"",
        "Lifetime of a WIT-SVID if its entry sets none.");
    let wit_key_type = file.optional("issuance.wit_key_type", one_of(&["ec-p256", "ec-p384", "rsa-2048", "rsa-4096"]), "`issuance.ca_key_type`",
        "Key type of new WIT authorities. A change applies from the next one. Set the same value on every server.");
    let wit_issuer = file.optional("issuance.wit_issuer", text(2_048), "no `iss` claim",
        "`iss` claim of WIT-SVIDs. Those of a swarm have the swarm's issuer.");
    let enable_wags = file.or("issuance.enable_wags", boolean(), "false",
        "Issues Workload Authorization Grants for [swarms](guides/swarms.md#template), with authorities of their own and keys of `issuance.jwt_key_type`. Needs `issuance.jwt_issuer`. Experimental: the draft may change. Must be the same on every server.");
    let enable_access_tokens = file.or("issuance.enable_access_tokens", boolean(), "false",
        "Issues [OAuth access tokens](guides/mcp-clients.md#the-token) for swarms, with authorities of their own and keys of `issuance.jwt_key_type`. Needs `issuance.jwt_issuer`. Must be the same on every server.");
    let user_issuer_ca_file = file.optional("issuance.user_issuer_ca_file", path(), "the system's CAs",
        "PEM file with the CA certificates of the [identity providers of swarms](guides/mcp-clients.md#the-identity-provider). Restart the server after a change.");
    let ca_subject = ca_subject(file);
    let mode = mode.map(|mode| match &*mode {
        "intermediate" => IssuanceMode::Intermediate,
        _ => IssuanceMode::Direct,
    });
    let authority_scope = authority_scope.map(|scope| match &*scope {
        "shared" => AuthorityScope::Shared,
        _ => AuthorityScope::PerNode,
    });
    move |file, keys, upstream| {
        let stale_issuance_limit = stale_issuance_limit.unwrap_or(STALE_ISSUANCE_LIMIT_DEFAULT.min(agent_ttl));
        if stale_issuance_limit > agent_ttl {
            file.report("issuance.stale_issuance_limit", format!(
                "is {}, more than issuance.agent_ttl ({}): a node that lost the quorum could renew a banned agent forever; lower it",
                format_duration(stale_issuance_limit),
                format_duration(agent_ttl)
            ));
        }
        let has_parent = matches!(upstream, Some(Upstream::Parent(_)));
        let ca_ttl = ca_ttl.unwrap_or(defaults.ca_ttl(keys.unwrap_or(&Keys::Memory), has_parent));
        let intermediate_max = ca_ttl / INTERMEDIATE_DIVISOR;
        let intermediate_ttl = intermediate_ttl.unwrap_or(INTERMEDIATE_TTL_DEFAULT.min(intermediate_max));
        if intermediate_ttl > intermediate_max {
            file.report("issuance.intermediate_ttl", format!(
                "is {}, more than a sixth of issuance.ca_ttl ({}): its authority could expire first; lower it",
                format_duration(intermediate_ttl),
                format_duration(ca_ttl)
            ));
        }
        for (key, is_enabled) in [("issuance.enable_wags", enable_wags), ("issuance.enable_access_tokens", enable_access_tokens)] {
            if is_enabled && jwt_issuer.as_deref().is_none_or(|url: &str| Discovery::new(url, None).is_err()) {
                file.report(key,
                    "needs issuance.jwt_issuer; set that to the HTTPS URL at which verifiers find the keys, like \"https://oidc.example.org\"");
            }
        }
        if authority_scope == Some(AuthorityScope::Shared) && keys.is_some_and(|keys| !keys.can_share() && !keys.can_copy()) {
            file.report("issuance.authority_scope",
                "is \"shared\", but the keys of this KeyManager plugin belong to one node: declare them shared, or use \"per-node\"");
        }
        Issuance {
            mode,
            authority_scope,
            intermediate_ttl,
            intermediate_key_type,
            agent_ttl,
            default_x509_svid_ttl,
            default_jwt_svid_ttl,
            server_svid_ttl,
            ca_ttl,
            stale_issuance_limit,
            always_answer_polls,
            ca_key_type,
            jwt_key_type: jwt_key_type.unwrap_or(ca_key_type),
            jwt_issuer,
            unique_subjects: unique_subjects.unwrap_or(defaults.unique_subjects()),
            disable_jwt_svids,
            enable_wit_svids,
            default_wit_svid_ttl,
            wit_key_type: wit_key_type.unwrap_or(ca_key_type),
            wit_issuer,
            enable_wags,
            enable_access_tokens,
            user_issuer_ca_file,
            ca_subject,
        }
    }
}

#[rustfmt::skip]
fn ca_subject(file: &mut ConfigFile) -> CaSubject {
    let country = file.optional("issuance.ca_subject.country", texts(8), "`[\"US\"]` if no key of the section is set",
        "Countries in the subject of a new authority.");
    let organization = file.optional("issuance.ca_subject.organization", texts(8), "`[\"SPIFFE\"]` if no key of the section is set",
        "Organizations in the subject of a new authority.");
    let common_name = file.optional("issuance.ca_subject.common_name", text(64), "none",
        "Common name in the subject of a new authority.");
    // As in SPIRE, the defaults apply only if the whole section is missing.
    if country.is_none() && organization.is_none() && common_name.is_none() {
        return CaSubject {
            country: vec!["US".to_owned()],
            organization: vec!["SPIFFE".to_owned()],
            common_name: None,
        };
    }
    CaSubject {
        country: country.unwrap_or_default(),
        organization: organization.unwrap_or_default(),
        common_name,
    }
}

fn advertised(
    file: &mut ConfigFile,
    section: &str,
    bind: SocketAddr,
    advertise: Option<HostPort>,
) -> Option<HostPort> {
    if advertise.is_none() && bind.ip().is_unspecified() {
        file.report(
            format!("{section}.advertise"),
            format!("is required, because {section}.address ({bind}) is a wildcard; set it to an address that others can connect to"),
        );
        return None;
    }
    Some(advertise.unwrap_or_else(|| bind.into()))
}

fn check_listeners(file: &mut ConfigFile, all: &[(&str, Option<SocketAddr>)]) {
    for (at, &(path, address)) in all.iter().enumerate() {
        for &(other, taken) in &all[..at] {
            // One listener serves both.
            let both = address.zip(taken).filter(|&(address, taken)| {
                other != "metrics.address" || !chancery_config::receives(taken, address)
            });
            if let Some(why) =
                both.and_then(|(address, taken)| port_conflict(address, other, taken))
            {
                file.report(path, why);
            }
        }
    }
}

fn check_health_paths(file: &mut ConfigFile, paths: &HealthPaths) {
    for (key, path) in [
        ("health.live_path", &paths.live),
        ("health.ready_path", &paths.ready),
    ] {
        let plain = |b: u8| b.is_ascii_alphanumeric() || b"/-._~".contains(&b);
        if !path.starts_with('/') || !path.bytes().all(plain) {
            file.report(
                key,
                "must begin with / and contain only letters, digits and / - . _ ~",
            );
        } else if path == "/metrics" {
            file.report(
                key,
                "is /metrics, which serves the metrics; use another path",
            );
        }
    }
    if paths.live == paths.ready {
        file.report(
            "health.ready_path",
            "is the same as health.live_path; use another path",
        );
    }
}

fn check_socket(file: &mut ConfigFile, path: &Path) {
    let bytes = |p: &Path| p.as_os_str().len();
    let directory = path.parent().map_or(0, bytes);
    if bytes(path).max(directory + SOCKET_TEMPORARY_BYTES) > SOCKET_PATH_BYTES_MAX {
        file.report(
            "api.admin_socket",
            format!("is too long for a Unix socket: use at most {} bytes for its directory and {SOCKET_PATH_BYTES_MAX} for the whole path",
                SOCKET_PATH_BYTES_MAX - SOCKET_TEMPORARY_BYTES),
        );
    }
    if path.file_name().is_none() || !path.is_absolute() {
        file.report("api.admin_socket", "must be the absolute path of a file");
    }
}
