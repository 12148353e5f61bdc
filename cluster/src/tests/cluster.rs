//! Tests three dnodes in one process: every kind of statement through every dnode, with each dnode down in turn. They
//! run over the in-process network and over TCP, with and without TLS.

use std::path::PathBuf;
use std::sync::Arc;

use ::tests::{eventually, wait_until};
use model::options::DatabaseOptions;
use model::plane::{Command, Reply, Status};
use model::schema::{RelationKind, Table};
use model::write::{Change, Tables};
use model::{DataPlane, TimeRange, VgroupId};
use tokio::net::TcpSocket;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::dnode::{create, create_database, read, rows, settings, start_when_released, stop, write};
use crate::catalog::FIRST_DATABASE;
use crate::node::StartError;
use crate::peers::local::LocalNetwork;
use crate::peers::wire::{self, WireNetwork};
use crate::peers::{Network, Request};
use crate::tls::{PeerTls, authority};
use crate::{Node, Settings, World};

/// The gRPC server of a dnode that listens on its own port.
struct RpcServer {
    stop: oneshot::Sender<()>,
    task: JoinHandle<std::io::Result<()>>,
}

/// A test cluster, which initially has three dnodes.
pub(super) struct Cluster {
    /// The in-process network, or `None` for TCP.
    pub(super) network: Option<LocalNetwork>,
    pub(super) settings: Vec<Settings>,
    pub(super) nodes: Vec<Option<Arc<Node>>>,
    servers: Vec<Option<RpcServer>>,
    directory: tempfile::TempDir,
    /// The directory of the CA for TCP connections, or `None` for no encryption.
    authority: Option<PathBuf>,
}

impl Cluster {
    async fn start(network: Option<LocalNetwork>) -> Self {
        Self::start_with(network, |_| {}).await
    }

