//! What the built-in attestors can report, and so which selectors of an entry can never match.

use std::collections::BTreeMap;

/// What the selectors of an entry are compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Processes.
    Workload,
    /// Agents: the entry is a node alias.
    Node,
}

/// The built-in workload attestors with their keys.
const WORKLOAD_KEYS: [(&str, &str); 4] = [
    (
        "unix",
        "uid user gid group supplementary_gid supplementary_group path sha256",
    ),
    (
        "k8s",
        "ns sa container-image container-name node-name pod-label pod-owner pod-owner-uid pod-uid pod-name \
         pod-image pod-image-count pod-init-image pod-init-image-count",
    ),
    ("docker", "label env image_id image_config_digest"),
    ("systemd", "id fragment_path"),
];
/// The built-in node attestors.
const NODE_TYPES: &str =
    "aws_iid azure_imds azure_msi gcp_iit http_challenge k8s_psat sshpop tpm_devid x509pop";
/// How the selectors of `x509pop` begin.
const X509POP_KEYS: [&str; 4] = ["subject:cn:", "ca:fingerprint:", "serialnumber:", "san:"];
/// The types of systemd units that have processes.
const UNIT_TYPES: &str = "service scope slice socket mount swap";
/// Keys of which a process has one value.
const SINGLE_KEYS: &str = "unix:uid unix:user unix:gid unix:group unix:path unix:sha256 k8s:ns k8s:sa \
    k8s:container-name k8s:node-name k8s:pod-uid k8s:pod-name k8s:pod-image-count k8s:pod-init-image-count \
    systemd:id systemd:fragment_path docker:image_id docker:image_config_digest";
/// Keys whose values may have any character.
const FREE_KEYS: &str = "docker:label docker:env";

/// Why an entry with these selectors, each as `type:value`, can never match: one sentence for each cause.
/// Selectors of external plugins get no warning; see [`unknown_type`].
#[must_use]
pub fn warnings(selectors: &[String], subject: Subject) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut single = BTreeMap::new();
    for selector in selectors {
        let key = key_of(selector);
        let first = *single.entry(key).or_insert(selector);
        let cause = match cause(selector, subject) {
            None if first != selector && has(SINGLE_KEYS, key) => Some(format!(
                "the entry also needs {first}, and a process must have all selectors; create one entry for each"
            )),
            cause => cause,
        };
        let shown = without_secrets(selector);
        warnings.extend(cause.map(|cause| format!("selector {shown:?} can never match: {cause}")));
    }
    warnings
}

/// The beginning of a selector by which it excludes others: no process has two selectors with the same result. That is
/// the whole selector if a process can have several of its kind, or if a plugin reports it.
#[must_use]
pub fn exclusive_key(selector: &str) -> &str {
    let key = key_of(selector);
    let value = selector.get(key.len() + 1..).unwrap_or_default();
    let with_name = |separator: char| {
        let end = value.find(separator);
        end.map_or(selector, |end| &selector[..key.len() + 1 + end])
    };
    let is_digest = || value.contains("sha256:") || value.bytes().all(|b| b.is_ascii_hexdigit());
    match key {
        "docker:label" | "k8s:pod-label" | "k8s:ns-label" => with_name(':'),
        "docker:env" => with_name('='),
        // A container has this selector twice: with the name of its image, and with its digest.
        "k8s:container-image" if !is_digest() => key,
        _ if has(SINGLE_KEYS, key) => key,
        _ => selector,
    }
}

/// The warning for a selector whose type no built-in attestor has.
#[must_use]
pub fn unknown_type(kind: &str) -> Option<String> {
    let lower = kind.trim().to_lowercase();
    (!is_built_in(&lower) && !has("spiffe_id chancery token", &lower)).then(|| {
        format!("no built-in attestor has the selector type {kind:?}, so it matches only with a plugin of that name")
    })
}

