//! One suite for every real token: `hsm init`, `hsm check`, the conformance tests of all signers, a
//! key of another process, and a restart of the token's daemon.
//!
//! Each test runs itself again inside `tests/tokens/with-token`.

use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_hsm::pkcs11::{end_process, sign_once};
use chancery_hsm::testing::conformance_with;
use chancery_hsm::{KeyId, KeyRef, KeySpec, KeyType, Pkcs11Config, Pkcs11Signer, Signer as _};
use chancery_server_config::{Config, Keys, pkcs11_config};
use chancery_tests::cluster::{LIMIT, bin_dir, eventually, root, text};

const ALL: &[KeyType] = &[KeyType::EcP256, KeyType::EcP384, KeyType::Rsa2048];
/// Makes the test only create [`shared_key`].
const CREATE: &str = "CHANCERY_TEST_CREATE_KEY";
const PASSED: &str = "the token has passed";

/// A setting that a token needs: what an error must name, and the lines that the operator then adds.
type Setting = (&'static str, &'static str);

#[test]
fn conformance_softhsm_passes() -> anyhow::Result<()> {
    suite("softhsm", &[], ALL)
}

#[test]
fn conformance_tpm2_passes() -> anyhow::Result<()> {
    suite("tpm2", &[], ALL)
}

#[test]
fn conformance_nss_passes() -> anyhow::Result<()> {
    let settings = [
        (
            "keys.pkcs11.init_parameters",
            "init_parameters = \"configdir='sql:@DIR@/store' dbTokenDescription='chancery'\"",
        ),
        ("keys.pkcs11.ignore_cka_local", "ignore_cka_local = true"),
    ];
    suite("nss", &settings, ALL)
}

/// The simulated device has no RSA keys.
#[test]
fn conformance_yubihsm_passes() -> anyhow::Result<()> {
    suite("yubihsm", &[], &[KeyType::EcP256, KeyType::EcP384])
}

/// The software token of version 3.8 has no EC keys.
#[test]
fn conformance_opencryptoki_passes() -> anyhow::Result<()> {
    let settings = [(
        "issuance.ca_key_type",
        "[issuance]\nca_key_type = \"rsa-2048\"",
    )];
    suite("opencryptoki", &settings, &[KeyType::Rsa2048])
}

fn suite(token: &str, settings: &[Setting], key_types: &[KeyType]) -> anyhow::Result<()> {
    let test = format!("tokens::conformance::conformance_{token}_passes");
    let arguments = ["--exact", &test, "--nocapture"];
    let program = std::env::current_exe()?;
    let Some(dir) = std::env::var_os("TOKEN_DIR").map(PathBuf::from) else {
        return passes(with_token(token).arg(program).args(arguments));
    };
    let operator = Operator { dir };
    let runtime = tokio::runtime::Runtime::new()?;
    if std::env::var_os(CREATE).is_some() {
        runtime.block_on(async {
            let spec = KeySpec {
                key: shared_key(),
                key_type: key_types[0],
            };
            let signer = Pkcs11Signer::open(operator.token()?).await?;
            anyhow::Ok(signer.generate(&spec).await?)
        })?;
    } else {
        operator.set_up(settings)?;
        runtime.block_on(async {
            let signer = Pkcs11Signer::open(operator.token()?).await?;
            ensure!(
                signer.list("").await?.is_empty(),
                "hsm check has left a key"
            );
            conformance_with(&signer, key_types).await;

            passes(Command::new(program).args(arguments).env(CREATE, "1"))?;
            let key = shared_key();
            let public = sign_once(&signer, &key).await?;

            for verb in ["stop", "start"] {
                ensure!(with_token(verb).status()?.success(), "{verb}");
            }
            let again = eventually("a signature", LIMIT, || async {
                Ok(Some(sign_once(&signer, &key).await?))
            });
            ensure!(again.await? == public && signer.health().usable);
            anyhow::Ok(signer.delete(&key).await?)
        })?;
    }
    println!("{PASSED}");
    // A normal exit would run the module's destructors while threads are inside it.
    end_process(0)
}

fn with_token(argument: &str) -> Command {
    let mut command = Command::new(root().join("tests/tokens/with-token"));
    command.arg(argument);
    command
}

fn passes(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output()?;
    let said = text(&output);
    ensure!(output.status.success() && said.contains(PASSED), "{said}");
    Ok(())
}

fn shared_key() -> KeyRef {
    KeyRef {
        id: KeyId::new([7; KeyId::BYTES]),
        label: "chancery/example/x509/1".into(),
    }
}

/// Configures a token with no more than what errors tell.
struct Operator {
    dir: PathBuf,
}

impl Operator {
    fn config(&self) -> PathBuf {
        self.dir.join("chancery.toml")
    }

    fn set_up(&self, settings: &[Setting]) -> anyhow::Result<()> {
        let module = std::env::var("TOKEN_MODULE")?;
        let label = std::env::var("TOKEN_LABEL")?;
        let mut config = format!(
            "trust_domain = \"example.org\"\ndata_dir = \"@DIR@/data\"\n[api]\naddress = \"127.0.0.1:8081\"\n\
             [keys]\nbackend = \"pkcs11\"\n[keys.pkcs11]\n\
             uri = \"pkcs11:token={label}?module-path={module}&pin-source=file:@DIR@/pin\"\n"
        );
        for (name, lines) in settings {
            let refused = self.init_and_check(&config)?;
            let said = text(&refused);
            ensure!(
                !refused.status.success() && said.contains(name),
                "{name}: {said}"
            );
            config = format!("{config}{lines}\n");
        }
        let checked = self.init_and_check(&config)?;
        let said = text(&checked);
        let steps = "signed and verified, used by a second process, deleted";
        ensure!(checked.status.success() && said.contains(steps), "{said}");
        Ok(())
    }

    /// The output of the first command that fails, or that of `hsm check`.
    fn init_and_check(&self, config: &str) -> anyhow::Result<Output> {
        let dir = self.dir.to_str().context("the path is not UTF-8")?;
        std::fs::write(self.config(), config.replace("@DIR@", dir))?;
        let hsm = |arguments: &[&str]| {
            let mut command = Command::new(bin_dir()?.join("chancery"));
            command.arg("hsm").args(arguments).arg("-config");
            anyhow::Ok(command.arg(self.config()).output()?)
        };
        let init = hsm(&["init", "-soPinFile", &format!("{dir}/so-pin")])?;
        if !init.status.success() {
            return Ok(init);
        }
        hsm(&["check"])
    }

    /// The token as the server would use it, with deadlines for a busy machine.
    fn token(&self) -> anyhow::Result<Pkcs11Config> {
        let config = Config::load(&self.config())?;
        let Keys::Pkcs11(token) = &config.keys else {
            anyhow::bail!("no token is configured");
        };
        let token = pkcs11_config(token, &config.data_dir);
        Ok(Pkcs11Config {
            deadline: Duration::from_secs(60),
            ..token.map_err(|problem| anyhow::anyhow!("{problem}"))?
        })
    }
}
