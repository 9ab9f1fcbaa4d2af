//! Targets for the server: the configuration file, path templates, attestation payloads, PROXY
//! headers, and files that CLI commands read.

use std::collections::BTreeMap;
use std::str::from_utf8;
use std::sync::OnceLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_attest::join_token::JoinToken;
use chancery_attest::x509pop::{Settings, read_payload, wire};
use chancery_base::duration::{format_duration, parse_duration};
use chancery_cluster::token::NodeToken;
use chancery_common_services::page::PageRequest;
use chancery_common_services::timestamp;
use chancery_identity::bundle::{JwtAuthority, X509Authority};
use chancery_identity::id::TrustDomain;
use chancery_identity::pki::Certificate;
use chancery_issuance::issue::Subject;
use chancery_issuance::ledger::unrecorded;
use chancery_server_config::Config;
use chancery_server_config::migrate::{expand, translate};
use chancery_setup::InvitationLine;
use chancery_spire_services::fuzzing;
use chancery_template::{Data, OUTPUT_BYTES_MAX, Template};
use chancery_transport::proxy::{HEADER_BYTES_MAX, Parsed, parse};

/// The targets of this module.
pub const TARGETS: &[super::Target] = &[
    ("config", config),
    ("duration", duration),
    ("manifest", manifest),
    ("console_request", console_request),
    ("join_token", join_token),
    ("node_token", node_token),
    ("invitation", invitation),
    ("full_backup", full_backup),
    ("subject", subject),
    ("page_token", page_token),
    ("moment", moment),
    ("unnoted_holders", unnoted_holders),
    ("relationship", relationship),
    ("spire_config", spire_config),
    ("attestation_payload", attestation_payload),
    ("node_evidence", node_evidence),
    ("challenge_response", challenge_response),
    ("path_template", path_template),
    ("proxy_header", proxy_header),
    ("cli_input", cli_input),
    ("audit_log", audit_log),
    ("audit_request", audit_request),
    ("sign_in", sign_in),
    ("platform", platform),
    ("istio", istio),
    ("department", department),
    ("k8s_objects", k8s_objects),
    ("web_certificate", web_certificate),
];

/// The `Host` header and the target of a request to the console, whose token is `t`.
pub fn console_request(data: &[u8]) {
    if chancery_console::read_as_request(data) {
        assert!(data.windows(2).any(|pair| pair == b"/t"));
    }
}

/// A file that declares a set.
pub fn manifest(data: &[u8]) {
    chancery_manifest::read_as_input(data);
}

/// Parsing a configuration file succeeds or returns readable errors, the same each time.
pub fn config(data: &[u8]) {
    let Ok(text) = from_utf8(data) else { return };
    if let Err(errors) = Config::parse(text, "fuzz.toml") {
        assert!(!errors.problems.is_empty());
        assert!(errors.to_string().starts_with("fuzz.toml: "));
        assert_eq!(Config::parse(text, "fuzz.toml").err(), Some(errors));
    }
}

/// A node token that parses can be written and read back, and contains the members' complete keys.
pub fn node_token(data: &[u8]) {
    let Ok(text) = from_utf8(data) else { return };
    if let Ok(token) = NodeToken::decode(text) {
        assert!(token.members.iter().all(|m| m.spki_sha256.len() == 32));
        assert!(NodeToken::decode(&token.encode()).is_ok_and(|again| again == token));
    }
}

/// No input passes for a backup of a new key, and a recovery key that is found can be read back.
pub fn full_backup(data: &[u8]) {
    use chancery_backup::{RecoveryKey, WriterKey, archive};
    static KEY: std::sync::LazyLock<RecoveryKey> = std::sync::LazyLock::new(RecoveryKey::generate);
    assert!(archive::read(data, &KEY, std::io::sink()).is_err());
    assert!(archive::unpack(data, &KEY, std::io::sink()).is_err());
    if let Ok(key) = RecoveryKey::find(data) {
        assert!(
            RecoveryKey::find(key.to_text().as_bytes()).is_ok_and(|again| again.id() == key.id())
        );
    }
    chancery_backup::admin_log::decode(data);
    let text = String::from_utf8_lossy(data);
    if let Ok(address) = text.parse::<chancery_backup::store::Address>() {
        assert_eq!(address.to_string().parse(), Ok(address));
    }
    chancery_backup::store::Name::of_path(&text);
    if let Ok(key) = WriterKey::parse(data) {
        assert!(WriterKey::parse(&key.to_bytes()).is_ok());
    }
}

