//! Checks what `hsm check` and `hsm bench` print about a SoftHSM token.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context as _, ensure};
use chancery_hsm::{
    KeyId, KeyRef, KeySpec, KeyType, Pkcs11Config, Pkcs11Signer, Signer as _, TokenSelector,
};
use chancery_tests::cluster::{bin_dir, softhsm_module, text};

const PIN: &str = "canary-4711";
/// Chancery's key IDs have 16 bytes; any other length belongs to another program.
const ID: &str = "000102030405060708090a0b0c0d0e0f";
/// Makes a child process create a key; its module reads `SOFTHSM2_CONF` when it is loaded.
const MAKE_KEY: &str = "CHANCERY_TEST_MAKE_KEY";

/// A configuration and its module's tokens.
struct Fixture {
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let fixture = Self { dir };
        fs::create_dir(fixture.path("tokens"))?;
        let conf = format!(
            "directories.tokendir = {}\nobjectstore.backend = file\nlog.level = ERROR\n",
            fixture.path("tokens").display()
        );
        fs::write(fixture.path("softhsm2.conf"), conf)?;
        fixture.pin(PIN, 0o600)?;
        fixture.configure(&format!(
            "backend = \"pkcs11\"\n[keys.pkcs11]\nmodule = \"{}\"\ntoken_label = \"ca\"\npin_file = \"{}\"\n",
            softhsm_module()?.display(),
            fixture.path("pin").display()
        ))?;
        Ok(fixture)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn configure(&self, keys: &str) -> anyhow::Result<()> {
        let data = self.path("data");
        let config = format!(
            "trust_domain = \"example.org\"\ndata_dir = \"{}\"\n[api]\naddress = \"127.0.0.1:8081\"\n[keys]\n{keys}",
            data.display()
        );
        Ok(fs::write(self.path("chancery.toml"), config)?)
    }

    fn pin(&self, pin: &str, mode: u32) -> anyhow::Result<()> {
        fs::write(self.path("pin"), pin)?;
        Ok(fs::set_permissions(
            self.path("pin"),
            Permissions::from_mode(mode),
        )?)
    }

    fn run(&self, command: &mut Command) -> anyhow::Result<Output> {
        let command = command.env("SOFTHSM2_CONF", self.path("softhsm2.conf"));
        command.output().with_context(|| format!("{command:?}"))
    }

    fn softhsm(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let output = self.run(Command::new("softhsm2-util").args(arguments))?;
        ensure!(output.status.success(), "{}", text(&output));
        Ok(())
    }

    fn token(&self) -> anyhow::Result<()> {
        let init = ["--init-token", "--free", "--label", "ca", "--pin", PIN];
        self.softhsm(&[init.as_slice(), &["--so-pin", "so-12345678"]].concat())
    }

    fn hsm(&self, verb: &str, arguments: &[&str]) -> anyhow::Result<Report> {
        let mut command = Command::new(bin_dir()?.join("chancery"));
        command.args(["hsm", verb, "-config"]);
        command.arg(self.path("chancery.toml")).args(arguments);
        let output = self.run(&mut command)?;
        Ok(Report {
            good: output.status.success(),
            out: String::from_utf8(output.stdout)?,
            err: String::from_utf8(output.stderr)?,
        })
    }

    fn check(&self) -> anyhow::Result<Report> {
        self.hsm("check", &[])
    }

    fn bench(&self) -> anyhow::Result<Report> {
        self.hsm("bench", &["-sessions", "1,2", "-seconds", "1"])
    }

    /// Both commands fail with the same one-line error and print no report.
    fn refused(&self, wanted: &str) -> anyhow::Result<()> {
        for report in [self.check()?, self.bench()?] {
            ensure!(!report.good && report.out.is_empty(), "{report:?}");
            ensure!(report.err.contains(wanted), "{wanted}: {report:?}");
            ensure!(report.err.lines().count() == 1, "{report:?}");
        }
        Ok(())
    }
}

#[derive(Debug)]
struct Report {
    good: bool,
    out: String,
    err: String,
}

