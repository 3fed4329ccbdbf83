//! Creates certificate authorities, and issues servers' certificates.

use rcgen::{
    BasicConstraints, CertificateParams, DnType, Error, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, date_time_ymd,
};
use std::time::{Duration, SystemTime};

const DAY: Duration = Duration::from_secs(86_400);

pub(crate) struct Authority {
    params: CertificateParams,
    key: KeyPair,
}

/// Both are PEM.
pub(crate) struct Issued {
    pub(crate) key: String,
    pub(crate) certificate: String,
}

impl Authority {
    pub(crate) fn new(name: &str, key: KeyPair) -> Authority {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        Authority { params, key }
    }

    /// It does not expire.
    pub(crate) fn certificate(&self) -> Result<String, Error> {
        Ok(self.params.self_signed(&self.key)?.pem())
    }

    /// Only then can that certificate verify those that this authority issues.
    pub(crate) fn has_subject_of(&self, certificate: &str) -> bool {
        let subject = |text: &str| {
            let (_, pem) = x509_parser::pem::parse_x509_pem(text.as_bytes()).ok()?;
            Some(pem.parse_x509().ok()?.subject().as_raw().to_vec())
        };
        self.certificate()
            .is_ok_and(|own| subject(&own) == subject(certificate))
    }

    /// For a server and a client. The first name is also the subject.
    pub(crate) fn issue(&self, names: &[&str], days: Option<u32>) -> Result<Issued, Error> {
        let key = KeyPair::generate()?;
        let mut params =
            CertificateParams::new(Vec::from_iter(names.iter().map(|it| (*it).to_owned())))?;
        params.distinguished_name.push(DnType::CommonName, names[0]);
        params.use_authority_key_identifier_extension = true;
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        // It is valid from a date long ago, so that a host with a slow clock accepts it.
        if let Some(days) = days {
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            params.not_after = date_time_ymd(1970, 1, 1) + now + DAY * days;
        }
        let certificate = params.signed_by(&key, &Issuer::from_params(&self.params, &self.key))?;
        Ok(Issued {
            key: key.serialize_pem(),
            certificate: certificate.pem(),
        })
    }
}