/// An invitation that parses can be written and read back, and pins a key. The input is also tried as the
/// contents of one with a valid checksum.
pub fn invitation(data: &[u8]) {
    let sealed = <InvitationLine as prost::Message>::decode(data)
        .unwrap_or_default()
        .to_text();
    for line in [data, sealed.as_bytes()]
        .into_iter()
        .flat_map(InvitationLine::find)
    {
        assert!(line.keys.first().is_some_and(|key| key.len() == 32));
        assert!(InvitationLine::find(line.to_text().as_bytes()).is_ok_and(|again| again == line));
    }
}

/// A duration that parses can be written and read back.
pub fn duration(data: &[u8]) {
    let Ok(text) = from_utf8(data) else { return };
    for duration in parse_duration(text)
        .into_iter()
        .chain(chancery_cli::duration(text))
    {
        assert_eq!(parse_duration(&format_duration(duration)), Ok(duration));
    }
}

/// A SPIRE configuration is rejected, or translated to a Chancery configuration whose only errors
/// are the open keys that the translation lists.
pub fn spire_config(data: &[u8]) {
    let Ok(text) = from_utf8(data) else { return };
    let expanded = expand(text, |name| Some(name.to_owned())).text;
    for text in [text, expanded.as_str()] {
        let Ok(translation) = translate(text, "server.conf") else {
            continue;
        };
        assert_eq!(
            translate(text, "server.conf").as_ref(),
            Ok(&translation),
            "the same each time"
        );
        for remark in &translation.remarks {
            let line = remark.to_string();
            assert!(!line.chars().any(char::is_control), "{line:?}");
        }
        match Config::parse(&translation.toml, "server.conf") {
            Ok(_) => assert!(translation.left_open.is_empty()),
            Err(errors) => {
                // Translated values are valid. The administrator completes the open keys.
                assert_eq!(errors.problems, translation.left_open);
                for problem in &errors.problems {
                    assert!(!problem.path.is_empty(), "{problem}");
                }
            }
        }
    }
}

/// A join token names one agent, one segment below the method's path.
pub fn join_token(data: &[u8]) {
    let Ok(text) = from_utf8(data) else { return };
    let trust_domain = TrustDomain::parse("example.org").expect("the constant is a name");
    let Ok(token) = JoinToken::parse(&trust_domain, text) else {
        return;
    };
    let id = token.agent_id();
    assert_eq!(id.require_agent(&trust_domain), Ok(()));
    assert_eq!(id.path(), format!("/spire/agent/join_token/{text}"));
    assert_eq!(id.path().split('/').count(), 5);
    // The secret is not shown. (A short one may stand in the digest by accident.)
    assert!(text.len() < 12 || !format!("{token:?}").contains(text));
}

/// The files of `entry`, `bundle` and `federation`, and the tokens of `jwt`.
pub fn cli_input(data: &[u8]) {
    chancery_commands::read_as_every_input(data);
}

/// Files of the audit log, kept checkpoints, and cursors.
pub fn audit_log(data: &[u8]) {
    chancery_audit_log::read_as_every_input(data);
    chancery_audit::replay::read_as_change(data);
}

/// The request of a refused call. The first byte selects the method.
pub fn audit_request(data: &[u8]) {
    chancery_audit::read_as_every_request(data);
}

/// The token of a sign-in, and the documents of its provider.
pub fn sign_in(data: &[u8]) {
    chancery_sign_in::read_as_every_input(data);
}

/// The request of a CI job, and the claims of its token.
pub fn platform(data: &[u8]) {
    chancery_platform::read_as_every_input(data);
}

/// The request of an Istio proxy, and the roots in a mesh's ConfigMap.
pub fn istio(data: &[u8]) {
    chancery_istio::read_as_every_input(data);
}

