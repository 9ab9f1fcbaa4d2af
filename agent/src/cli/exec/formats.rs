//! The files that `exec` writes: their flags and their content.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_base::environment;
use chancery_base::secret_file::SecretFile;
use chancery_client::workload::Svid;
use chancery_identity::x509_svid::read_validity;
use clap::Args;
use zeroize::Zeroizing;

use super::pkcs12;
use crate::files::{File, Owner, certificates_pem, key_pem, parse_mode, parse_name};

#[derive(Args, Clone)]
#[command(next_help_heading = "Files")]
pub(super) struct Formats {
    /// Name of the file with the certificate chain
    #[arg(long = "certFile", value_name = "NAME", default_value = "svid.pem", value_parser = parse_name)]
    cert_file: String,
    /// Name of the file with the private key
    #[arg(long = "keyFile", value_name = "NAME", default_value = "svid.key", value_parser = parse_name)]
    key_file: String,
    /// Name of the file with the trust bundle
    #[arg(long = "bundleFile", value_name = "NAME", default_value = "bundle.pem", value_parser = parse_name)]
    bundle_file: String,
    /// Also writes the chain and the key into one PEM file
    #[arg(long = "combinedFile", value_name = "NAME", value_parser = parse_name)]
    combined_file: Option<String>,
    /// Also writes key, chain and trust bundle into a PKCS#12 file
    #[arg(long = "pkcs12File", value_name = "NAME", value_parser = parse_name, requires = "password_file")]
    pkcs12_file: Option<String>,
    /// File with the password of the PKCS#12 file
    #[arg(
        long = "pkcs12PasswordFile",
        value_name = "FILE",
        requires = "pkcs12_file"
    )]
    password_file: Option<PathBuf>,
    /// Adds the roots of federated trust domains to the trust bundle
    #[arg(long)]
    federated: bool,
    /// Writes intermediate certificates into the trust bundle instead of the chain
    #[arg(long = "intermediatesInBundle")]
    intermediates_in_bundle: bool,
    /// Leaves expired roots out of the trust bundle
    #[arg(long = "omitExpired")]
    omit_expired: bool,
    /// Writes no X.509-SVID, only the files for JWT-SVIDs
    #[arg(long = "noX509", conflicts_with_all = ["combined_file", "pkcs12_file"])]
    no_x509: bool,
    /// Also writes a JWT-SVID for these audiences; can be repeated
    #[arg(long = "jwtFile", value_name = "NAME=AUDIENCE[,...]", value_parser = JwtFile::parse)]
    jwt_files: Vec<JwtFile>,
    /// Also writes the keys that verify JWT-SVIDs of the workload's trust domain, as a JWK set
    #[arg(long = "jwksFile", value_name = "NAME", value_parser = parse_name)]
    jwks_file: Option<String>,
    /// Also writes the keys of all its trust domains, in the format of spiffe-helper
    #[arg(long = "jwtBundleFile", value_name = "NAME", value_parser = parse_name)]
    jwt_bundle_file: Option<String>,
    /// Permissions of certificates and JWT bundles (default: 0644 with -write, else 0600)
    #[arg(long = "certMode", value_name = "MODE", value_parser = parse_mode)]
    cert_mode: Option<u32>,
    /// Permissions of files with the private key
    #[arg(long = "keyMode", value_name = "MODE", default_value = "0600", value_parser = parse_mode)]
    key_mode: u32,
    /// Permissions of JWT-SVIDs
    #[arg(long = "jwtMode", value_name = "MODE", default_value = "0600", value_parser = parse_mode)]
    jwt_mode: u32,
    /// Permissions of JWT bundles (default: as -certMode)
    #[arg(long = "jwtBundleMode", value_name = "MODE", value_parser = parse_mode)]
    jwt_bundle_mode: Option<u32>,
    /// Owner of the files; needs -write
    #[arg(long, value_name = "USER[:GROUP]")]
    owner: Option<Owner>,
    #[arg(skip)]
    password: Zeroizing<String>,
}

/// The environment variables for the files, each with its path if that file is written.
#[derive(Clone)]
pub(super) struct Variables(Vec<(&'static str, Option<PathBuf>)>);

impl Variables {
    /// Also removes those without a file: an outer `exec` may have set them for another identity.
    pub(super) fn set_for(&self, command: &mut tokio::process::Command) {
        for (variable, path) in &self.0 {
            match path {
                Some(path) => command.env(variable, path),
                None => command.env_remove(variable),
            };
        }
    }
}

/// A file with a JWT-SVID.
#[derive(Clone)]
pub(super) struct JwtFile {
    name: String,
    pub(super) audience: Vec<String>,
}

impl JwtFile {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let (name, audience) = text.split_once('=').unwrap_or((text, ""));
        let audience: Vec<_> = audience.split(',').map(|a| a.trim().to_owned()).collect();
        if audience.iter().any(String::is_empty) {
            return Err("must be a file name and its audiences, such as token=vault");
        }
        let name = parse_name(name)?;
        Ok(Self { name, audience })
    }
}

/// An X.509-SVID with the roots that its workload trusts. All DER.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct X509Content {
    chain: Vec<Vec<u8>>,
    key: Zeroizing<Vec<u8>>,
    roots: Vec<Vec<u8>>,
}

impl Formats {
    /// Checks the flags together, and reads the password.
    pub(super) fn prepare(mut self, is_private: bool) -> anyhow::Result<Self> {
        let mut names = BTreeSet::new();
        for (_, name) in self.names() {
            ensure!(
                names.insert(name),
                "two files have the name {name}; rename one"
            );
        }
        if names.is_empty() {
            bail!("-noX509 leaves no file to write; add -jwtFile, -jwksFile or -jwtBundleFile");
        }
        if is_private && self.owner.is_some() {
            bail!("-owner needs -write, because other users cannot enter a private folder");
        }
        if is_private {
            self.cert_mode.get_or_insert(0o600);
        }
        if let Some(path) = &self.password_file {
            let password = SecretFile::password(path, 1..=1_024).read_text();
            self.password = password.context("-pkcs12PasswordFile")?;
        }
        Ok(self)
    }

