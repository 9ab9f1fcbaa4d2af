use chancery_api::chancery::set::v1::object::Object as Message;
use chancery_api::spire::api::types::Bundle;
use proptest::prelude::*;

use super::*;
use crate::fields::fields_of;

/// Every field of every kind, as `export` writes it.
const EVERYTHING: &str = r#"set: all

departments:
  - name: pay
    prefix: /pay
    trust_domain: pay.example.org
    dns_suffixes:
      - pay.example.org
    allowed_parents:
      - /hosts
    federates_with:
      - other.org
    max_ttl: 1h30m
    max_entries: 1
    max_agents: 2
    max_signatures_per_second: 3
    required_selectors:
      - k8s:ns:shop
    agents:
      - /spire/agent/x509pop/shop
    max_token_ttl: 1h
    max_changes_per_hour: 9
    allows_downstream: true
    any_process: true
    allowed_namespaces:
      - pay
    allowed_claims:
      - "groups=pay-*"
    allowed_subject_fields:
      - "OU=pay"
    allowed_ip_ranges:
      - "10.1.0.0/16"

federations:
  - trust_domain: other.org
    bundle_endpoint_url: https://other.org:8443
    bundle_endpoint_profile: https_spiffe
    endpoint_spiffe_id: spiffe://other.org/spire/server

swarms:
  - name: research
    prefix: /swarm/r
    minters:
      - spiffe://example.org/boss
    kinds:
      - jwt
      - wag
    ttl: 1m
    lifetime: 2m
    max_live: 4
    rate: 5
    depth: 6
    audiences:
      - a
    resources:
      - b
    scopes:
      - c
    require_bound_proofs: true
    user_issuer: https://id.example.org
    user_audience: agents
    user_claim: oid
    user_scopes:
      - publish

role_bindings:
  - role: viewer
    subject: "group:all staff"
    department: "*"

entries:
  - name: hosts
    spiffe_id: /hosts
    node: true
    selectors:
      - x509pop:ca:cn:fleet
  - name: web
    spiffe_id: spiffe://example.org/web
    parent_id: /hosts
    selectors:
      - unix:uid:1000
    dns_names:
      - web.example.org
    ip_addresses:
      - "10.1.0.1"
    subject:
      - "OU=pay"
    claims:
      groups: ["pay-eu","null"]
      https://aws.amazon.com/tags: {"principal_tags":{"team":["pay"]}}
      policy: readonly
    federates_with:
      - other.org
    x509_svid_ttl: 1h
    jwt_svid_ttl: 5m
    wit_svid_ttl: 7s
    expires_at: "2030-01-31T12:00:00Z"
    hint: "null"
    admin: true
    downstream: true
    store_svid: true
    disable_x509_svid_prefetch: true
    jwt_svid_include_jti: true
"#;

fn read_all(files: &[(&str, &[u8])]) -> Manifest {
    let read_bundle = |trust_domain: &str, text: &str| match text {
        "good" => Ok(Bundle {
            trust_domain: trust_domain.into(),
            ..Bundle::default()
        }),
        _ => Err("it is bad".to_owned()),
    };
    let mut reader = Reader::new(&read_bundle);
    files
        .iter()
        .for_each(|(name, bytes)| reader.read(name, bytes));
    reader.finish()
}

fn problems(text: &str) -> Vec<String> {
    let problems = read_all(&[("a.yaml", text.as_bytes())]).problems;
    problems.iter().map(ToString::to_string).collect()
}

fn rewritten(bytes: &[u8], form: Form) -> String {
    let manifest = read_all(&[("a.yaml", bytes)]);
    assert_eq!(manifest.problems, []);
    write::whole(&manifest, form)
}