impl Report {
    /// The value of a line of `hsm check`.
    fn line(&self, name: &str) -> anyhow::Result<&str> {
        let line = self.out.lines().find(|line| line.starts_with(name));
        let line = line.with_context(|| format!("no {name}: {self:?}"))?;
        Ok(line[name.len()..].trim_start())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn make_key(dir: &Path) -> anyhow::Result<()> {
    let token = TokenSelector::Label("ca".into());
    let config = Pkcs11Config::new(softhsm_module()?, token, dir.join("pin"));
    let signer = Pkcs11Signer::open(config).await?;
    let key = KeyRef {
        id: KeyId::new([7; KeyId::BYTES]),
        label: "chancery/example/x509/1".into(),
    };
    let key_type = KeyType::EcP256;
    signer.generate(&KeySpec { key, key_type }).await?;
    Ok(())
}

#[test]
fn hsm_check_usable_token_reports_each_line() -> anyhow::Result<()> {
    if let Some(dir) = std::env::var_os(MAKE_KEY) {
        return make_key(Path::new(&dir));
    }
    let fixture = Fixture::new()?;
    fixture.token()?;
    let empty = fixture.check()?;
    ensure!(empty.good && empty.err.is_empty(), "{empty:?}");
    ensure!(empty.line("token")?.starts_with("\"ca\" (serial "));
    ensure!(empty.line("PIN")?.starts_with("taken, "), "{empty:?}");
    ensure!(empty.line("ec-p256")? == "can be made and used (issuance.ca_key_type)");
    ensure!(empty.line("keys")? == "0 of Chancery's", "{empty:?}");
    ensure!(empty.line("signature")? == "none made: no key of Chancery's is there yet");

    let mut child = Command::new(std::env::current_exe()?);
    let name = "token_text::hsm_check_usable_token_reports_each_line";
    child
        .args(["--exact", name])
        .env(MAKE_KEY, fixture.dir.path());
    let made = fixture.run(&mut child)?;
    ensure!(made.status.success(), "{}", text(&made));
    let full = fixture.check()?;
    ensure!(full.good && full.err.is_empty(), "{full:?}");
    ensure!(full.line("keys")? == "1 of Chancery's", "{full:?}");
    ensure!(full.out.contains("chancery/example/x509/1"), "{full:?}");
    ensure!(full.line("signature")?.starts_with("made and verified in "));

    let measured = fixture.bench()?;
    ensure!(measured.good && measured.err.is_empty(), "{measured:?}");
    let lines: Vec<_> = measured.out.lines().collect();
    ensure!(lines.len() == 3 && lines[0].starts_with("key type   sessions  signatures/s"));
    for (line, sessions) in lines[1..].iter().zip(["1", "2"]) {
        let columns: Vec<_> = line.split_whitespace().collect();
        ensure!(columns.len() == 6 && columns[..2] == ["ec-p256", sessions]);
        ensure!(columns[2].parse::<u64>()? > 0, "{line}");
    }
    ensure!(fixture.check()?.line("keys")? == "1 of Chancery's");
    Ok(())
}

#[test]
fn hsm_check_imported_key_reports_its_fault() -> anyhow::Result<()> {
    let fixture = Fixture::new()?;
    fixture.token()?;
    let key = fixture.path("key.pem");
    fs::write(
        &key,
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem(),
    )?;
    let key = key.to_str().context("a path")?;
    let label = "chancery/example/x509/1";
    let import = ["--import", key, "--token", "ca", "--label", label];
    fixture.softhsm(&[import.as_slice(), &["--id", ID, "--pin", PIN]].concat())?;
    let report = fixture.check()?;
    ensure!(!report.good, "{report:?}");
    ensure!(report.line("keys")? == "1 of Chancery's", "{report:?}");
    let refused = report.out.lines().find(|line| line.contains(label));
    let refused = refused
        .context("the output does not list the key")?
        .trim_start();
    ensure!(refused.starts_with("no: "), "{refused}");
    ensure!(report.line("signature")? == "none made: no key above can be used");
    ensure!(
        report.err
            == "Error: the token does not work with this configuration; failed checks, shown above as \"no\": 1\n",
        "{report:?}"
    );
    Ok(())
}

#[test]
fn hsm_check_error_before_login_is_one_line() -> anyhow::Result<()> {
    let fixture = Fixture::new()?;
    fixture.refused("no token with label \"ca\"; the module shows no initialised token: correct [keys.pkcs11], or")?;
    fixture.token()?;
    fixture.pin(PIN, 0o644)?;
    let pin = fixture.path("pin");
    fixture.refused("pin: permissions 0644, owned by user ")?;
    fixture.refused(&format!("too open; run `chmod 0600 {}`", pin.display()))?;
    fixture.pin("", 0o600)?;
    fixture.refused("pin: empty")?;
    fs::remove_file(fixture.path("pin"))?;
    fixture.refused("pin: not found; write the secret into it, mode 0600")?;
    fixture.pin(PIN, 0o600)?;
    fixture.token()?;
    fixture.refused("several tokens with label \"ca\": found \"ca\" (serial ")?;
    fixture.refused("choose one by its serial")?;
    fixture.configure("backend = \"memory\"\n")?;
    fixture.refused("there is no token: keys.backend is \"memory\", set it to \"pkcs11\"")
}
