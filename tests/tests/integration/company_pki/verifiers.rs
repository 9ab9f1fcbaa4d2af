//! Chancery's verdict on company CAs, beside those of OpenSSL, Go and Java.
//!
//! OpenSSL creates all certificates, with the extensions that AD CS, EJBCA and `openssl ca` write.

use anyhow::ensure;
use chancery_identity::pem;
use chancery_identity::pki::{Certificate, ChainLimits, Verifier, defect};
use chancery_tests::cluster::root;

use super::shell;

/// Extensions of the root, and of the issuing CA above the authority.
#[rustfmt::skip]
const CAS: &[(&str, &str)] = &[
    ("", ""),
    // AD CS: template name, CA version and a policy; then with qualified subordination.
    ("", "1.3.6.1.4.1.311.20.2=ASN1:BMP:SubCA\n1.3.6.1.4.1.311.21.1=ASN1:INT:0\ncertificatePolicies=2.5.29.32.0"),
    ("", "nameConstraints=critical,permitted;DNS:example.org,permitted;DNS:.example.org,permitted;URI:example.org"),
    // EJBCA: technically constrained.
    ("", "extendedKeyUsage=serverAuth,clientAuth\nnameConstraints=permitted;DNS:example.org,excluded;IP:0.0.0.0/0.0.0.0"),
    ("", "nameConstraints=permitted;dirName:name\n[name]\nO=Example"),
    ("", "nameConstraints=permitted;dirName:name\n[name]\nC=us"),
    ("", "nameConstraints=excluded;dirName:name\n[name]\nC=US\nO=SPIFFE"),
    ("", "basicConstraints=critical,CA:TRUE,pathlen:0"),
    ("", "basicConstraints=critical,CA:TRUE,pathlen:1"),
    ("basicConstraints=critical,CA:TRUE,pathlen:1", ""),
    ("basicConstraints=critical,CA:TRUE,pathlen:2", ""),
    ("", "nameConstraints=critical,permitted;DNS:other.org"),
    ("", "nameConstraints=critical,excluded;DNS:web.example.org"),
    ("nameConstraints=critical,permitted;DNS:other.org", ""),
    ("", "nameConstraints=critical,permitted;URI:org"),
    ("", "nameConstraints=critical,permitted;URI:.org"),
    ("", "nameConstraints=critical,permitted;URI:.example.org"),
    ("", "nameConstraints=critical,excluded;URI:org"),
    ("", "extendedKeyUsage=serverAuth"),
    ("", "extendedKeyUsage=clientAuth"),
    ("", "extendedKeyUsage=anyExtendedKeyUsage"),
    ("extendedKeyUsage=serverAuth", ""),
];

/// Extensions and options of an issuing CA that Go refuses by itself, and the word that names the cause.
#[rustfmt::skip]
const DEFECTS: &[(&str, &str, &str)] = &[
    ("", "-sha1", "SHA-1"),
    ("", "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max", "salt"),
    ("nameConstraints=critical,DER:3008a0063004a4023000", "", "directory"),
    ("nameConstraints=critical,DER:3006a00430028700", "", "IP"),
];

const CREATE: &str = r#"
new() { printf '[x]\n%s\n' "$4" > $1.cnf
    openssl req -x509 -key ../$1.key -out $1.pem -subj "$3" -config $1.cnf -extensions x ${2:+-CA $2.pem -CAkey ../$2.key} ${5:-}; }
ca=$'basicConstraints=critical,CA:TRUE\nkeyUsage=critical,keyCertSign,cRLSign\n'
new root '' '/CN=Root CA' "$ca$ROOT"
new issuing root '/CN=Issuing CA' "$ca$ISSUING" "$OPTIONS"
new authority issuing "/C=US/O=SPIFFE$NAME" "${ca}subjectAltName=URI:spiffe://example.org"
new leaf authority /C=US/O=SPIRE $'extendedKeyUsage=serverAuth,clientAuth\nsubjectAltName=URI:spiffe://example.org/web,DNS:web.example.org'
cat leaf.pem authority.pem issuing.pem > svid.pem
"#;

#[test]
fn chain_limits_agree_with_openssl_go_and_java() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    shell(
        dir,
        "openssl genrsa -out root.key; ca issuing; ca authority; ca leaf",
    )?;
    let rows: Vec<_> = CAS
        .iter()
        .map(|(root, issuing)| [*root, issuing, "", "", ""])
        .chain([[
            "",
            "nameConstraints=permitted;DNS:example.org",
            "",
            "/CN=Chancery",
            "",
        ]])
        .chain(
            DEFECTS
                .iter()
                .map(|(issuing, options, cause)| ["", issuing, options, "", cause]),
        )
        .collect();
    for (at, [root, issuing, options, name, _]) in rows.iter().enumerate() {
        shell(
            dir,
            &format!(
                "mkdir {at}; cd {at}; ROOT='{root}' ISSUING='{issuing}' OPTIONS='{options}' NAME='{name}'{CREATE}"
            ),
        )?;
    }
    chancery_tests::go::build("tests/interop/pki", &dir.join("go"))?;
    let accepts = |program: &str| -> anyhow::Result<Vec<bool>> {
        let said = shell(dir, &format!("{program} {{0..{}}}", rows.len() - 1))?;
        Ok(said.lines().filter_map(|line| line.parse().ok()).collect())
    };
    let (go, java) = (
        accepts("./go")?,
        accepts(&format!(
            "java {}/tests/interop/pki/Verify.java",
            root().display()
        ))?,
    );
    let mut differences = Vec::new();
    for (at, row @ [.., cause]) in rows.iter().enumerate() {
        let chain =
            pem::certificates(shell(dir, &format!("cat {at}/svid.pem {at}/root.pem"))?.as_bytes())?;
        if !cause.is_empty() {
            ensure!(
                !go[at] && defect(&chain[2].der).is_some_and(|why| why.contains(cause)),
                "{row:?}"
            );
            continue;
        }
        let limits = ChainLimits::new(chain[1..3].iter().map(|c| &c.der), Some(&chain[3].der));
        let mut found = limits.check_svids(
            "example.org",
            Certificate::parse(&chain[0].der)?.subject_der(),
        );
        found.extend(limits.check_dns_name("web.example.org"));
        let ours = [Verifier::OpenSsl, Verifier::Go, Verifier::Java]
            .map(|verifier| !found.iter().any(|o| o.is_of(verifier)));
        let theirs = [
            shell(dir, &format!("cd {at}; verify svid.pem")).is_ok(),
            go[at],
            java[at],
        ];
        if ours != theirs {
            differences.push(format!("{row:?}: we expect {ours:?}, they say {theirs:?}"));
        }
    }
    ensure!(differences.is_empty(), "{differences:#?}");
    Ok(())
}