#[test]
fn write_every_field_gives_the_text_that_was_read() {
    for field in KINDS
        .into_iter()
        .flat_map(fields_of)
        .filter(|field| field.name != "bundle")
    {
        assert!(
            EVERYTHING.contains(&format!(" {}:", field.name)),
            "{}",
            field.name
        );
    }
    assert_eq!(rewritten(EVERYTHING.as_bytes(), Form::Yaml), EVERYTHING);
    let json = rewritten(EVERYTHING.as_bytes(), Form::Json);
    let indented = format!(
        "{:#}",
        serde_json::from_str::<serde_json::Value>(&json).unwrap()
    );
    for json in [json, indented.replace("  ", "\t")] {
        assert_eq!(rewritten(json.as_bytes(), Form::Yaml), EVERYTHING);
    }
}

#[test]
fn read_files_as_people_save_them_gives_the_same_set() {
    let utf_16 = format!("\u{feff}{EVERYTHING}")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    let variants: [Vec<u8>; 7] = [
        format!("\u{feff}{EVERYTHING}").into(),
        utf_16,
        EVERYTHING.replace('\n', "\r\n").into(),
        EVERYTHING.replace('\n', "  # note\n").into(),
        format!("# head\n---\n{EVERYTHING}...\n---\n").into(),
        EVERYTHING
            .replace("spiffe_id", "spiffeID")
            .replace("entries:\n", "Entries:\n")
            .replace("true", "True")
            .into(),
        EVERYTHING
            .replace("1h30m", "5400")
            .replace("\"2030-01-31T12:00:00Z\"", "2030-01-31 13:00:00+01:00")
            .into(),
    ];
    for bytes in variants {
        assert_eq!(rewritten(&bytes, Form::Yaml), EVERYTHING);
    }
}

#[test]
fn read_small_file_that_expands_fails_at_a_limit() {
    let list = |count, item: &dyn Fn(usize) -> String| (0..count).map(item).collect::<String>();
    let long = "k".repeat(200_000);
    let numbers = list(3_000, &|n| format!("{n},"));
    let fields = list(250, &|n| format!("k{n}: x,"));
    let entry = "spiffe_id: /a, parent_id: /h, selectors: 'unix:uid:1'";
    let cases = [
        (
            format!("$schema:\n- &m {{? {long} : x}}\n"),
            "- {<<: *m}\n".repeat(20_000),
            "longer than 1024 bytes",
        ),
        (
            format!("$schema:\n- &m {{{fields}}}\n"),
            "- {<<: *m}\n".repeat(20_000),
            "merges more than",
        ),
        (
            "$schema:\n- &a0 [x]\n".to_owned(),
            list(200_000, &|n| format!("- &a{} [*a{n}]\n", n + 1)),
            "nested more than 16",
        ),
        (
            format!("entries:\n- &e {{name: 'a${{each}}', for_each: [{numbers}], {entry}}}\n"),
            "- *e\n".repeat(3_000),
            "MiB of memory",
        ),
        (
            format!("$schema: &t '${{{long}}}'\n"),
            format!(
                "entries:\n- {{for_each: [1], selectors: [{}]}}",
                "*t, ".repeat(20_000)
            ),
            "MiB of memory",
        ),
        (
            format!("entries: &l [{numbers}]\n"),
            "entries: *l\n".repeat(3_000),
            "MiB of memory",
        ),
    ];
    for (head, rest, expected) in cases {
        let mut reader = Reader::new(&|_, _| Err(String::new()));
        reader.memory_left = 1 << 20;
        reader.read("a.yaml", format!("set: s\n{head}{rest}").as_bytes());
        let problems = reader.finish().problems;
        assert!(
            problems
                .iter()
                .any(|problem| problem.message.contains(expected)),
            "{expected}: {problems:?}"
        );
    }
}

