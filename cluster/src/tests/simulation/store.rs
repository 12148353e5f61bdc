//! The store of a simulation. It outlives every dnode, and does all that real ones were seen to do.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use archive::{Memory, Objects};
use async_trait::async_trait;
use bytes::Bytes;

use super::system;

/// Objects in memory behind a bad link.
#[derive(Default)]
pub(super) struct Store {
    objects: Memory,
    moody: AtomicBool,
    /// It says 503 until then.
    away_until_ms: AtomicU64,
    latency_ms: AtomicU64,
}

impl Store {
    /// Whether single requests fail from now on.
    pub(super) fn set_moody(&self, moody: bool) {
        self.moody.store(moody, Ordering::Relaxed);
    }

    /// Makes each request and each answer take so many milliseconds.
    pub(super) fn set_latency(&self, ms: u64) {
        self.latency_ms.store(ms, Ordering::Relaxed);
    }

    /// All requests fail for so long.
    pub(super) fn go_away(&self, ms: u64) {
        self.away_until_ms.store(system::now_ms() + ms, Ordering::Relaxed);
    }

    fn once_in(&self, times: u32) -> bool {
        self.moody.load(Ordering::Relaxed) && rand::random_ratio(1, times)
    }

    /// The way there, or back.
    async fn travel(&self) -> io::Result<()> {
        if let latency_ms @ 1.. = self.latency_ms.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(latency_ms)).await;
        }
        if self.once_in(4) {
            tokio::time::sleep(Duration::from_millis(if self.once_in(50) { 2_000 } else { 20 })).await;
        }
        let away = system::now_ms() < self.away_until_ms.load(Ordering::Relaxed);
        if away || self.once_in(200) { Err(io::Error::other("503")) } else { Ok(()) }
    }

    async fn serve<T>(&self, request: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        self.travel().await?;
        let answer = request.await;
        self.travel().await.and(answer)
    }
}

#[async_trait]
impl Objects for Store {
    async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.serve(self.objects.put(name, bytes)).await
    }

    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<bool> {
        // 409, and nothing is stored.
        if self.once_in(10) {
            return Ok(false);
        }
        let created = self.serve(self.objects.create(name, bytes)).await?;
        // The answer is lost, and the client gives up, or its next try meets its first.
        if self.once_in(10) { Err(io::Error::other("500")) } else { Ok(created && !self.once_in(10)) }
    }

    async fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        self.serve(self.objects.get(name)).await
    }

    async fn list(&self, folder: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        self.serve(self.objects.list(folder, after)).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        self.serve(self.objects.remove(name)).await
    }
}
