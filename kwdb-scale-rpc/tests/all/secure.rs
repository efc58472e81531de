//! Tests against a simulated cluster with TLS 1.2, which KWDB uses: which certificates are accepted, and the
//! errors for the others.
use crate::sim;

use std::path::Path;
use std::sync::{Arc, LazyLock};

use hyper_util::rt::{TokioExecutor, TokioIo};
use kwdb_scale_core::ports::{DecommissionControl, Gateway, PortError, PortErrorKind};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_core::topology::{Address, NodeId};
use kwdb_scale_rpc::{AdminRpc, Readiness, Secure};
use kwdb_scale_sim::certs;
use kwdb_scale_sim::process::Pace;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use sim::{DEADLINE, SimCluster, fails, insecure};
use tempfile::TempDir;
use tokio_rustls::TlsConnector;

fn certs_of_new_ca(names: &[&str]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    certs::create(dir.path(), names, &["root", "alice"]).unwrap();
    dir
}

/// The cluster's certificates, shared between tests because generating keys is slow.
static CLUSTER_CERTS: LazyLock<TempDir> = LazyLock::new(|| certs_of_new_ca(&["127.0.0.1", "localhost"]));

fn rpc(secure: Secure) -> AdminRpc {
    AdminRpc::builder().security(secure).build().unwrap()
}

fn read_file(dir: &Path, file: &str) -> String {
    std::fs::read_to_string(dir.join(file)).unwrap()
}

#[tokio::test]
async fn a_renewed_client_certificate_is_used_after_a_refusal() {
    let cluster_certs = CLUSTER_CERTS.path();
    let client_certs = certs_of_new_ca(&["127.0.0.1"]);
    let sim = SimCluster::secure(3, cluster_certs).await;
    let install = |file| std::fs::copy(cluster_certs.join(file), client_certs.path().join(file)).unwrap();
    install("ca.crt");
    let rpc = rpc(Secure::certs_dir(client_certs.path(), "root"));
    let via = sim.via(1);

    // The client's certificate is still that of another CA.
    fails(rpc.status(&via, &[NodeId(1)], DEADLINE).await);

    // The certificate does not match the old key.
    install("client.root.crt");
    fails(rpc.status(&via, &[NodeId(1)], DEADLINE).await);

    install("client.root.key");
    assert!(rpc.status(&via, &[NodeId(1)], DEADLINE).await.unwrap().is_some());
}

/// Trusts the CA of `trusted`, and presents root's certificate from `presented`.
fn mixed_certs(trusted: &TempDir, presented: &TempDir) -> Secure {
    let cert = presented.path().join("client.root.crt");
    let key = presented.path().join("client.root.key");
    Secure::ca_file(trusted.path().join("ca.crt")).client_cert_files(cert, key)
}

/// Asserts that all calls fail with the same kind of error. Returns the first error, which must be one line.
async fn assert_all_calls_fail(via: &Gateway, secure: Secure) -> PortError {
    let rpc = rpc(secure);
    let [first, rest @ ..] = [
        fails(rpc.ready(&via.address, DEADLINE).await),
        fails(rpc.status(via, &[NodeId(4)], DEADLINE).await),
        fails(rpc.mark(via, &[NodeId(4)], DEADLINE).await),
        fails(rpc.drain(&via.address, DEADLINE, |_| {}).await),
        fails(rpc.shutdown(&via.address, DEADLINE).await),
    ];
    assert!(rest.iter().all(|e| e.kind() == first.kind()), "{first} {rest:?}");
    assert_eq!(first.to_string().lines().count(), 1, "{first}");
    first
}

/// Asserts that no node is leaving or draining. The rejected calls try to drain `via` and to mark node 4.
async fn assert_no_call_took_effect(via: &Gateway) {
    let as_root = rpc(Secure::certs_dir(CLUSTER_CERTS.path(), "root"));
    let status = as_root.status(via, &[via.node, NodeId(4)], DEADLINE).await.unwrap().unwrap();
    assert_eq!(status.len(), 2);
    assert!(status.iter().all(|node| !node.decommissioning && !node.draining), "{status:?}");
}

#[tokio::test]
async fn the_certificates_of_root_and_node_are_accepted() {
    let cluster_certs = &*CLUSTER_CERTS;
    let sim = SimCluster::secure(4, cluster_certs.path()).await;
    let via = sim.via(1);

    for user in ["root", "node"] {
        let rpc = rpc(Secure::certs_dir(cluster_certs.path(), user));
        assert_eq!(rpc.ready(&via.address, DEADLINE).await.unwrap(), Readiness::Ready);
        let marked = rpc.mark(&via, &[NodeId(4)], DEADLINE).await.unwrap();
        assert!(marked[0].decommissioning);
        let cleared = rpc.recommission(&via, &[NodeId(4)], DEADLINE).await.unwrap();
        assert!(!cleared[0].decommissioning);
    }
}

