//! The three keys of an attestation, loaded in the TPM. Commands: TPM 2.0 Part 3.

use chancery_base::environment;
use chancery_identity::pki::SubjectKey;
use zeroize::Zeroizing;

use super::DevId;
use super::device::{Auth, Command, Device, Reply};
use super::messages::Payload;
use super::public::algorithm::{AES, CFB, ECC, ECDSA, NULL, RSA, RSASSA, SHA256};
use super::public::attribute::{ADMIN_WITH_POLICY, DECRYPT, NO_DA, RESIDENT, SIGN, USER_WITH_AUTH};
use crate::attest::AttestorError;
use crate::attest::binary::{Base64, Reader, der_integers, sized};

const CREATE_PRIMARY: Command = Command("CreatePrimary", 0x131, true);
const ACTIVATE_CREDENTIAL: Command = Command("ActivateCredential", 0x147, false);
const CERTIFY: Command = Command("Certify", 0x148, false);
const NV_READ: Command = Command("NV_Read", 0x14e, false);
const POLICY_SECRET: Command = Command("PolicySecret", 0x151, false);
const CREATE: Command = Command("Create", 0x153, false);
const LOAD: Command = Command("Load", 0x157, true);
const SIGN_DIGEST: Command = Command("Sign", 0x15d, false);
const NV_READ_PUBLIC: Command = Command("NV_ReadPublic", 0x169, false);
const START_AUTH_SESSION: Command = Command("StartAuthSession", 0x176, true);
const HASH: Command = Command("Hash", 0x17d, false);

const OWNER: u32 = 0x4000_0001;
const NO_HANDLE: u32 = 0x4000_0007;
const ENDORSEMENT: u32 = 0x4000_000b;
/// Where the manufacturer stores the certificate of the RSA endorsement key.
const EK_CERTIFICATE: u32 = 0x01c0_0002;
/// Every TPM reads this many bytes at once.
const NV_READ_BYTES: u16 = 512;
/// `PolicySecret(TPM_RH_ENDORSEMENT)`: TCG EK Credential Profile §B.3.3.
const EK_POLICY: [u8; 32] = [
    0x83, 0x71, 0x97, 0x67, 0x44, 0x84, 0xb3, 0xf8, 0x1a, 0x90, 0xcc, 0x8d, 0x46, 0xa5, 0xd7, 0x24,
    0xfd, 0x52, 0xd7, 0x6e, 0x06, 0x52, 0x0b, 0x64, 0xf2, 0xa1, 0xda, 0x1b, 0x33, 0x14, 0x69, 0xaa,
];

/// Handles of the DevID key, the attestation key and the endorsement key.
pub(super) struct Keys {
    tpm: Device,
    files: DevId,
    devid: u32,
    ak: u32,
    ak_password: Zeroizing<[u8; 32]>,
    ek: u32,
}