    /// Each variable with the name of its file, if that is written.
    fn files_of_variables(&self) -> [(&'static str, Option<&String>); 8] {
        let x509 = |name| (!self.no_x509).then_some(name);
        [
            ("SVID_CERT", x509(&self.cert_file)),
            ("SVID_KEY", x509(&self.key_file)),
            ("SVID_BUNDLE", x509(&self.bundle_file)),
            ("SVID_COMBINED", self.combined_file.as_ref()),
            ("SVID_PKCS12", self.pkcs12_file.as_ref()),
            ("SVID_JWKS", self.jwks_file.as_ref()),
            ("SVID_JWT_BUNDLE", self.jwt_bundle_file.as_ref()),
            ("SVID_JWT", self.jwt_files.first().map(|file| &file.name)),
        ]
    }

    /// Each file with the variable for its kind.
    fn names(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let named = self.files_of_variables().into_iter();
        let named = named.filter_map(|(variable, name)| Some((variable, name?)));
        let further_tokens = self.jwt_files.iter().skip(1);
        named.chain(further_tokens.map(|file| ("SVID_JWT", &file.name)))
    }

    /// The names of the files that differ between identities.
    pub(super) fn names_of_credentials(&self) -> Vec<String> {
        let is_bundle =
            |variable| matches!(variable, "SVID_BUNDLE" | "SVID_JWKS" | "SVID_JWT_BUNDLE");
        let own = self.names().filter(|(variable, _)| !is_bundle(*variable));
        own.map(|(_, name)| name.clone()).collect()
    }

    pub(super) fn variables(&self, folder: &Path) -> Variables {
        let files = self.files_of_variables().into_iter();
        let paths = files.map(|(variable, name)| (variable, name.map(|name| folder.join(name))));
        Variables(paths.collect())
    }

    pub(super) fn has_x509(&self) -> bool {
        !self.no_x509
    }

    pub(super) fn has_jwt_bundles(&self) -> bool {
        self.jwks_file.is_some() || self.jwt_bundle_file.is_some()
    }

    /// Whether [`Self::jwt_bundle_files`] needs the workload's trust domain.
    pub(super) fn has_jwks(&self) -> bool {
        self.jwks_file.is_some()
    }

    pub(super) fn jwt_files(&self) -> &[JwtFile] {
        &self.jwt_files
    }

    /// Sorts certificates into chain and bundle. `federated` are the roots of other trust domains.
    pub(super) fn x509_content(&self, svid: Svid, federated: Vec<Vec<u8>>) -> X509Content {
        let (mut chain, mut roots) = (svid.chain, svid.roots);
        if self.intermediates_in_bundle {
            roots.extend(chain.drain(1..));
        }
        if self.federated {
            roots.extend(federated);
        }
        if self.omit_expired {
            let now = environment::now();
            roots.retain(|root| read_validity(root).is_ok_and(|(_, not_after)| not_after >= now));
        }
        let key = svid.key;
        X509Content { chain, key, roots }
    }

    pub(super) fn x509_files(&self, content: &X509Content) -> Vec<File> {
        let X509Content { chain, key, roots } = content;
        let (chain_pem, key_pem) = (certificates_pem(chain), key_pem(key));
        let mut files = vec![
            self.file(&self.key_file, self.key_mode, &*key_pem),
            self.file(&self.cert_file, self.cert_mode(), &*chain_pem),
            self.file(
                &self.bundle_file,
                self.cert_mode(),
                &*certificates_pem(roots),
            ),
        ];
        if let Some(name) = &self.combined_file {
            let both = Zeroizing::new([chain_pem.as_str(), &key_pem].concat());
            files.push(self.file(name, self.key_mode, &*both));
        }
        if let Some(name) = &self.pkcs12_file {
            let store = pkcs12::encode(key, chain, roots, &self.password);
            files.push(self.file(name, self.key_mode, store));
        }
        files
    }

    pub(super) fn token_file(&self, file: &JwtFile, token: &str) -> File {
        self.file(&file.name, self.jwt_mode, token)
    }

    /// `bundles` are JWK sets by `spiffe://` and trust domain; `own` is one of these keys.
    pub(super) fn jwt_bundle_files(
        &self,
        bundles: &BTreeMap<String, Vec<u8>>,
        own: &str,
    ) -> Vec<File> {
        let mode = self.jwt_bundle_mode.unwrap_or(self.cert_mode());
        let jwks = self.jwks_file.as_ref().zip(bundles.get(own));
        let mut files = Vec::from_iter(jwks.map(|(name, jwks)| self.file(name, mode, jwks)));
        if let Some(name) = &self.jwt_bundle_file {
            let all = bundles.iter().map(|(id, jwks)| {
                let domain = id.strip_prefix("spiffe://").unwrap_or(id);
                (domain, STANDARD.encode(jwks))
            });
            files.push(self.file(name, mode, serde_json::Value::from_iter(all).to_string()));
        }
        files
    }

    fn cert_mode(&self) -> u32 {
        self.cert_mode.unwrap_or(0o644)
    }

    fn file(&self, name: &str, mode: u32, content: impl AsRef<[u8]>) -> File {
        File {
            name: name.to_owned(),
            mode,
            owner: self.owner.unwrap_or_default(),
            content: content.as_ref().to_vec().into(),
        }
    }
}