#[tokio::test]
async fn certificates_may_be_given_as_text() {
    let cluster_certs = &*CLUSTER_CERTS;
    let sim = SimCluster::secure(4, cluster_certs.path()).await;
    let via = sim.via(1);

    let pem = |file: &str| read_file(cluster_certs.path(), file);
    let by_text = Secure::ca_pem(pem("ca.crt"))
        .client_cert_pem(pem("client.root.crt"), Secret::new(pem("client.root.key")))
        .server_name("localhost");
    assert!(rpc(by_text).status(&via, &[NodeId(4)], DEADLINE).await.unwrap().is_some());
}

#[tokio::test]
async fn the_certificate_of_an_ordinary_user_is_denied() {
    let cluster_certs = &*CLUSTER_CERTS;
    let sim = SimCluster::secure(4, cluster_certs.path()).await;
    let via = sim.via(1);

    let alice = assert_all_calls_fail(&via, Secure::certs_dir(cluster_certs.path(), "alice")).await;
    assert_eq!(alice.kind(), PortErrorKind::Denied, "{alice}");
    assert!(alice.to_string().contains("root or node"), "{alice}");
    assert!(alice.chain().contains("user [alice] is not allowed to perform this RPC"), "{}", alice.chain());

    assert_no_call_took_effect(&via).await;
}

#[tokio::test]
async fn a_client_certificate_of_another_ca_is_refused() {
    let cluster_certs = &*CLUSTER_CERTS;
    let sim = SimCluster::secure(4, cluster_certs.path()).await;
    let via = sim.via(1);

    let other_ca_certs = &certs_of_new_ca(&["127.0.0.1"]);
    let signed_by_other_ca = mixed_certs(cluster_certs, other_ca_certs);
    let foreign = assert_all_calls_fail(&via, signed_by_other_ca).await;
    assert_eq!(foreign.kind(), PortErrorKind::Authentication, "{}", foreign.chain());
    assert!(foreign.to_string().contains("refused the client certificate"), "{foreign}");

    assert_no_call_took_effect(&via).await;
}

#[tokio::test]
async fn a_client_that_trusts_another_ca_refuses_the_node() {
    let cluster_certs = &*CLUSTER_CERTS;
    let sim = SimCluster::secure(4, cluster_certs.path()).await;
    let via = sim.via(1);

    let other_ca_certs = &certs_of_new_ca(&["127.0.0.1"]);
    let trusting_other_ca = mixed_certs(other_ca_certs, cluster_certs);
    let wrong_ca = assert_all_calls_fail(&via, trusting_other_ca).await;
    assert_eq!(wrong_ca.kind(), PortErrorKind::Tls, "{}", wrong_ca.chain());
    assert!(wrong_ca.to_string().contains("not signed by the given CA"), "{wrong_ca}");

    assert_no_call_took_effect(&via).await;
}

#[tokio::test]
async fn a_wrong_or_invalid_server_name_is_refused() {
    let cluster_certs = &*CLUSTER_CERTS;
    let sim = SimCluster::secure(4, cluster_certs.path()).await;
    let via = sim.via(1);

    // The client expects a name that the node's certificate lacks: of all nodes, or only of this one.
    let as_root = || Secure::certs_dir(cluster_certs.path(), "root");
    for secure in
        [as_root().server_name("kw9.example"), as_root().server_name_of(via.address.clone(), "kw9.example")]
    {
        let name = assert_all_calls_fail(&via, secure).await;
        assert_eq!(name.kind(), PortErrorKind::Tls, "{}", name.chain());
        assert!(
            name.to_string().contains("another name") && name.to_string().contains("kw9.example"),
            "{name}"
        );
    }

    let invalid_name = assert_all_calls_fail(&via, as_root().server_name("no name")).await;
    assert_eq!(invalid_name.kind(), PortErrorKind::Config, "{invalid_name}");

    assert_no_call_took_effect(&via).await;
}

#[tokio::test]
async fn plaintext_to_a_secure_node_is_a_tls_error() {
    let cluster_certs = &*CLUSTER_CERTS;
    let sim = SimCluster::secure(4, cluster_certs.path()).await;
    let via = sim.via(1);

    let plaintext = fails(insecure().mark(&via, &[NodeId(4)], DEADLINE).await);
    assert_eq!(plaintext.kind(), PortErrorKind::Tls, "{}", plaintext.chain());
    assert!(plaintext.to_string().contains("secure"), "{plaintext}");

    assert_no_call_took_effect(&via).await;
}

#[tokio::test]
async fn tls_to_an_insecure_node_reports_that_it_lacks_tls() {
    let certs = &*CLUSTER_CERTS;
    let sim = SimCluster::plain(3, Pace::Times(20.0)).await;
    let secure = rpc(Secure::certs_dir(certs.path(), "root"));

    let error = fails(secure.status(&sim.via(1), &[NodeId(1)], DEADLINE).await);

    assert_eq!(error.kind(), PortErrorKind::Tls, "{}", error.chain());
    assert!(error.to_string().contains("does not support TLS"), "{error}");
}

