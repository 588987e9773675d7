//! Limits the size of statements. MySQL closes the connection after a statement above `max_allowed_packet`.

use sea_orm::DbErr;

use crate::db::{Db, dialect::Query};

/// One statement carries at most this many bytes, or one row.
const MAX_BYTES: usize = 4 << 20;
/// Rows of up to this many bytes in total are written without a query for the server's `max_allowed_packet`.
pub(crate) const SMALL: usize = 256 << 10;

/// The most bytes that the server accepts in one statement. `None` if the server has no relevant limit, or if the rows
/// are so small that the server was not asked.
#[derive(Clone, Copy)]
pub(crate) struct PacketLimit(pub(crate) Option<usize>);

impl PacketLimit {
    /// Returns the limit for rows that have `bytes` in total. For small rows, the server is not asked.
    pub(crate) async fn read(db: &Db, connection: &dyn Query, bytes: usize) -> Result<Self, DbErr> {
        if bytes <= SMALL {
            return Ok(Self(None));
        }
        db.dialect().packet_limit(connection).await.map(Self)
    }

    /// Returns how many bytes of rows one statement may carry.
    pub(crate) fn per_statement(self) -> usize {
        self.0.map_or(MAX_BYTES, |packet| packet.min(MAX_BYTES))
    }
}
