//! The statements that use notification channels.

/// LISTEN, UNLISTEN or NOTIFY.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChannelCommand {
    /// LISTEN, with the channel.
    Listen(String),
    /// UNLISTEN, with the channel or `None` for all.
    Unlisten(Option<String>),
    /// NOTIFY, with the channel and the payload.
    Notify(String, String),
}

impl ChannelCommand {
    /// The maximum length of a channel's name in bytes, as for any identifier in PostgreSQL.
    pub const NAME_BYTES_MAX: usize = 63;
}
