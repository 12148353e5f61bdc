//! LISTEN, UNLISTEN and NOTIFY in one session. They take effect when their transaction commits.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use model::notification::{Channel, Inbox, Notification, QUEUE_BYTES_MAX};
use model::{DataPlane, DatabaseId, Result, fail};
use parking_lot::Mutex;

use syntax::charset::reject_nul;
use syntax::statement::ChannelCommand;

/// The maximum length of a payload in bytes, as in PostgreSQL.
const PAYLOAD_BYTES_MAX: usize = 7999;
/// The maximum bytes of one transaction's commands. Its notifications fit into a queue that is half full.
const TRANSACTION_BYTES_MAX: usize = QUEUE_BYTES_MAX / 2;

/// The notification state of a session. `pg_notify` reaches it from the threads that run queries.
#[derive(Default)]
pub struct Notifier {
    pending: Mutex<PendingCommands>,
    /// Created when the first LISTEN commits.
    inbox: OnceLock<Arc<Inbox>>,
    /// The delivery of the last committed notifications, which follows that of all earlier ones.
    delivery: Mutex<Option<BoxFuture<'static, Vec<String>>>>,
}

/// The commands of the open transaction.
#[derive(Default)]
struct PendingCommands {
    commands: Vec<Command>,
    bytes: usize,
    /// The notifications among `commands`. A transaction sends equal ones only once.
    distinct: HashSet<Arc<Notification>>,
    /// The name of each savepoint, with the number of commands before it.
    savepoints: Vec<(String, usize)>,
}

enum Command {
    Listen(Channel),
    Unlisten(Option<String>),
    Notify(Arc<Notification>),
}

impl Command {
    fn bytes(&self) -> usize {
        match self {
            Self::Notify(notification) => notification.bytes(),
            Self::Listen(_) | Self::Unlisten(_) => size_of::<Self>() + ChannelCommand::NAME_BYTES_MAX,
        }
    }
}

impl Notifier {
    /// Adds a command to the open transaction and returns its tag. `backend` is the session's process id.
    ///
    /// # Errors
    ///
    /// 22023 for an invalid channel or payload, and 54000 if the transaction has too many notifications.
    pub(crate) fn queue(
        &self,
        command: ChannelCommand,
        database: Option<DatabaseId>,
        backend: i32,
    ) -> Result<&'static str> {
        let (tag, command) = match command {
            ChannelCommand::Listen(name) => ("LISTEN", Command::Listen(Channel { database, name })),
            ChannelCommand::Unlisten(name) => ("UNLISTEN", Command::Unlisten(name)),
            ChannelCommand::Notify(name, payload) => {
                check_notification(&name, &payload)?;
                (
                    "NOTIFY",
                    Command::Notify(Arc::new(Notification { channel: Channel { database, name }, payload, backend })),
                )
            }
        };
        let mut pending = self.pending.lock();
        if pending.bytes + command.bytes() > TRANSACTION_BYTES_MAX {
            fail!(
                ProgramLimitExceeded,
                "a transaction can send at most {} MiB of notifications",
                TRANSACTION_BYTES_MAX >> 20
            );
        }
        if let Command::Notify(notification) = &command
            && !pending.distinct.insert(Arc::clone(notification))
        {
            return Ok(tag);
        }
        pending.bytes += command.bytes();
        pending.commands.push(command);
        Ok(tag)
    }

    /// Records a SAVEPOINT.
    pub fn add_savepoint(&self, name: &str) {
        let pending = &mut *self.pending.lock();
        pending.savepoints.push((name.to_owned(), pending.commands.len()));
    }

    /// Forgets a savepoint and all later ones.
    pub fn release_savepoint(&self, name: &str) {
        let savepoints = &mut self.pending.lock().savepoints;
        savepoints.truncate(savepoints.iter().rposition(|(savepoint, _)| savepoint == name).unwrap_or(usize::MAX));
    }

    /// Discards the commands since a savepoint.
    pub fn roll_back_to(&self, name: &str) {
        let pending = &mut *self.pending.lock();
        let Some(index) = pending.savepoints.iter().rposition(|(savepoint, _)| savepoint == name) else { return };
        pending.savepoints.truncate(index + 1);
        for command in pending.commands.drain(pending.savepoints[index].1..) {
            pending.bytes -= command.bytes();
            if let Command::Notify(notification) = command {
                pending.distinct.remove(&notification);
            }
        }
    }

    /// Carries out the transaction's commands if it has committed, and discards them otherwise.
    pub fn end_transaction(&self, is_committed: bool, plane: &dyn DataPlane) {
        let commands = std::mem::take(&mut *self.pending.lock()).commands;
        let Some(bus) = (is_committed && !commands.is_empty()).then(|| plane.notifications()).flatten() else { return };
        let subscribe = || {
            let inbox = Arc::default();
            bus.subscribe(&inbox);
            inbox
        };
        let mut notifications = Vec::new();
        for command in commands {
            match (command, self.inbox()) {
                (Command::Notify(notification), _) => notifications.push(notification),
                (Command::Listen(channel), _) => {
                    _ = self.inbox.get_or_init(subscribe).with_channels(|channels| channels.insert(channel))
                }
                (Command::Unlisten(name), Some(inbox)) => {
                    inbox.with_channels(|channels| {
                        channels.retain(|channel| name.as_ref().is_some_and(|name| *name != channel.name))
                    });
                }
                (Command::Unlisten(_), None) => {}
            }
        }
        if !notifications.is_empty() {
            *self.delivery.lock() = Some(bus.publish(notifications));
        }
    }

    /// Returns the session's inbox, if it has ever listened.
    pub fn inbox(&self) -> Option<&Arc<Inbox>> {
        self.inbox.get()
    }

    /// Returns the delivery of the notifications that were committed since the last call. It yields warnings.
    pub fn take_delivery(&self) -> Option<BoxFuture<'static, Vec<String>>> {
        self.delivery.lock().take()
    }
}

fn check_notification(channel: &str, payload: &str) -> Result<()> {
    if channel.is_empty() {
        fail!(InvalidParameterValue, "channel name cannot be empty");
    }
    if channel.len() > ChannelCommand::NAME_BYTES_MAX {
        fail!(InvalidParameterValue, "channel name too long");
    }
    if payload.len() > PAYLOAD_BYTES_MAX {
        fail!(InvalidParameterValue, "payload string too long");
    }
    reject_nul(payload)?;
    Ok(())
}
