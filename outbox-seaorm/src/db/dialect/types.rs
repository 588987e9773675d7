//! The types of columns.

/// The types of columns and the options of tables, in the words of one database.
pub(crate) struct Types {
    /// A primary key that counts up.
    pub(crate) serial: &'static str,
    pub(crate) number: &'static str,
    /// A small number.
    pub(crate) count: &'static str,
    pub(crate) id: &'static str,
    pub(crate) time: &'static str,
    /// A name of up to 64 characters, compared by bytes.
    pub(crate) name: &'static str,
    /// The same with up to 255 characters.
    pub(crate) long_name: &'static str,
    /// A state or a reason: up to 32 ASCII characters.
    pub(crate) state: &'static str,
    pub(crate) message_id: &'static str,
    pub(crate) event_type: &'static str,
    pub(crate) subject: &'static str,
    pub(crate) key: &'static str,
    pub(crate) headers: &'static str,
    pub(crate) payload: &'static str,
    /// The options after the columns of a table.
    pub(crate) table: &'static str,
    /// The same for a table whose primary key has several columns.
    pub(crate) keyed_table: &'static str,
    /// The same for an outbox.
    pub(crate) queue: &'static str,
}
