//! Discards dead letters, and keeps copies from which they can be restored.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    error::AdminError,
    handle::Admin,
    selection::MessageFilter,
    summary::{DeadLetterSummary, Stored},
};
use crate::{
    broker::{Broker, DeadLetter, DeadLetterBroker, DeadReason, WireMessage},
    message::wire,
    serde_time,
    store::{
        AdminStore, AuditKey, Backup, BackupKind, HeldChange, HeldReason, HeldRow, MessageKey,
        OrderedStore, OutboxRow,
    },
};

/// How long a discarded message can be restored, and how long the old payload of an edited one is kept. A runtime deletes the
/// copy within an hour afterwards.
pub const RESTORABLE_FOR: Duration = Duration::from_hours(7 * 24);
const PAGE: u32 = 500;

/// A discarded message that can be restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DiscardedMessage {
    /// The dead letter that it was, with its old id.
    pub dead_letter: DeadLetterSummary,
    /// The operator who has discarded it.
    pub operator: String,
    /// The operator's reason.
    pub reason: String,
    /// When it was discarded.
    #[serde(with = "serde_time")]
    pub discarded_at: SystemTime,
    /// Until when it can be restored.
    #[serde(with = "serde_time")]
    pub expires_at: SystemTime,
    #[serde(skip)]
    pub(super) key: AuditKey,
}

/// The content of a [`Backup`]. The summary's texts are shortened and escaped, so the exact ones are beside it.
#[derive(Serialize, Deserialize)]
struct Saved {
    summary: DeadLetterSummary,
    subject: String,
    form: Form,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Form {
    Letter {
        headers: Vec<(String, String)>,
    },
    Event {
        event_type: String,
        version: i32,
        key: Option<String>,
        headers: String,
        #[serde(with = "serde_time")]
        occurred_at: SystemTime,
    },
}

impl Stored {
    pub(super) fn backup(&self, kind: BackupKind) -> Backup {
        let mut summary = self.summary();
        let (subject, form) = match self {
            Self::Letter(_, DeadLetter { message, .. }) => {
                let headers = message.headers.iter();
                let headers = headers
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .collect();
                (message.subject.clone(), Form::Letter { headers })
            }
            Self::Event(HeldRow { row, reason, .. }) => {
                if *reason == HeldReason::Scheduled {
                    "an operator has cancelled this scheduled event".clone_into(&mut summary.error);
                }
                let form = Form::Event {
                    event_type: row.event_type.clone(),
                    version: row.version,
                    key: row.key.clone(),
                    headers: row.headers.clone(),
                    occurred_at: row.occurred_at,
                };
                (row.subject.clone(), form)
            }
        };
        Backup {
            kind,
            content: serde_json::to_string(&Saved {
                summary,
                subject,
                form,
            })
            .unwrap_or_default(),
            payload: self.payload().clone(),
        }
    }