fn is_built_in(kind: &str) -> bool {
    has(NODE_TYPES, kind) || WORKLOAD_KEYS.iter().any(|(name, _)| *name == kind)
}

fn cause(selector: &str, subject: Subject) -> Option<String> {
    let (kind, rest) = selector.split_once(':')?;
    let (key, value) = rest.split_once(':').unwrap_or((rest, ""));
    let lower = kind.trim().to_lowercase();
    let keys = WORKLOAD_KEYS.iter().find(|(name, _)| *name == lower);
    if keys.is_none() && !has(NODE_TYPES, &lower) {
        return None;
    }
    let is_selector = |word: &str| {
        word.split_once(':')
            .is_some_and(|(kind, rest)| is_built_in(kind) && rest.contains(':'))
    };
    if rest.split([' ', ',']).skip(1).any(is_selector) {
        return Some("it is two selectors in one; give each its own list item or flag".into());
    }
    let keys = match (keys, subject) {
        _ if kind != lower => return Some(format!("its type must be written {lower}")),
        (None, Subject::Node)
            if kind == "x509pop" && !X509POP_KEYS.iter().any(|key| rest.starts_with(key)) =>
        {
            return Some(format!("after x509pop: it needs one of {X509POP_KEYS:?}"));
        }
        (None, Subject::Node) => return None,
        (None, Subject::Workload) => {
            return Some(
                "it describes an agent; use it in a node entry, and make that the parent".into(),
            );
        }
        (Some(_), Subject::Node) => {
            return Some("it describes a process, but a node entry is compared with agents".into());
        }
        (Some((_, keys)), Subject::Workload) => keys,
    };
    // SPIRE's agent can also report image signatures and the labels of namespaces.
    if key.starts_with("image-") || key == "ns-label" {
        return None;
    }
    if !has(keys, key) {
        let distance = |known: &&str| {
            strsim::damerau_levenshtein(known, &key.chars().take(40).collect::<String>())
        };
        let similar = keys.split(' ').min_by_key(distance).unwrap_or_default();
        return Some(format!(
            "the {kind} attestor has no key {key:?}; the most similar one is {similar}"
        ));
    }
    value_cause(key_of(selector), value).map(str::to_owned)
}

fn value_cause(key: &str, value: &str) -> Option<&'static str> {
    let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    Some(match key {
        _ if value.is_empty() => "it has no value",
        _ if has(FREE_KEYS, key) => return None,
        _ if value.contains('*') => "selectors are compared exactly, and have no wildcards",
        _ if value != value.trim() => "it begins or ends with a space",
        "unix:uid" | "unix:gid" | "unix:supplementary_gid"
            if !value
                .parse::<u32>()
                .is_ok_and(|number| number.to_string() == value) =>
        {
            "it needs a decimal number; for a name use unix:user or unix:group"
        }
        "unix:user" | "unix:group" | "unix:supplementary_group" if value.parse::<u32>().is_ok() => {
            "it needs a name; unless the name is this number, use unix:uid, unix:gid or unix:supplementary_gid"
        }
        "systemd:id"
            if !value
                .rsplit_once('.')
                .is_some_and(|(_, kind)| has(UNIT_TYPES, kind)) =>
        {
            "it needs the full name of a unit with processes, such as nginx.service"
        }
        "unix:path" if !value.starts_with('/') => "it needs an absolute path",
        "unix:sha256" if value.len() != 64 || !value.bytes().all(is_hex) => {
            "it needs 64 hexadecimal digits in lower case"
        }
        "k8s:pod-label" if !value.contains(':') => "write it as k8s:pod-label:NAME:VALUE",
        _ => return None,
    })
}

fn has(words: &str, word: &str) -> bool {
    words.split(' ').any(|known| known == word)
}

/// The type and the key of a selector, such as `unix:uid`.
pub(crate) fn key_of(selector: &str) -> &str {
    let second = selector.match_indices(':').nth(1);
    second.map_or(selector, |(at, _)| &selector[..at])
}