enum Wire<'a> {
    Plaintext,
    Tls { ca: &'a Path },
}

/// Calls `path` without a client certificate, and returns the gRPC code and message of the response.
async fn call_without_certificate(address: &Address, wire: Wire<'_>, path: &str) -> (String, String) {
    let stream = tokio::net::TcpStream::connect(address.as_str()).await.unwrap();
    let request = http::Request::post(format!("http://{address}{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(tonic::body::Body::empty())
        .unwrap();
    let answer = match wire {
        Wire::Plaintext => send(stream, request).await,
        Wire::Tls { ca } => {
            let mut roots = rustls::RootCertStore::empty();
            roots.add(CertificateDer::from_pem_file(ca).unwrap()).unwrap();
            let provider = kwdb_scale_tls::provider();
            let mut config = rustls::ClientConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(roots)
                .with_no_client_auth();
            config.alpn_protocols = vec![b"h2".to_vec()];
            let name = ServerName::try_from("localhost").unwrap();
            let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap();
            assert_eq!(stream.get_ref().1.alpn_protocol(), Some(b"h2".as_slice()));
            send(stream, request).await
        }
    };
    let header = |name: &str| answer.headers()[name].to_str().unwrap().replace("%20", " ");
    (header("grpc-status"), header("grpc-message"))
}

async fn send<S>(
    stream: S,
    request: http::Request<tonic::body::Body>,
) -> http::Response<hyper::body::Incoming>
where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static,
{
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender.send_request(request).await.unwrap()
}

#[tokio::test]
async fn the_simulator_rejects_calls_without_a_certificate_like_kwdb() {
    const GRPC_UNKNOWN: &str = "2";

    let cluster_certs = &*CLUSTER_CERTS;
    let sim = SimCluster::secure(3, cluster_certs.path()).await;
    let ca = cluster_certs.path().join("ca.crt");

    for method in ["Health", "DecommissionStatus", "Decommission", "Drain", "EnqueueRange"] {
        let path = format!("/kwbase.server.serverpb.Admin/{method}");
        let reply = call_without_certificate(&sim.addresses[0], Wire::Tls { ca: &ca }, &path).await;
        let text = "no client certificates in request";
        assert_eq!(reply, (GRPC_UNKNOWN.to_owned(), text.to_owned()), "{method}");
    }
}

#[tokio::test]
async fn the_simulator_rejects_unknown_methods_like_kwdb() {
    const GRPC_UNIMPLEMENTED: &str = "12";

    let plain = SimCluster::plain(3, Pace::Times(20.0)).await;
    let call_in_plaintext = |path| call_without_certificate(&plain.addresses[0], Wire::Plaintext, path);
    let unknown = call_in_plaintext("/kwbase.server.serverpb.Admin/Nope").await;
    let text = "unknown method Nope for service kwbase.server.serverpb.Admin";
    assert_eq!(unknown, (GRPC_UNIMPLEMENTED.to_owned(), text.to_owned()));

    let unknown = call_in_plaintext("/grpc.health.v1.Health/Check").await;
    assert_eq!(unknown, (GRPC_UNIMPLEMENTED.to_owned(), "unknown service grpc.health.v1.Health".to_owned()));
}

#[test]
fn missing_or_invalid_credentials_are_rejected_before_connecting() {
    let certs = &*CLUSTER_CERTS;
    let build_error = |secure: Secure| AdminRpc::builder().security(secure).build().unwrap_err();

    let no_certificate = build_error(Secure::ca_file(certs.path().join("ca.crt")));
    assert_eq!(no_certificate.kind(), PortErrorKind::Config, "{no_certificate}");
    assert!(no_certificate.to_string().contains("client.root.crt"), "{no_certificate}");

    let user_without_certificate = "bob";
    let missing_file = build_error(Secure::certs_dir(certs.path(), user_without_certificate));
    assert_eq!(missing_file.kind(), PortErrorKind::NotFound, "{missing_file}");
    assert!(missing_file.to_string().contains("client.bob.crt"), "{missing_file}");

    let cert = certs.path().join("client.root.crt");
    let certificate_as_key =
        build_error(Secure::ca_file(certs.path().join("ca.crt")).client_cert_files(&cert, &cert));
    assert_eq!(certificate_as_key.kind(), PortErrorKind::Config, "{certificate_as_key}");

    let key_of_alice = certs.path().join("client.alice.key");
    let wrong_key =
        build_error(Secure::ca_file(certs.path().join("ca.crt")).client_cert_files(&cert, key_of_alice));
    assert_eq!(wrong_key.kind(), PortErrorKind::Config, "{wrong_key}");
}
