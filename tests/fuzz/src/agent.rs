//! Targets for `chancery-agent`: its configuration, state file and process attestation, and
//! messages from servers and workloads.

use std::str::from_utf8;
use std::sync::LazyLock;

use chancery_agent::parsers;
use chancery_agent::workload::attest::container;
use chancery_agent::workload::attest::status::{Ids, is_running};
use chancery_agent::workload::http2_authority::Frames;
use chancery_agent::workload::proof_tokens::check_audience;
use chancery_agent::workload::validate::validate;
use chancery_api::chancery::watch::v1::Update;
use chancery_api::envoy::service::discovery::v3::DiscoveryRequest;
use chancery_api::workload::ValidateJwtsvidRequest;
use chancery_client::bundle_change::BundleVersion;
use chancery_identity::bundle::{Bundle, JwtAuthority};
use chancery_identity::id::TrustDomain;
use prost::Message as _;

/// The targets of this module.
pub const TARGETS: &[super::Target] = &[
    ("agent_config", agent_config),
    ("agent_spire_config", agent_spire_config),
    ("agent_state", agent_state),
    ("bundle_change", bundle_change),
    ("x509pop_challenge", x509pop_challenge),
    ("docker_workload", docker_workload),
    ("plugin_output", plugin_output),
    ("helper_config", helper_config),
    ("sds_request", sds_request),
    ("http2_authority", http2_authority),
    ("k8s_workload", k8s_workload),
    ("process_status", process_status),
    ("workload_request", workload_request),
];

/// Parsing a configuration file succeeds or returns readable errors, the same each time.
pub fn agent_config(data: &[u8]) {
    let Ok(text) = from_utf8(data) else { return };
    if let Err(problems) = parsers::config(text) {
        assert!(problems.starts_with("agent.toml: "));
        assert_eq!(parsers::config(text), Err(problems));
    }
}

/// SPIRE's `agent.conf` is refused, or becomes TOML with remarks of one line each.
pub fn agent_spire_config(data: &[u8]) {
    let Ok(text) = from_utf8(data) else { return };
    if let Ok((toml, remarks)) = parsers::spire_config(text) {
        assert!(!remarks.concat().contains(char::is_control), "{remarks:?}");
        let problems = parsers::config(&toml).err().unwrap_or_default();
        assert!(!problems.contains("TOML parse error"), "{problems}");
    }
}

/// A change from a server is refused or gives the bundle with its digest. The change between any two
/// bundles gives the second one.
pub fn bundle_change(data: &[u8]) {
    let Ok(update) = Update::decode(data) else {
        return;
    };
    let mut versions = update.bundles.into_iter().map(BundleVersion::new);
    let Some(old) = versions.next() else { return };
    for change in update.bundle_changes {
        let digest = change.digest.clone();
        let changed = old.clone().with_change(change);
        assert!(changed.is_none_or(|changed| changed.digest() == digest));
    }
    for new in versions {
        let changed = old.clone().with_change(new.change_since(&old));
        assert_eq!(changed.expect("the change fits").message(), new.message());
    }
}

/// A state file is read completely or rejected with a reason; a truncated file is rejected.
pub fn agent_state(data: &[u8]) {
    if parsers::state(data).is_ok() {
        let whole = data.trim_ascii_end();
        assert!(parsers::state(&whole[..whole.len() - 1]).is_err());
    }
}

/// A challenge may be followed by white space, and by nothing else.
pub fn x509pop_challenge(data: &[u8]) {
    let read = |tail: &[u8]| parsers::x509pop_challenge(&[data, tail].concat()).is_ok();
    assert_eq!(read(b""), read(b" \n"));
    assert!(!read(b"x"));
}

/// A time at which the corpus's tokens are valid.
const NOW: i64 = 1_800_000_000;

/// Bundle of `example.org`, with the public key of the private key 1.
static BUNDLE: LazyLock<Bundle> = LazyLock::new(|| {
    let key = hex::decode(
        "3059301306072a8648ce3d020106082a8648ce3d030107034200046b17d1f2e12c4247f8bce6e563a440f2\
         77037d812deb33a0f4a13945d898c2964fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb640\
         6837bf51f5",
    );
    let key = key.expect("the constant is hex");
    let authority = JwtAuthority::new(&key, "key-1".into(), 0, false);
    Bundle {
        jwt_authorities: vec![authority.expect("the constant is a key")],
        ..Bundle::new(TrustDomain::parse("example.org").expect("the constant is a name"))
    }
});

/// Input is parsed the same however it is split into reads, and only slashes and percent signs in
/// it change.
pub fn http2_authority(data: &[u8]) {
    let (mut whole, mut cut) = (data.to_vec(), data.to_vec());
    Frames::default().pass(&mut whole);
    let mut frames = Frames::default();
    cut.chunks_mut(3).for_each(|piece| frames.pass(piece));
    assert_eq!(whole, cut);
    for (sent, read) in data.iter().zip(whole) {
        assert!(*sent == read || matches!(sent, b'/' | b'%') && read == b'-');
    }
}

