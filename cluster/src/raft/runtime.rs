//! Runs the core, the I/O forwarder and the apply worker of a group in one task.
//!
//! An entry passes from each of them to the next. As separate tasks, they make tokio wake other threads, which costs a
//! small write more than all else that Raft does. Work that may take long must not delay the core's heartbeats, so a
//! member can [leave](choose_place) the shared task for a while.

use std::cell::Cell;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::channel::{mpsc, oneshot};
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use futures::{FutureExt, StreamExt};
use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;

use crate::world::spawn_task;

/// The number of times that the members may wake each other before the task yields.
const ROUNDS_MAX: usize = 16;

tokio::task_local! {
    /// The task that gets the futures which openraft spawns.
    static SPAWN_TARGET: SharedTask;
}

thread_local! {
    /// The place of the member that is being polled. The member changes it in order to move.
    static PLACE: Cell<Option<Place>> = const { Cell::new(None) };
}

/// Where a member runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Shared,
    OwnTask,
}

type Member = BoxFuture<'static, ()>;

/// A task that runs several futures. It ends when they have ended and no handle is left.
#[derive(Clone)]
pub(super) struct SharedTask(mpsc::UnboundedSender<Member>);

impl SharedTask {
    pub(super) fn start() -> Self {
        let (sender, members) = mpsc::unbounded();
        spawn_task(absorb_wakes(members.for_each_concurrent(None, host_member)));
        Self(sender)
    }

    /// Adds a member, which must not panic. It is dropped if the runtime is shutting down.
    fn add(&self, member: impl Future<Output = ()> + Send + 'static) {
        drop(self.0.unbounded_send(member.boxed()));
    }

    /// Runs `work`. Whatever openraft spawns meanwhile becomes a member.
    pub(super) async fn adopt_spawns<T>(&self, work: impl Future<Output = T>) -> T {
        SPAWN_TARGET.scope(self.clone(), work).await
    }
}

/// Moves the calling member to `place`. Outside a member, it does nothing.
pub(super) async fn choose_place(place: Place) {
    std::future::poll_fn(|_| {
        if PLACE.get().is_none_or(|current| current == place) {
            return Poll::Ready(());
        }
        // No waker is needed, because the member is polled in its new place at once.
        PLACE.set(Some(place));
        Poll::Pending
    })
    .await;
}

/// Runs a member to its end, in the places that it chooses.
async fn host_member(mut member: Member) {
    while let Some(leaving) = run_in_place(member, Place::Shared).await
        && let Ok(Some(returning)) = spawn_task(run_in_place(leaving, Place::OwnTask)).await
    {
        member = returning;
    }
}

/// Runs a member until it ends, or returns it when it wants to move.
async fn run_in_place(mut member: Member, place: Place) -> Option<Member> {
    let poll = |context: &mut Context<'_>| {
        PLACE.set(Some(place));
        let has_ended = member.poll_unpin(context).is_ready();
        let wants_to_move = PLACE.take() != Some(place);
        if has_ended || wants_to_move { Poll::Ready(has_ended) } else { Poll::Pending }
    };
    let has_ended = std::future::poll_fn(poll).await;
    (!has_ended).then_some(member)
}

/// Polls `work` again if it is woken while it runs. tokio would treat that as a yield, and wake another thread.
async fn absorb_wakes(work: impl Future<Output = ()>) {
    let mut work = pin!(work);
    let relay = Arc::new(WakeRelay::default());
    let waker = Waker::from(Arc::clone(&relay));
    std::future::poll_fn(|context| {
        relay.task.register(context.waker());
        for _ in 0..ROUNDS_MAX {
            relay.state.swap(WakeRelay::POLLING, Ordering::AcqRel);
            if work.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return Poll::Ready(());
            }
            if relay.state.fetch_and(!WakeRelay::POLLING, Ordering::AcqRel) & WakeRelay::WOKEN == 0 {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Wakes a task, unless that is being polled and will notice by itself.
#[derive(Default)]
struct WakeRelay {
    state: AtomicU8,
    task: AtomicWaker,
}

impl WakeRelay {
    const POLLING: u8 = 1;
    const WOKEN: u8 = 2;
}

impl Wake for WakeRelay {
    fn wake(self: Arc<Self>) {
        if self.state.fetch_or(Self::WOKEN, Ordering::AcqRel) == 0 {
            self.task.wake();
        }
    }
}

/// Tokio's runtime, except that it spawns into a [`SharedTask`] during [`SharedTask::adopt_spawns`].
#[derive(Debug)]
pub(crate) struct SharingRuntime(TokioRuntime);

impl AsyncRuntime for SharingRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let Ok(shared) = SPAWN_TARGET.try_with(SharedTask::clone) else { return TokioRuntime::spawn(future) };
        let (sender, outcome) = oneshot::channel();
        shared.add(AssertUnwindSafe(future.boxed()).catch_unwind().map(|outcome| drop(sender.send(outcome))));

        // This task only stands for the member, whose panic openraft expects to see in the handle.
        TokioRuntime::spawn(async {
            let Ok(outcome) = outcome.await else { return std::future::pending().await };
            outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_member_that_has_left_blocks_no_other_and_can_return() {
        let shared = SharedTask::start();
        let (release, released) = std::sync::mpsc::channel();
        let (has_left, left) = oneshot::channel();
        let spawn_both = async {
            let slow = SharingRuntime::spawn(async move {
                choose_place(Place::OwnTask).await;
                has_left.send(()).unwrap();
                tokio::task::block_in_place(|| released.recv_timeout(Duration::from_secs(60))).unwrap();
                choose_place(Place::Shared).await;
                tokio::task::id()
            });
            let quick = SharingRuntime::spawn(async move {
                left.await.unwrap();
                release.send(()).unwrap();
                tokio::task::id()
            });
            (slow, quick)
        };
        let (slow, quick) = shared.adopt_spawns(spawn_both).await;
        assert_eq!(slow.await.unwrap(), quick.await.unwrap());
    }

    #[tokio::test]
    async fn a_panic_reaches_the_handle_and_spares_the_other_members() {
        let shared = SharedTask::start();
        let spawn_both = async { [true, false].map(|fails| SharingRuntime::spawn(async move { assert!(!fails) })) };
        let [failing, other] = shared.adopt_spawns(spawn_both).await;
        assert!(failing.await.unwrap_err().is_panic());
        other.await.unwrap();
    }
}