    pub(super) async fn start_with(network: Option<LocalNetwork>, change: impl Fn(&mut Settings)) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let settings = Vec::new();
        let nodes = Vec::new();
        let served = Vec::new();
        let cluster = Self { network, settings, nodes, servers: served, directory, authority: None };
        cluster.with_three_dnodes(change).await
    }

    /// Starts a cluster with a single dnode.
    pub(super) async fn start_single(network: Option<LocalNetwork>, change: impl Fn(&mut Settings)) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let settings = Vec::new();
        let nodes = Vec::new();
        let served = Vec::new();
        let mut cluster = Self { network, settings, nodes, servers: served, directory, authority: None };
        cluster.add_dnode(change).await;
        cluster
    }

    /// Starts a cluster over TCP with TLS.
    async fn start_encrypted() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let authority = directory.path().join("ca");
        authority::create_ca(&authority, 1).expect("made");
        let settings = Vec::new();
        let nodes = Vec::new();
        let served = Vec::new();
        let cluster = Self { network: None, settings, nodes, servers: served, directory, authority: Some(authority) };
        cluster.with_three_dnodes(|_| {}).await
    }

    async fn with_three_dnodes(mut self, change: impl Fn(&mut Settings)) -> Self {
        for _ in 0..3 {
            self.add_dnode(&change).await;
        }
        self.wait_for_mnodes().await;
        self.wait_for_initial_replicas().await;
        self
    }

    /// Returns the TLS configuration for the dnode at `endpoint`, if the cluster uses TLS.
    fn tls(&self, endpoint: &str) -> Option<Arc<PeerTls>> {
        let folder = self.directory.path().join(endpoint);
        if !folder.exists() {
            let host = endpoint.rsplit_once(':').expect("host:port").0.to_owned();
            authority::issue_certificate(self.authority.as_ref()?, &[host], 1, &folder, false).expect("made");
        }
        Some(PeerTls::open(&folder, endpoint).expect("of use"))
    }

    /// Starts one more dnode, which joins.
    pub(super) async fn add_dnode(&mut self, change: impl Fn(&mut Settings)) {
        let number = self.settings.len() + 1;
        let endpoint = match &self.network {
            Some(_) => format!("d{number}:6030"),
            None => format!("127.0.0.1:{}", ::tests::free_port()),
        };
        let first_ep = self.settings.first().map_or(String::new(), |first: &Settings| first.endpoint.clone());
        let path = self.directory.path().join(number.to_string());
        let mut config = Settings { endpoint, first_ep, leader_wait_ms: 60_000, ..settings(&path) };
        change(&mut config);
        self.settings.push(config);
        self.nodes.push(None);
        self.servers.push(None);
        self.start_dnode(number - 1).await.expect("starts");
    }

    pub(super) async fn start_dnode(&mut self, at: usize) -> Result<(), StartError> {
        let settings = self.settings[at].clone();
        let world = match &self.network {
            Some(network) => network.world(&settings),
            None => {
                let network = WireNetwork::new(&settings.endpoint, self.tls(&settings.endpoint));
                let socket = TcpSocket::new_v4().expect("a socket");
                socket.set_reuseaddr(true).expect("set");
                socket.bind(settings.endpoint.parse().expect("an address")).expect("the port is free");
                let listener = socket.listen(64).expect("listens");
                let (stop, stopped) = oneshot::channel();
                let serving = wire::serve(network.clone(), listener, None, async { drop(stopped.await) });
                self.servers[at] = Some(RpcServer { stop, task: tokio::spawn(serving) });
                World::real(network)
            }
        };
        self.nodes[at] = Some(start_when_released(&world, &settings).await?);
        Ok(())
    }

    pub(super) async fn stop_dnode(&mut self, at: usize) {
        stop(self.nodes[at].take().expect("runs")).await;
        if let Some(served) = self.servers[at].take() {
            let _ = served.stop.send(());
            served.task.abort();
            let _ = served.task.await;
        }
    }

    /// Kills a dnode like `kill -9`, without a flush or a leader transfer.
    pub(super) async fn kill(&mut self, at: usize) {
        let node = self.nodes[at].take().expect("runs");
        node.simulate_crash().await;
        drop(node);
        if let Some(served) = self.servers[at].take() {
            served.task.abort();
            let _ = served.task.await;
        }
    }

    pub(super) async fn restart(&mut self, at: usize) {
        self.stop_dnode(at).await;
        self.start_dnode(at).await.expect("starts again");
    }

    pub(super) fn plane(&self, at: usize) -> Arc<dyn DataPlane> {
        self.nodes[at].as_ref().expect("runs").plane()
    }

    pub(super) fn node(&self, at: usize) -> &Arc<Node> {
        self.nodes[at].as_ref().expect("runs")
    }

    /// Returns the index of the dnode that leads a vgroup, as confirmed by a read barrier.
    pub(super) async fn leader(&self, vgroup: VgroupId) -> usize {
        eventually(async || {
            for at in 0..3 {
                let Some(replica) = self.node(at).replica(vgroup) else { continue };
                if replica.group.read_barrier().await.is_ok() {
                    return Ok(at);
                }
            }
            Err(format!("{vgroup:?} has no leader"))
        })
        .await
    }

    pub(super) async fn status(&self, at: usize) -> Status {
        match self.plane(at).admin(Command::Status).await.expect("status") {
            Reply::Status(status) => status,
            other => panic!("{other:?}"),
        }
    }

    /// Waits until the initial database has all its replicas. With balancing, it gets three as soon as three dnodes
    /// can hold one.
    async fn wait_for_initial_replicas(&self) {
        wait_until("the initial database is replicated", async || {
            let catalog = self.plane(0).catalog();
            let database = catalog.database(FIRST_DATABASE).expect("the founder has created it");
            database.options.replica == 3 || !self.settings[0].balance || catalog.replica_hosts().count() < 3
        })
        .await;
        self.wait_for_moves(0).await;
    }

    /// Waits until the mnode group has grown to three voters.
    async fn wait_for_mnodes(&self) {
        wait_until("three mnodes vote", async || {
            let voting = |role: &str| matches!(role, "leader" | "follower");
            self.status(0).await.mnodes.iter().filter(|mnode| voting(&mnode.role)).count() == 3
        })
        .await;
    }

    pub(super) async fn shutdown(mut self) {
        for at in 0..self.nodes.len() {
            if self.nodes[at].is_some() {
                self.stop_dnode(at).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_dnodes_serve_every_statement_with_one_down() {
    let network = LocalNetwork::new();
    let mut cluster = Cluster::start(Some(network.clone())).await;
    let options = DatabaseOptions { vgroups: 2, replica: 3, ..DatabaseOptions::default() };
    let database = create_database(&*cluster.plane(1), "d", options).await;
    let meters = create(&*cluster.plane(2), database, "s", RelationKind::Super).await;
    for at in 0..3 {
        let plane = cluster.plane(at);
        plane.refresh().await.expect("the mnode group has a leader");
        let effect = write(&*plane, database, rows(&meters, &["a", "b", "c", "d"], at as i64 * 10, 10)).await;
        assert_eq!(effect.expect("written").written, 40);
    }
    for at in 0..3 {
        let plane = cluster.plane(at);
        assert_eq!(read(&*plane, &meters).await.len(), 120, "through gateway {at}");
        let found = plane.lookup(database, &["a".to_owned(), "z".to_owned()]).await.expect("looked up");
        assert!(matches!(found.as_slice(), [Some(Table::Child(_)), None]));
        let range = TimeRange { min: 0, max: 0 };
        let delete = Change::DeleteRange { suid: meters.suid, tables: Tables::All, range };
        assert_eq!(write(&*plane, database, delete).await.expect("deleted").deleted, 0);
    }

    // Partition each dnode in turn. The other two continue, and it catches up afterwards.
    let mut expected = 120;
    for away in 0..3 {
        network.partition(&cluster.settings[away].endpoint);
        let plane = cluster.plane((away + 1) % 3);
        let change = rows(&meters, &["a", "b", "c", "d"], 100 + away as i64 * 10, 10);
        write(&*plane, database, change).await.expect("two are a majority");
        let name = format!("n{away}");
        create(&*plane, database, &name, RelationKind::Normal).await;
        expected += 40;
        assert_eq!(read(&*plane, &meters).await.len(), expected);
        network.heal(&cluster.settings[away].endpoint);
        let plane = cluster.plane(away);
        assert!(plane.refresh().await.expect("back").database("d").expect("there").relations.contains_key(&name));
        assert_eq!(read(&*plane, &meters).await.len(), expected);
    }

    for at in 0..3 {
        cluster.restart(at).await;
        assert_eq!(read(&*cluster.plane(at), &meters).await.len(), expected);
    }
    let status = cluster.status(1).await;
    assert!(status.dnodes.len() == 3 && status.dnodes.iter().all(|dnode| dnode.status == "ready"));
    let vgroups = cluster.plane(1).catalog().database("d").expect("there").vgroups.clone();
    let vnodes = status.vnodes.iter().filter(|vnode| vgroups.contains(&vnode.vgroup));
    assert_eq!((status.mnodes.len(), vnodes.count()), (3, 6));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_works_over_tcp() {
    let mut cluster = Cluster::start(None).await;
    let options = DatabaseOptions { vgroups: 3, replica: 3, ..DatabaseOptions::default() };
    let database = create_database(&*cluster.plane(2), "d", options).await;
    let meters = create(&*cluster.plane(1), database, "s", RelationKind::Super).await;
    let mut expected = 0;
    for at in 0..3 {
        let plane = cluster.plane(at);
        plane.refresh().await.expect("the mnode group has a leader");
        let change = rows(&meters, &["a", "b", "c", "d", "e", "f"], at as i64 * 10, 10);
        assert_eq!(write(&*plane, database, change).await.expect("written").written, 60);
        expected += 60;
    }
    // Stop each dnode in turn. The others continue, and it returns with the same identity.
    for away in 0..3 {
        cluster.stop_dnode(away).await;
        let plane = cluster.plane((away + 1) % 3);
        let change = rows(&meters, &["a", "b", "c", "d", "e", "f"], 100 + away as i64 * 10, 10);
        write(&*plane, database, change).await.expect("two are a majority");
        expected += 60;
        assert_eq!(read(&*plane, &meters).await.len(), expected, "without {away}");
        let status = cluster.status((away + 1) % 3).await;
        assert_eq!(status.dnodes.iter().filter(|dnode| dnode.status == "offline").count(), 1);
        cluster.start_dnode(away).await.expect("starts again");
        assert_eq!(read(&*cluster.plane(away), &meters).await.len(), expected, "through {away}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_works_over_tls_and_rejects_outsiders() {
    let mut cluster = Cluster::start_encrypted().await;
    let options = DatabaseOptions { vgroups: 2, replica: 3, ..DatabaseOptions::default() };
    let database = create_database(&*cluster.plane(2), "d", options).await;
    let meters = create(&*cluster.plane(1), database, "s", RelationKind::Super).await;
    cluster.stop_dnode(1).await;
    let change = rows(&meters, &["a", "b", "c", "d"], 0, 10);
    write(&*cluster.plane(2), database, change).await.expect("two are a majority");
    cluster.start_dnode(1).await.expect("starts again");
    for at in 0..3 {
        assert_eq!(read(&*cluster.plane(at), &meters).await.len(), 40, "through {at}");
    }

    // A request succeeds with a certificate from the cluster's CA, and fails with none or with one from another CA.
    let other = tempfile::tempdir().expect("a directory");
    authority::create_ca(&other.path().join("ca"), 1).expect("made");
    authority::issue_certificate(&other.path().join("ca"), &["127.0.0.1".to_owned()], 1, other.path(), false)
        .expect("made");
    let stranger = PeerTls::open(other.path(), "127.0.0.1:1").expect("of use");
    let called = cluster.settings[0].endpoint.clone();
    let ask = async |tls| WireNetwork::new("127.0.0.1:1", tls).call(&called, Request::Status).await;
    ask(cluster.tls("127.0.0.1:1")).await.expect("answered");
    ask(None).await.unwrap_err();
    // Query workers also need the identity of a dnode, and are not reached at all without a certificate.
    for (tls, code) in [(cluster.tls("127.0.0.1:1"), tonic::Code::PermissionDenied), (None, tonic::Code::Unavailable)] {
        let request = tonic::codegen::http::Request::post("/worker/task").body(tonic::body::Body::empty());
        let response = WireNetwork::new("127.0.0.1:1", tls).call_worker(&called, false, request.expect("valid")).await;
        assert_eq!(tonic::Status::from_header_map(response.headers()).map(|status| status.code()), Some(code));
    }
    let refused = ask(Some(stranger)).await.unwrap_err();
    assert!(!refused.sent && refused.why.contains("untrusted authority"), "{refused:?}");
    // A client that trusts the cluster learns only after the handshake that it is not trusted itself.
    let trusted = [cluster.authority.as_ref().expect("there is one").join("ca.crt"), other.path().join("ca.crt")];
    let both = trusted.each_ref().map(|file| std::fs::read_to_string(file).expect("read")).concat();
    std::fs::write(&trusted[1], both).expect("written");
    let stranger = PeerTls::open(other.path(), "127.0.0.1:1").expect("of use");
    let refused = ask(Some(stranger)).await.unwrap_err();
    // The connection may close before the reason arrives.
    assert!(refused.why.contains("UnknownCA") || refused.why.contains("closed"), "{refused:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_dnode_transfers_leadership() {
    // The election timeout is so long that no election happens during this test.
    let patient = |settings: &mut Settings| (settings.election_min_ms, settings.election_max_ms) = (120_000, 121_000);
    let mut cluster = Cluster::start_with(Some(LocalNetwork::new()), patient).await;
    let options = DatabaseOptions { vgroups: 2, replica: 3, ..DatabaseOptions::default() };
    let database = create_database(&*cluster.plane(0), "d", options).await;
    let meters = create(&*cluster.plane(0), database, "s", RelationKind::Super).await;
    write(&*cluster.plane(0), database, rows(&meters, &["a", "b", "c", "d"], 0, 10)).await.expect("written");
    let leads = |status: &Status, dnode: u32| {
        status.vnodes.iter().filter(|vnode| vnode.dnode.0 == dnode && vnode.role == "leader").count()
    };
    let status = cluster.status(1).await;
    let away = (1..=3).max_by_key(|dnode| leads(&status, *dnode)).expect("three");
    assert!(leads(&status, away) > 0, "{status:?}");
    let others: Vec<usize> = (0..3).filter(|at| *at != away as usize - 1).collect();
    cluster.stop_dnode(away as usize - 1).await;
    let change = rows(&meters, &["a", "b", "c", "d"], 100, 10);
    write(&*cluster.plane(others[0]), database, change).await.expect("the two others lead");
    assert_eq!(read(&*cluster.plane(others[1]), &meters).await.len(), 80);
    create(&*cluster.plane(others[1]), database, "n", RelationKind::Normal).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn non_members_are_rejected() {
    let network = LocalNetwork::new();
    let mut cluster = Cluster::start(Some(network.clone())).await;
    // A dnode that has lost its data directory, and so its votes, must not rejoin.
    cluster.stop_dnode(2).await;
    let lost = cluster.settings[2].data_dir.clone();
    std::fs::remove_dir_all(&lost).expect("removed");
    let Err(StartError::NotJoined(why)) = cluster.start_dnode(2).await else { panic!("it was taken") };
    assert!(why.contains("\"d3:6030\" has already joined with a different data directory"), "{why}");
    // A dnode with the wrong token must not join either.
    let stranger = cluster.settings[2].data_dir.with_file_name("stranger");
    let settings = Settings {
        endpoint: "d9:6030".to_owned(),
        join_token: "guess".to_owned(),
        data_dir: stranger,
        ..cluster.settings[2].clone()
    };
    let world = network.world(&settings);
    let Err(StartError::NotJoined(why)) = Node::start(world, settings).await else { panic!("it was taken") };
    assert!(why.contains("token"), "{why}");
    cluster.shutdown().await;
}
