//! The simulated object store. It outlives every dnode, and has all the faults that were observed in real stores.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use archive::{MemoryObjectStore, ObjectStorage};
use async_trait::async_trait;
use bytes::Bytes;

use super::system;

/// An in-memory object store with injected latency and failures.
#[derive(Default)]
pub(super) struct SimulatedStore {
    objects: std::sync::Arc<MemoryObjectStore>,
    cold_writes: AtomicU64,
    flaky: AtomicBool,
    /// All requests fail with 503 until this time.
    outage_until_ms: AtomicU64,
    latency_ms: AtomicU64,
}

impl SimulatedStore {
    pub(super) fn open_without_faults(&self, url: &str) -> archive::Archive {
        archive::Archive::with_store(self.objects.clone(), url, None)
    }

    pub(super) fn count_cold_writes(&self) -> u64 {
        self.cold_writes.load(Ordering::Relaxed)
    }

    /// Serves a request for one object. Those for cold runs can fail but take no time, because they block their dnode.
    async fn serve_object<T>(&self, name: &str, request: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        if !name.starts_with("cold/run/") {
            return self.serve(request).await;
        }
        self.check_available()?;
        request.await
    }

    /// Enables or disables random failures of individual requests.
    pub(super) fn set_flaky(&self, moody: bool) {
        self.flaky.store(moody, Ordering::Relaxed);
    }

    /// Delays each request and each response by `ms` milliseconds.
    pub(super) fn set_latency(&self, ms: u64) {
        self.latency_ms.store(ms, Ordering::Relaxed);
    }

    /// Makes all requests fail for the next `ms` milliseconds.
    pub(super) fn start_outage(&self, ms: u64) {
        self.outage_until_ms.store(system::now_ms() + ms, Ordering::Relaxed);
    }

    fn once_in(&self, times: u32) -> bool {
        self.flaky.load(Ordering::Relaxed) && rand::random_ratio(1, times)
    }

    /// Simulates the latency and failures of one direction of a request.
    async fn simulate_transit(&self) -> io::Result<()> {
        if let latency_ms @ 1.. = self.latency_ms.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(latency_ms)).await;
        }
        if self.once_in(4) {
            tokio::time::sleep(Duration::from_millis(if self.once_in(50) { 2_000 } else { 20 })).await;
        }
        self.check_available()
    }

    fn check_available(&self) -> io::Result<()> {
        let away = system::now_ms() < self.outage_until_ms.load(Ordering::Relaxed);
        if away || self.once_in(200) { Err(io::Error::other("503")) } else { Ok(()) }
    }

    async fn serve<T>(&self, request: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        self.simulate_transit().await?;
        let answer = request.await;
        self.simulate_transit().await.and(answer)
    }
}

#[async_trait]
impl ObjectStorage for SimulatedStore {
    async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.cold_writes.fetch_add(name.starts_with("cold/run/").into(), Ordering::Relaxed);
        self.serve_object(name, self.objects.put(name, bytes)).await
    }

    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<bool> {
        // Report a conflict (409) without storing anything.
        if self.once_in(10) {
            return Ok(false);
        }
        let created = self.serve(self.objects.create(name, bytes)).await?;
        // Simulate a lost response: either the client gives up, or its retry conflicts with its first attempt.
        if self.once_in(10) { Err(io::Error::other("500")) } else { Ok(created && !self.once_in(10)) }
    }

    async fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        self.serve_object(name, self.objects.get(name)).await
    }

    async fn list(&self, folder: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        self.serve(self.objects.list(folder, after)).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        self.serve(self.objects.remove(name)).await
    }
}