impl Keys {
    /// Loads the keys, and collects the evidence. At most three objects are loaded at a time,
    /// which every TPM supports.
    pub(super) fn load(files: DevId) -> Result<(Self, Payload), AttestorError> {
        let path = files.device.display();
        let tpm = Device::open(&files.device);
        let mut tpm =
            tpm.map_err(|e| AttestorError::of(format!("cannot open TPM at {path}"), e))?;
        let ek_certificate =
            ek_certificate(&mut tpm).map_err(failed("cannot read the endorsement certificate"))?;

        let srk_password = Zeroizing::new(environment::random::<32>());
        let srk_auth = [Auth::Password(&*srk_password)];
        let template = creation(&*srk_password, &srk_template(&files.public.key));
        let srk = tpm.run(
            CREATE_PRIMARY,
            &[OWNER],
            &[Auth::Password(&files.owner_password)],
            &template,
        );
        let srk = srk
            .map_err(failed("cannot create the storage root key"))?
            .handle;
        let blobs = [sized(&files.private_blob), sized(&files.public.encoded)].concat();
        let devid = tpm.run(LOAD, &[srk], &srk_auth, &blobs);
        let devid = devid
            .map_err(failed("cannot load DevID key on TPM"))?
            .handle;

        let ak_password = Zeroizing::new(environment::random::<32>());
        let created = tpm.run(
            CREATE,
            &[srk],
            &srk_auth,
            &creation(&*ak_password, &ak_template()),
        );
        let blobs = created
            .and_then(|reply| reply.read(|r| Some((r.sized()?.to_vec(), r.sized()?.to_vec()))));
        let (ak_private, ak_public) = blobs.map_err(failed("cannot create attestation key"))?;
        let ak = tpm.run(
            LOAD,
            &[srk],
            &srk_auth,
            &[sized(&ak_private), sized(&ak_public)].concat(),
        );
        let ak = ak.map_err(failed("cannot load attestation key"))?.handle;
        tpm.flush(srk);

        let auth = [Auth::Password(&files.endorsement_password)];
        let ek = tpm.run(
            CREATE_PRIMARY,
            &[ENDORSEMENT],
            &auth,
            &creation(&[], &ek_template()),
        );
        let ek = ek.and_then(|reply| Ok((reply.handle, first_buffer(&reply)?)));
        let (ek, ek_public) = ek.map_err(failed("cannot create endorsement key"))?;

        let auths = [
            Auth::Password(&files.password),
            Auth::Password(&*ak_password),
        ];
        // No qualifying data; the key's own scheme.
        let certified = tpm.run(CERTIFY, &[devid, ak], &auths, &words(&[0, NULL]));
        let certified =
            certified.and_then(|reply| reply.read(|r| Some((r.sized()?.to_vec(), r.0.to_vec()))));
        let (certification, signature) =
            certified.map_err(failed("unable to certify DevID key"))?;

        let chain = files.chain.iter().map(|one| Base64(one.der().to_vec()));
        let payload = Payload {
            devid_chain: Some(chain.collect()),
            devid_public: Base64(files.public.encoded.clone()),
            ek_certificate: Base64(ek_certificate),
            ek_public: Base64(ek_public),
            ak_public: Base64(ak_public),
            certification: Base64(certification),
            certification_signature: Base64(signature),
        };
        Ok((
            Self {
                tpm,
                files,
                devid,
                ak,
                ak_password,
                ek,
            },
            payload,
        ))
    }

    /// Signs with the DevID key. The TPM computes the hash, because a restricted key needs its
    /// ticket.
    pub(super) fn sign(&mut self, nonce: &[u8]) -> Result<Vec<u8>, AttestorError> {
        let mut sign = || {
            let input = [sized(nonce), words(&[SHA256]), OWNER.to_be_bytes().to_vec()].concat();
            let hashed = self.tpm.run(HASH, &[], &[], &input)?;
            let input = hashed
                .read(|r| Some([sized(r.sized()?), words(&[NULL]), r.0.to_vec()].concat()))?;
            let auth = [Auth::Password(&self.files.password)];
            self.tpm
                .run(SIGN_DIGEST, &[self.devid], &auth, &input)?
                .read(|r| match (r.u16()?, r.u16()?) {
                    (RSASSA, SHA256) => Some(r.sized()?.to_vec()),
                    (ECDSA, SHA256) => Some(der_integers(&[r.sized()?, r.sized()?])),
                    _ => None,
                })
        };
        sign().map_err(failed("failed to sign nonce"))
    }

    /// Decrypts a credential for the attestation key with the endorsement key.
    pub(super) fn activate(
        &mut self,
        credential: &[u8],
        secret: &[u8],
    ) -> Result<Vec<u8>, AttestorError> {
        const POLICY_SESSION: u8 = 1;
        let input = [
            sized(&environment::random::<16>()),
            sized(&[]),
            vec![POLICY_SESSION],
            words(&[NULL, SHA256]),
        ];
        let session = self
            .tpm
            .run(START_AUTH_SESSION, &[NO_HANDLE; 2], &[], &input.concat());
        let session = session
            .map_err(failed("failed to activate credential"))?
            .handle;
        let mut activate = || {
            let auth = [Auth::Password(&self.files.endorsement_password)];
            // No nonce, command hash, policy reference or expiry.
            self.tpm
                .run(POLICY_SECRET, &[ENDORSEMENT, session], &auth, &[0; 10])?;
            let auths = [Auth::Password(&*self.ak_password), Auth::Policy(session)];
            let input = [sized(credential), sized(secret)].concat();
            first_buffer(
                &self
                    .tpm
                    .run(ACTIVATE_CREDENTIAL, &[self.ak, self.ek], &auths, &input)?,
            )
        };
        let activated = activate();
        self.tpm.flush(session);
        activated.map_err(failed("failed to activate credential"))
    }
}