/// Whether a selector has the value of an environment variable. Those often contain passwords.
#[must_use]
pub fn is_secret(selector: &str) -> bool {
    selector.starts_with("docker:env:") && selector.contains('=')
}

/// A selector for logs and reports.
#[must_use]
pub fn without_secrets(selector: &str) -> String {
    match selector.split_once('=') {
        Some((name, _)) if is_secret(selector) => format!("{name}=(hidden)"),
        _ => selector.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of(selectors: &[&str], subject: Subject) -> String {
        let selectors: Vec<_> = selectors.iter().map(|s| (*s).to_owned()).collect();
        warnings(&selectors, subject).join("\n")
    }

    #[test]
    fn warnings_impossible_selector_names_the_cause() {
        for (selector, cause) in [
            ("unix:uid:*", "no wildcards"),
            ("unix:uid:alice", "unix:user"),
            ("unix:uid:007", "decimal number"),
            ("unix:user:33", "unix:uid"),
            ("systemd:id:nginx", "nginx.service"),
            ("unix:uid", "no value"),
            ("unix:udi:1", "similar one is uid"),
            ("Unix:uid:1", "written unix"),
            ("unix:user:alice ", "space"),
            ("unix:path:bin/web", "absolute"),
            ("unix:sha256:ABC", "64 hexadecimal"),
            ("k8s:pod-label:app=web", "NAME:VALUE"),
            ("k8s_psat:cluster:prod", "describes an agent"),
        ] {
            let warning = of(&[selector], Subject::Workload);
            assert!(warning.contains(cause), "{selector}: {warning}");
        }
        for selector in ["x509pop:ca:cn:fleet", "x509pop:subject:CN:web"] {
            assert!(of(&[selector], Subject::Node).contains("subject:cn:"));
        }
        assert!(of(&["unix:uid:1"], Subject::Node).contains("describes a process"));
        assert!(
            of(&["unix:uid:1", "unix:uid:2"], Subject::Workload).contains("one entry for each")
        );
    }

    #[test]
    fn exclusive_key_is_equal_if_no_process_has_both() {
        for (kind, a, b, excludes) in [
            ("unix", "uid:1", "uid:2", true),
            ("unix", "uid:1", "gid:2", false),
            ("unix", "supplementary_gid:1", "supplementary_gid:2", false),
            ("k8s", "pod-label:app:web", "pod-label:app:db", true),
            ("k8s", "pod-label:app:web", "pod-label:tier:db", false),
            ("k8s", "container-image:web:1", "container-image:db:1", true),
            (
                "k8s",
                "container-image:web:1",
                "container-image:web@sha256:01",
                false,
            ),
            ("docker", "env:A=1:2", "env:A=2", true),
            ("docker", "env:A=1", "env:B=1", false),
            ("plugin", "uid:1", "uid:2", false),
        ] {
            let [a, b] = [a, b].map(|value| format!("{kind}:{value}"));
            assert_eq!(exclusive_key(&a) == exclusive_key(&b), excludes, "{a} {b}");
        }
    }

    #[test]
    fn warnings_possible_selectors_are_empty() {
        let selectors = [
            "unix:uid:0",
            "unix:supplementary_gid:1",
            "unix:supplementary_gid:2",
            "k8s:pod-label:app:web",
            "k8s:image-signature:verified",
            "docker:env:PATTERN=*",
            "systemd:id:web.service",
            "own_plugin:any:*",
        ];
        assert_eq!(of(&selectors, Subject::Workload), "");
        assert_eq!(of(&["x509pop:subject:cn:*.example.org"], Subject::Node), "");
    }

    proptest! {
        #[test]
        fn warnings_any_selector_has_at_most_one_line(selector in "(unix|k8s|docker|é)?:?(uid|env|é)?:?[ -~é\n]{0,12}") {
            prop_assert!(of(&[&selector], Subject::Workload).lines().count() <= 1);
        }
    }
}