/// An enrolment file, and what a parent and a downstream cluster send each other.
pub fn department(data: &[u8]) {
    chancery_department::read_as_every_input(data);
}

/// Certificates of the HTTPS endpoints: from files, and from other members.
pub fn web_certificate(data: &[u8]) {
    chancery_web::read_as_every_input(data);
    chancery_oauth::read_as_every_input(data);
}

/// The subject of a CSR: what parses can be written and read back.
pub fn subject(data: &[u8]) {
    let Ok(subject) = Subject::from_name_der(data) else {
        return;
    };
    let written = subject.to_name_der().expect("what was read can be written");
    let again = Subject::from_name_der(&written).expect("what was written can be read");
    // The values of one attribute are a set, so their order may have changed, once.
    assert_eq!(again.to_name_der().ok(), Some(written));
    assert_eq!(again.is_empty(), subject.is_empty());
    assert_eq!(subject.to_string().is_empty(), subject.is_empty());
}

/// A page token is a number, and a token that the server returned is accepted.
pub fn page_token(data: &[u8]) {
    let Ok(text) = from_utf8(data) else { return };
    assert_eq!(PageRequest::new("x", 0, text).ok(), Some(PageRequest::All));
    let Ok(request) = PageRequest::new("x", 5, text) else {
        assert!(text.parse::<u64>().is_err() || text.starts_with('+'));
        return;
    };
    let PageRequest::Page { size: 5, after } = request else {
        panic!("{text:?} made {request:?}")
    };
    assert!(text.bytes().all(|b| b.is_ascii_digit()));
    assert_eq!(
        PageRequest::new("x", 5, &after.to_string()).ok(),
        Some(request)
    );
}

/// A time as written on the command line: what parses is a second in a year of four digits, give or
/// take a time zone, and trailing text is rejected.
pub fn moment(data: &[u8]) {
    let Ok(text) = from_utf8(data) else { return };
    let Some(second) = timestamp::parse(text) else {
        return;
    };
    const DAY: i64 = 86_400;
    // 0000-01-01 and 9999-12-31, and a zone of a day beyond either.
    assert!((-62_167_219_200 - 2 * DAY..253_402_300_800 + 2 * DAY).contains(&second));
    assert_eq!(timestamp::parse(&format!("{text} ")), None);
}

/// The file of holders that the ledger could not record: what parses names only authorities, and
/// can be written and read back.
pub fn unnoted_holders(data: &[u8]) {
    let Ok(notes) = unrecorded::decode(data) else {
        return;
    };
    assert!(!notes.is_empty());
    assert!(
        notes
            .iter()
            .all(|note| note.authority.is_some() && note.path.is_empty())
    );
    let owed = unrecorded::by_authority(&notes);
    let again = unrecorded::decode(&unrecorded::encode(&owed));
    assert!(again.is_ok_and(|again| unrecorded::by_authority(&again) == owed));
}

/// A federation relationship with its bundle, from a caller. An accepted one can be written and
/// read back unchanged, and contains nothing that an agent cannot parse: the agent would drop the
/// whole bundle.
pub fn relationship(data: &[u8]) {
    let Some(draft) = fuzzing::read_relationship(data) else {
        return;
    };
    let written = fuzzing::write_relationship(&draft);
    assert!(fuzzing::read_relationship(&written).as_ref() == Some(&draft));
    let stored = draft.relationship.expect("a draft has a relationship");
    assert!(TrustDomain::parse(&stored.trust_domain).is_ok());
    assert!(stored.endpoint_url.starts_with("https://") && stored.endpoint_url.is_ascii());
    let Some(bundle) = draft.bundle else { return };
    assert_eq!(bundle.trust_domain, stored.trust_domain);
    for root in bundle.x509_authorities {
        assert!(X509Authority::new(root.certificate, false).is_ok());
    }
    for key in bundle.jwt_authorities {
        let read = JwtAuthority::new(&key.public_key, key.key_id, key.expires_at, false);
        assert!(read.is_ok());
    }
}

/// The parsers of SSH, TPM and cloud evidence accept no trailing bytes and no unsigned document.
pub fn node_evidence(data: &[u8]) {
    chancery_attest::parsers::accepting(data);
}