/// User and groups of a process come from the named fields of its status file.
pub fn process_status(data: &[u8]) {
    let Ok(text) = from_utf8(data) else { return };
    assert!(!is_running(&format!("State:\tZ\nThreads:\t1\n{text}")));
    let Some(ids) = Ids::parse(text) else { return };
    let groups: Vec<_> = ids.groups.iter().map(u32::to_string).collect();
    let (uid, gid) = (ids.uid, ids.gid);
    let plain = format!(
        "Uid:\t0\t{uid}\nGid:\t0\t{gid}\nGroups:\t{}\n",
        groups.join(" ")
    );
    assert_eq!(Ids::parse(&plain), Some(ids));
}

/// A request to validate a JWT-SVID: fails with `InvalidArgument`, or succeeds for the requested
/// audience. Its audience is accepted for a proof token only if it is a plain URL.
pub fn workload_request(data: &[u8]) {
    let Ok(request) = ValidateJwtsvidRequest::decode(data) else {
        return;
    };
    for audience in [
        request.audience.clone(),
        format!("https://{}", request.audience),
    ] {
        if check_audience(&audience).is_ok() {
            assert!(audience.is_ascii() && audience.contains("://"));
            assert!(!audience.contains(['?', '#', ' ', '\n']));
        }
    }
    let bundles = std::iter::once(&*BUNDLE);
    match validate(&request.svid, &request.audience, bundles, &[], NOW) {
        Ok(answer) => {
            assert!(answer.spiffe_id.starts_with("spiffe://example.org/"));
            let claims = answer.claims.expect("there are claims");
            assert!(claims.fields.contains_key("aud"));
        }
        Err(status) => {
            assert_eq!(status.code() as i32, 3, "{status:?}");
            assert!(!status.message().is_empty());
        }
    }
}

/// The ID of a container is part of the cgroups, and the selectors of a pod name one namespace.
pub fn k8s_workload(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(Some(container)) = chancery_kubernetes::cgroup::container(&text, &text) {
        assert!(container.id.len() == 64 && text.contains(&container.id));
    }
    let unknown = chancery_kubernetes::cgroup::unknown_layout(&text);
    assert!(unknown.is_none_or(|path| text.contains(path)));
    if let Ok(pod) = serde_json::from_slice::<chancery_kubernetes::pod::Pod>(data) {
        let selectors = pod.selectors(pod.containers().next(), &pod.metadata.labels);
        assert_eq!(selectors.iter().filter(|s| s.starts_with("ns:")).count(), 1);
    }
}

/// The ID of a container is part of the cgroups, and a description has one image.
pub fn docker_workload(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(Some(found)) = container::find(&text, "") {
        assert!(found.id.len() == 64 && text.contains(&found.id));
        assert!(found.uid.is_none() || text.contains("user@"));
    }
    assert!(container::unknown_layout(&text).is_none_or(|path| text.contains(path)));
    if let Ok(description) = serde_json::from_slice::<container::Description>(data) {
        let selectors = description.selectors();
        assert!(
            selectors
                .iter()
                .filter(|s| s.starts_with("image_id:"))
                .count()
                <= 1
        );
    }
}

/// A configuration of spiffe-helper becomes arguments that a program can have.
pub fn helper_config(data: &[u8]) {
    let Ok(text) = from_utf8(data) else { return };
    if let Ok(words) = parsers::helper_config(text) {
        assert_eq!(words[..2], ["chancery-agent", "exec"]);
        assert!(words.iter().all(|word| !word.contains('\0')));
    }
}

/// A request of Envoy is read the same in any pieces, and as prost reads it.
pub fn sds_request(data: &[u8]) {
    let read = parsers::sds_request(data, 1 << 14);
    assert_eq!(read, parsers::sds_request(data, 3));
    if let (Some(read), Ok(decoded)) = (read, DiscoveryRequest::decode(data)) {
        let names = decoded.resource_names.into_iter();
        assert_eq!(read.names, names.filter(|name| !name.is_empty()).collect());
        assert_eq!(read.nonce, decoded.response_nonce);
        assert_eq!(read.proxy.is_some(), decoded.node.is_some());
    }
}

/// A line that an external plugin prints. A handshake names an absolute path from the line.
pub fn plugin_output(data: &[u8]) {
    let line = String::from_utf8_lossy(data);
    if let Ok(socket) = chancery_plugin::output::parse_handshake(&line) {
        assert!(socket.is_absolute() && line.contains(&*socket.to_string_lossy()));
    }
    let parsed = chancery_plugin::output::LogLine::parse(&line);
    assert!(parsed.message.len() <= line.len() && !parsed.fields.contains('\n'));
}