fn failed(what: &'static str) -> impl Fn(String) -> AttestorError {
    move |why| AttestorError::of(what, why)
}

fn first_buffer(reply: &Reply) -> Result<Vec<u8>, String> {
    reply.read(|reader| reader.sized().map(<[u8]>::to_vec))
}

fn ek_certificate(tpm: &mut Device) -> Result<Vec<u8>, String> {
    let size = tpm
        .run(NV_READ_PUBLIC, &[EK_CERTIFICATE], &[], &[])?
        .read(|reader| {
            let mut area = Reader(reader.sized()?);
            let (_index_algorithm_attributes, _policy) = (area.take(10)?, area.sized()?);
            area.u16()
        })?;
    let mut stored = Vec::new();
    for offset in (0..size).step_by(NV_READ_BYTES.into()) {
        let range = words(&[NV_READ_BYTES.min(size - offset), offset]);
        stored.extend(first_buffer(&tpm.run(
            NV_READ,
            &[EK_CERTIFICATE; 2],
            &[Auth::Password(&[])],
            &range,
        )?)?);
    }
    // Some manufacturers pad the certificate. It is a DER sequence with a length of two bytes.
    let content = stored
        .strip_prefix(&[0x30, 0x82])
        .and_then(|rest| Reader(rest).sized());
    let length = content
        .ok_or("the TPM has no certificate at NV index 0x01c00002")?
        .len();
    stored.truncate(4 + length);
    Ok(stored)
}

/// The parameters of `TPM2_Create` and `TPM2_CreatePrimary`, without outside data and PCRs.
fn creation(password: &[u8], template: &[u8]) -> Vec<u8> {
    let sensitive = [sized(password), sized(&[])].concat();
    [sized(&sensitive), sized(template), vec![0; 6]].concat()
}

/// The storage root key with an empty `unique` field, as SPIRE and `tpm2_createprimary` create it.
fn srk_template(child: &SubjectKey) -> Vec<u8> {
    let attributes = RESIDENT | DECRYPT | USER_WITH_AUTH | NO_DA;
    match child {
        SubjectKey::Rsa { .. } => {
            template(RSA, attributes, &[], &[AES, 128, CFB, NULL, 2048, 0, 0, 0])
        }
        // Curve 3 is P-256.
        _ => template(ECC, attributes, &[], &[AES, 128, CFB, NULL, 3, NULL, 0, 0]),
    }
}

fn ak_template() -> Vec<u8> {
    let attributes = RESIDENT | SIGN | USER_WITH_AUTH | NO_DA;
    template(RSA, attributes, &[], &[NULL, RSASSA, SHA256, 2048, 0, 0, 0])
}

/// Template L-1 of the TCG EK Credential Profile.
fn ek_template() -> Vec<u8> {
    let attributes = RESIDENT | DECRYPT | ADMIN_WITH_POLICY;
    let head = template(
        RSA,
        attributes,
        &EK_POLICY,
        &[AES, 128, CFB, NULL, 2048, 0, 0],
    );
    [head, sized(&[0; 256])].concat()
}

fn template(kind: u16, attributes: u32, policy: &[u8], rest: &[u16]) -> Vec<u8> {
    [
        words(&[kind, SHA256]),
        attributes.to_be_bytes().to_vec(),
        sized(policy),
        words(rest),
    ]
    .concat()
}

fn words(words: &[u16]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_be_bytes()).collect()
}