/// An x509pop payload has certificates within the limits, or is rejected.
pub fn attestation_payload(data: &[u8]) {
    let settings = Settings {
        agent_path_template: None,
        max_intermediates: 2,
        max_rsa_key_size: 4_096,
        verify_client_ip: false,
    };
    if let Ok((leaf, intermediates)) = read_payload(data, &settings) {
        assert!(intermediates.len() <= 2);
        let sizes = intermediates
            .iter()
            .chain([&leaf])
            .map(|c| c.key().rsa_bits());
        assert!(sizes.flatten().all(|bits| bits <= 4_096));
    }
}

/// A challenge response parses to the same value after it is written again as Go writes it.
pub fn challenge_response(data: &[u8]) {
    let Ok(response) = wire::read_response(data) else {
        return;
    };
    let text = |bytes: &[u8]| STANDARD.encode(bytes);
    let rsa = response.rsa.as_ref().map_or_else(
        || "null".to_owned(),
        |r| {
            format!(
                r#"{{"nonce":"{}","signature":"{}"}}"#,
                text(&r.nonce),
                text(&r.signature)
            )
        },
    );
    let ecdsa = response.ecdsa.as_ref().map_or_else(
        || "null".to_owned(),
        |e| {
            format!(
                r#"{{"nonce":"{}","r":"{}","s":"{}"}}"#,
                text(&e.nonce),
                text(&e.r),
                text(&e.s)
            )
        },
    );
    let written = format!(r#"{{"rsa_signature":{rsa},"ecdsa_signature":{ecdsa}}}"#);
    assert_eq!(wire::read_response(written.as_bytes()), Ok(response));
}

/// A template that parses gives the same bounded result each time, or the same error.
pub fn path_template(data: &[u8]) {
    static LEAF: OnceLock<Certificate> = OnceLock::new();
    let Ok(source) = from_utf8(data) else { return };
    let Ok(template) = Template::parse(source) else {
        return;
    };
    let leaf = LEAF.get_or_init(|| {
        let der = include_bytes!("../corpus/pki_certificate/names");
        Certificate::parse(der).expect("the corpus holds a certificate")
    });
    let data = Data {
        certificate: leaf,
        plugin_name: "x509pop",
        fingerprint: leaf.fingerprint(),
        serial_number_hex: "01".into(),
        trust_domain: "example.org",
        svid_path_trimmed: "host/1".into(),
        uri_san_selectors: BTreeMap::from([("rack".into(), "7".into())]),
    };
    let first = template.render(&data);
    assert!(
        first
            .as_ref()
            .is_ok_and(|path| path.len() <= OUTPUT_BYTES_MAX)
            || first.is_err()
    );
    assert_eq!(template.render(&data), first);
}

/// A PROXY header is parsed the same with and without data after it, and a truncated header asks
/// for more bytes, but never for more than the header has.
pub fn proxy_header(data: &[u8]) {
    let Ok(Parsed::Whole(header)) = parse(data) else {
        return;
    };
    let length = header.length;
    assert!(length <= data.len() && length <= HEADER_BYTES_MAX);
    for end in 0..length {
        match parse(&data[..end]) {
            Ok(Parsed::More(more)) => assert!(more > 0 && end + more <= length),
            other => panic!("{end} of {length} bytes: {other:?}"),
        }
    }
    assert_eq!(parse(&data[..length]), Ok(Parsed::Whole(header)));
    if let Some(client) = header.client {
        let version = if client.is_ipv4() { "TCP4" } else { "TCP6" };
        let (ip, port) = (client.ip(), client.port());
        let line = format!("PROXY {version} {ip} {ip} {port} {port}\r\n");
        let again = parse(line.as_bytes());
        assert!(matches!(again, Ok(Parsed::Whole(h)) if h.client == Some(client)));
    }
}

/// A `k8s_psat` payload is complete or refused, and no entry of the registrar outlives its objects.
pub fn k8s_objects(data: &[u8]) {
    if let Ok(payload) = chancery_attest::k8s_psat::Payload::parse(data) {
        assert!(!payload.cluster.is_empty() && !payload.token.is_empty());
    }
    chancery_registrar::fuzz(data);
}