    /// The reverse of [`backup`](Self::backup), without the old id.
    fn from_backup(content: &str, payload: Bytes) -> Option<Self> {
        let Saved {
            summary,
            subject,
            form,
        } = serde_json::from_str(content).ok()?;
        Some(match form {
            Form::Letter { headers } => Self::Letter(
                0,
                DeadLetter {
                    consumer: summary.consumer?,
                    origin: summary.origin?,
                    message: WireMessage {
                        id: summary.message_id,
                        subject,
                        headers: headers.into_iter().collect(),
                        payload,
                    },
                    reason: DeadReason::from_name(&summary.reason).unwrap_or(DeadReason::Operator),
                    error: summary.error,
                    first_error: summary.first_error,
                    attempts: summary.attempts,
                    deliveries: summary.deliveries.unwrap_or_default(),
                    replays: summary.replays,
                    first_failed_at: summary.first_failed_at,
                    dead_at: summary.dead_at,
                },
            ),
            Form::Event {
                event_type,
                version,
                key,
                headers,
                occurred_at,
            } => Self::Event(HeldRow {
                id: 0,
                name: None,
                target: summary.target?,
                row: OutboxRow {
                    seq: 0,
                    id: summary.message_id?,
                    event_type,
                    version,
                    subject,
                    key,
                    headers,
                    payload,
                    occurred_at,
                    attempts: 0,
                },
                blocks_key: false,
                reason: HeldReason::Dead,
                attempts: summary.attempts,
                due_in: Duration::ZERO,
                first_error: summary.first_error,
                last_error: Some(summary.error),
                held_at: summary.first_failed_at?,
                changed_at: summary.dead_at,
            }),
        })
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type describes them")]
impl<S: AdminStore + OrderedStore, B: Broker> Admin<S, B> {
    /// Lists the discarded messages that can be restored, the latest first.
    pub async fn discarded(
        &self,
        filter: &MessageFilter,
    ) -> Result<Vec<DiscardedMessage>, AdminError> {
        let matches = |it: &DiscardedMessage| it.dead_letter.matches(filter, it.discarded_at);
        self.find_discarded(filter.limit(), matches).await
    }

    pub(super) async fn find_discarded(
        &self,
        most: usize,
        is_wanted: impl Fn(&DiscardedMessage) -> bool,
    ) -> Result<Vec<DiscardedMessage>, AdminError> {
        let (mut found, mut before) = (Vec::new(), None);
        while found.len() < most {
            let page = self.store().discarded(before, PAGE).await?;
            let Some(last) = page.last() else { break };
            before = Some(last.key);
            let valid = page
                .into_iter()
                .filter(|backup| backup.age < RESTORABLE_FOR);
            let messages = valid.filter_map(|backup| {
                Some(DiscardedMessage {
                    dead_letter: serde_json::from_str::<Saved>(&backup.content).ok()?.summary,
                    operator: backup.by.operator,
                    reason: backup.by.reason,
                    discarded_at: backup.by.at,
                    expires_at: backup.by.at + RESTORABLE_FOR,
                    key: backup.key,
                })
            });
            found.extend(messages.filter(&is_wanted));
        }
        found.truncate(most);
        Ok(found)
    }

    pub(super) async fn load_discarded(&self, key: AuditKey) -> Result<Option<Stored>, AdminError> {
        let backup = self.store().backup(key).await?;
        Ok(backup.and_then(|backup| Stored::from_backup(&backup.content, backup.payload)))
    }

    /// Deletes a dead letter or a scheduled event. With `copy`, first stores a copy there, so that a crash loses nothing.
    pub(super) async fn discard(
        &self,
        stored: &Stored,
        copy: Option<AuditKey>,
    ) -> Result<bool, AdminError> {
        let store = self.store();
        if let Some(key) = copy {
            store
                .set_backup(key, Some(&stored.backup(BackupKind::Discarded)))
                .await?;
        }
        let deleted = match stored {
            Stored::Event(row) => {
                store
                    .change_held(row.id, &HeldChange::Delete(row.reason))
                    .await?
            }
            Stored::Letter(number, letter) => {
                // In this order: the inbox row would drop a replay that has won against this discard.
                let deleted = self.broker.discard(*number).await?;
                if let Some(key) = message_key(letter).filter(|_| deleted) {
                    store.record_discarded(&letter.consumer, key).await?;
                }
                deleted
            }
        };
        if let Some(key) = copy.filter(|_| !deleted) {
            store.set_backup(key, None).await?;
        }
        Ok(deleted)
    }

    /// The copy is deleted last, so that a crash loses nothing.
    pub(super) async fn restore(&self, copy: AuditKey) -> Result<bool, AdminError> {
        let store = self.store();
        match self.load_discarded(copy).await? {
            None => return Ok(false),
            Some(Stored::Event(row)) => {
                // An interrupted discard or restore has left both the copy and the row.
                let held = self.find_held(&row.row.id.into()).await?;
                if held.iter().all(|other| other.target != row.target) {
                    store.insert_dead(&row).await?;
                }
            }
            Some(Stored::Letter(_, letter)) => {
                // First, or the inbox could drop a replay of the restored dead letter.
                if let Some(key) = message_key(&letter) {
                    store
                        .record_restored(&letter.consumer, key, &letter.origin)
                        .await?;
                }
                self.broker.dead_letter(&letter).await?;
            }
        }
        store.set_backup(copy, None).await?;
        Ok(true)
    }
}

fn message_key(letter: &DeadLetter) -> Option<MessageKey> {
    let message = wire::incoming(&letter.message, letter.origin.stored_at).ok()?;
    Some(MessageKey::of(&message))
}