#[test]
fn read_for_each_and_merges_expand_in_order() {
    let text = "set: shop
entries:
  - &base
    for_each: [{app: web, uid: 1}, {app: db, uid: 2}]
    name: shop.${each.app}
    spiffe_id: /shop/${each.app}
    parent_id: /hosts
    selectors: unix:uid:${each.uid}
    hint: $${each} costs $5
  - <<: *base
    for_each: [7]
    name: n${each}
    spiffe_id: /n
    selectors: ['a:${each}']
";
    let manifest = read_all(&[("a.yaml", text.as_bytes())]);
    assert_eq!(manifest.problems, []);
    let entries =
        manifest.sets["shop"]
            .objects
            .iter()
            .map(|declared| match &declared.object.object {
                Some(Message::Entry(entry)) => {
                    format!("{} {} {}", entry.id, entry.selectors[0].value, entry.hint)
                }
                other => panic!("{other:?}"),
            });
    let expected = ["shop.web uid:1", "shop.db uid:2", "n7 7"]
        .map(|start| format!("{start} ${{each}} costs $5"));
    assert_eq!(entries.collect::<Vec<_>>(), expected);
}

#[test]
fn read_many_mistakes_names_file_line_and_field_of_each() {
    let text = "set: shop
entrys: []
entries:
  - name: web
    spiffe_id: spiffe://example.org/web/
    parent_id: /hosts
    selectors:
      - unix
      - unix:uid: 1000
    x509_svid_ttl: soon
    dns: [a]
  - for_each: [a, b]
    name: ${each.app}
    spiffe_id: /x
    selectors: [a:b]
  - {name: db, spiffe_id: /db, selectors: [a:b]}
role_bindings:
  - {role: boss, subject: user:a}
federations:
  - {trust_domain: b.org, bundle_endpoint_url: x, bundle_endpoint_profile: https_web, bundle: bad}
";
    let expected = [
        "a.yaml:2: entrys: unknown field; did you mean entries?",
        "a.yaml:5: entry web: spiffe_id: \"spiffe://example.org/web/\" is not",
        "a.yaml:8: entry web: selectors: \"unix\" is not a selector",
        "a.yaml:9: entry web: selectors: it must be text",
        "a.yaml:10: entry web: x509_svid_ttl: it must be a number of seconds",
        "a.yaml:11: entry web: dns: unknown field; did you mean dns_names?",
        "a.yaml:13: entry: name: the item of for_each in line 12 has no fields",
        "a.yaml:16: entry db: parent_id: it is required",
        "a.yaml:18: role_binding user:a: department: it is required",
        "a.yaml:18: role_binding user:a: role: it must be one of",
        "a.yaml:20: federation b.org: bundle: it is bad",
    ];
    let found = problems(text);
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (found, expected) in found.iter().zip(expected) {
        assert!(found.starts_with(expected), "{found}");
    }
}

#[test]
fn read_broken_file_names_the_cause() {
    let nested = format!("set: a\nentries: [{}]", "[".repeat(100));
    for (text, cause) in [
        ("entries: []", "a.yaml:1: set: it is required"),
        ("set: Shop", "a.yaml:1: set: it must have"),
        ("set: a\nset: b", "a.yaml:2: set: it is there twice"),
        (
            "set: a\nentries:\n\t- name: a",
            "a.yaml:3: this is not valid YAML",
        ),
        (
            "{\"set\": \"a\",\n \"entries\": [",
            "this is not valid YAML or JSON",
        ),
        (
            "set: a\nentries:\n  name: a",
            "a.yaml:3: entries: it must be a list",
        ),
        ("set: !vault a", "a.yaml:1: the tag !vault"),
        ("set: a\n\0entries: []", "a.yaml:2: the file is not UTF-8"),
        ("just text", "a set must begin with"),
        (&nested, "a.yaml:2: "),
    ] {
        let found = problems(text).join("\n");
        assert!(found.contains(cause), "{text}: {found}");
    }
    let latin_1 = read_all(&[("a.yaml", b"set: a\n# caf\xe9")]).problems;
    assert_eq!(
        latin_1[0].to_string(),
        "a.yaml:2: the file is not UTF-8; save it as UTF-8"
    );
}

