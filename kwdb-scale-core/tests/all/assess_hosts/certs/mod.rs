//! Tests the checks on the certificates of hosts and on the location of the CA's key.

mod archive;
mod authority;
mod files;
mod last_key;
mod leftovers;

use kwdb_scale_core::assess::Assessment;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{CertificateDirectory, CertificateFile, KeyMatch};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::{AuthorityFacts, AuthorityKeyFile};
use kwdb_scale_core::request::Request;

use super::{NEW_HOST, Scene};
use crate::support::{assess, host};
use crate::support_machine::file;

fn cluster_ca_fingerprint() -> String {
    certificate_of(Scene::secure().certs_dir(NEW_HOST), "ca.crt").fingerprint.clone()
}

fn file_named<'a>(dir: &'a mut CertificateDirectory, name: &str) -> &'a mut CertificateFile {
    dir.files.iter_mut().find(|f| f.name == name).unwrap()
}

fn certificate_of<'a>(
    dir: &'a mut CertificateDirectory,
    name: &str,
) -> &'a mut kwdb_scale_core::host_facts::x509::Certificate {
    match &mut file_named(dir, name).certificate {
        Some(Fact::Known(certificate)) => certificate,
        other => panic!("{other:?}"),
    }
}
const SHA256_DIGITS: usize = 64;
/// The digit that the checksum of the CA's key repeats.
const CA_KEY_DIGIT: &str = "a";

fn set_key_match(dir: &mut CertificateDirectory, name: &str, key: KeyMatch) {
    file_named(dir, name).key = Some(Fact::Known(key));
}

fn ca_key_with_mode(mode: u32) -> CertificateFile {
    let no_certificate = None;
    file("ca.key", mode, no_certificate)
}

/// Returns the facts of the CA that issued the scene's certificates, with a matching key on h1.
fn valid_ca_on_host_1() -> AuthorityFacts {
    let own = cluster_ca_fingerprint();
    AuthorityFacts {
        place: "host h1".into(),
        fingerprint: own.clone(),
        not_after: jiff::Timestamp::MAX,
        can_sign: Fact::Known(true),
        key: Some(Fact::Known(KeyMatch::Fits)),
        build: Some(Fact::Known("V3.2.1".into())),
        key_file: Some(AuthorityKeyFile {
            host: host(1),
            path: "/etc/kaiwudb/certs/ca.key".into(),
            mode: None,
        }),
        trusted: [("host h1".to_owned(), Fact::Known(own))].into(),
        archive_only: Default::default(),
    }
}

fn assess_with_ca(scene: &Scene, authority: Fact<AuthorityFacts>, request: &Request) -> Assessment {
    let mut observed = scene.observe();
    observed.authority = Some(authority);
    assess(&observed, request, &Policy::default())
}

fn refusals_with_ca(
    scene: &Scene,
    authority: Fact<AuthorityFacts>,
    request: Request,
    check: &str,
) -> Vec<String> {
    let found = assess_with_ca(scene, authority, &request);
    found.refusals().filter(|f| f.check == check).map(ToString::to_string).collect()
}