#[test]
fn finish_name_in_two_files_names_both() {
    let file = |set| format!("set: {set}\nswarms:\n  - name: research\n");
    let manifest = read_all(&[
        ("a.yaml", file("a").as_bytes()),
        ("b.yaml", file("b").as_bytes()),
    ]);
    let found: Vec<_> = manifest.problems.iter().map(ToString::to_string).collect();
    assert_eq!(
        found,
        ["b.yaml:3: swarm research: name: it is also declared at a.yaml:3"]
    );
}

#[test]
fn changed_fields_of_two_objects_has_only_the_differences() {
    let object = |text: &str| {
        let mut manifest = read_all(&[("a.yaml", format!("set: a\nswarms: [{text}]").as_bytes())]);
        manifest.sets.remove("a").unwrap().objects.remove(0).object
    };
    let changed = changed_fields(
        Some(&object("{name: a, ttl: 60, rate: 1}")),
        Some(&object("{name: a, ttl: 2m}")),
    );
    let changed: Vec<_> = changed
        .iter()
        .map(|f| format!("{} {} {}", f.name, f.before, f.after))
        .collect();
    assert_eq!(changed, ["ttl \"1m\" \"2m\"", "rate 1 null"]);
}

#[test]
fn read_claims_expands_placeholders_and_names_the_line_of_a_mistake() {
    let file = |claims: &str| {
        format!(
            "set: s\nentries:\n  - name: a\n    for_each: [eu]\n    spiffe_id: /a\n    parent_id: /p\n    \
             selectors: a:b\n    claims:\n      {claims}\n"
        )
    };
    let written = rewritten(
        file("groups:\n        - pay-${each}").as_bytes(),
        Form::Yaml,
    );
    assert!(written.contains("groups: [\"pay-eu\"]"), "{written}");
    let wide = |name: &str| [name; 40].join(",");
    let bomb = format!(
        "a: [&x [{}], &y [{}], &z [{}], [{}]]",
        wide("v"),
        wide("*x"),
        wide("*y"),
        wide("*z")
    );
    for (claims, expected) in [
        (
            "sub: other",
            "a.yaml:9: entry a: claims: sub: the server sets",
        ),
        ("- a=b", "a.yaml:8: entry a: claims: it must be a mapping"),
        (
            bomb.as_str(),
            "a.yaml:9: entry a: claims: a: the claims of an entry may have at most",
        ),
    ] {
        let found = problems(&file(claims));
        assert!(
            found.len() == 1 && found[0].starts_with(expected),
            "{found:?}"
        );
    }
}

#[test]
fn schema_equals_the_published_one() {
    chancery_base::golden::check_file("docs/reference/set.schema.json", &schema());
}

proptest! {
    #[test]
    fn write_any_hint_is_read_again(hint in "\\PC{1,12}|[\\x00-\\xa0\u{2028}\u{feff}]{1,6}|null|1h|a:") {
        let mut manifest = read_all(&[("a.yaml", EVERYTHING.as_bytes())]);
        let objects = &mut manifest.sets.get_mut("all").unwrap().objects;
        let object = &mut objects.last_mut().unwrap().object;
        if let Some(Message::Entry(entry)) = &mut object.object {
            entry.hint = hint;
        }
        let object = object.clone();
        for form in [Form::Yaml, Form::Json] {
            let again = read_all(&[("a.yaml", write::whole(&manifest, form).as_bytes())]);
            prop_assert_eq!(&again.sets["all"].objects.last().unwrap().object, &object);
        }
    }

    #[test]
    fn read_damaged_file_never_panics(at in 0..EVERYTHING.len(), cut in 0usize..40, text in "[-:&*!\\[\\]{}$\"'<, \na1]{0,6}") {
        let end = (at + cut).min(EVERYTHING.len());
        read_as_input(format!("{}{text}{}", &EVERYTHING[..at], &EVERYTHING[end..]).as_bytes());
    }
}
