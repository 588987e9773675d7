//! Takes the due and the unread messages of a locked queue through the [`Gate`], and writes their claims.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use outbox_core::error::StoreError;
use sea_orm::Statement;

use super::gate::{Gate, Passage, Room};
use crate::{
    db::{dialect::sql, system_transaction::SystemTransaction},
    queue::{
        claims::{self, ChainLink, Claim},
        consumer_queue::Queue,
        delivery::{
            chain::{self, MAX_SCAN, ScannedMessage},
            fetch::MAX_PREFETCH_PAYLOAD,
            slots,
        },
        queue_row::{self, QueuePosition, QueueRow},
    },
};

/// A message that a fetch has claimed for its process.
#[derive(Debug, Clone, Copy)]
pub(super) struct AdmittedMessage {
    pub(super) seq: i64,
    /// The number of deliveries, including this one.
    pub(super) deliveries: i64,
    /// The field is `None` if the message no longer exists.
    pub(super) link: Option<ChainLink>,
}

/// The claiming of one fetch. Its transaction has locked the queue's row.
pub(super) struct Admitter<'a> {
    pub(super) queue: &'a Queue,
    pub(super) tx: &'a SystemTransaction<'a>,
    /// The number of messages that one chain can run at a time.
    pub(super) slots: u32,
    pub(super) room: Room,
    pub(super) admitted: Vec<AdmittedMessage>,
}

/// An active claim whose time has come.
struct DueClaim {
    seq: i64,
    deliveries: i64,
    chain: Option<i64>,
}

/// The changes to a page of due claims, as the numbers of their messages.
#[derive(Default)]
struct DueChanges {
    joining: BTreeMap<ChainLink, Vec<i64>>,
    blocked: Vec<i64>,
    delivered: Vec<i64>,
}

impl Admitter<'_> {
    /// Admits due claims until the room is filled. Returns whether further claims may be due.
    pub(super) async fn admit_due(&mut self) -> Result<bool, StoreError> {
        let mut scanned = 0;
        while self.room.is_left() && scanned < MAX_SCAN {
            // A page is at least as long as all earlier pages together, so many blocked messages need few statements.
            let page_size = self
                .room
                .total
                .max(scanned)
                .min(self.queue.scan_page_size());
            let page = self.read_due(page_size).await?;
            let count = i64::try_from(page.len()).unwrap_or(MAX_SCAN);
            if count > 0 {
                let changes = self.decide_due(page).await?;
                self.write_due(changes).await?;
            }
            if count < page_size && self.room.is_left() {
                return Ok(false);
            }
            scanned += count;
        }
        Ok(true)
    }

    async fn read_due(&self, limit: i64) -> Result<Vec<DueClaim>, StoreError> {
        let store = &self.queue.store;
        let sql = sql!(
            "SELECT seq, deliveries, chain FROM {claims::due(self.queue)} ORDER BY due_at LIMIT ${limit}"
        );
        let statement = store.statement(sql);
        let page = self.tx.fetch(statement, |row| {
            Ok(DueClaim {
                seq: row.get("seq")?,
                deliveries: row.get("deliveries")?,
                chain: row.get("chain")?,
            })
        });
        page.await
    }

    /// Decides about due claims. A claim that is outside its message's chain joins that chain. Such a claim has waited
    /// for a retry, or stems from a process with other options.
    async fn decide_due(&mut self, page: Vec<DueClaim>) -> Result<DueChanges, StoreError> {
        let seqs: Vec<_> = page.iter().map(|claim| claim.seq).collect();
        let scanned = chain::scan(self.queue, self.tx, &seqs).await?;
        let messages: HashMap<_, _> = scanned
            .iter()
            .map(|message| (message.seq, message))
            .collect();
        let link_of = |claim: &DueClaim| messages.get(&claim.seq)?.link;

        let mut joined_chains = BTreeSet::new();
        let mut ready_chains = Vec::new();
        for claim in &page {
            match link_of(claim) {
                Some(link) if claim.chain == Some(link.chain) => ready_chains.push(link.chain),
                link => joined_chains.extend(link.map(|link| link.chain)),
            }
        }
        let mut gate = self.gate(joined_chains, &ready_chains).await?;

        let mut changes = DueChanges::default();
        for claim in &page {
            self.limit_prefetch(messages.get(&claim.seq).copied());
            let link = link_of(claim);
            let passage = match link {
                Some(link) if claim.chain == Some(link.chain) => {
                    gate.start(link.chain, &mut self.room)
                }
                Some(link) => {
                    changes.joining.entry(link).or_default().push(claim.seq);
                    gate.join(link.chain, &mut self.room)
                }
                // The message is missing. Reading the claimed messages deletes its claim.
                None => Passage::Run,
            };
            match passage {
                Passage::Run => {
                    changes.delivered.push(claim.seq);
                    self.admitted.push(AdmittedMessage {
                        seq: claim.seq,
                        deliveries: claim.deliveries + 1,
                        link,
                    });
                }
                Passage::Ready => {}
                Passage::Blocked => changes.blocked.push(claim.seq),
            }
        }
        Ok(changes)
    }

    async fn write_due(&self, changes: DueChanges) -> Result<(), StoreError> {
        let queue = self.queue;
        for (link, seqs) in changes.joining {
            self.tx.execute(set_link(queue, &seqs, link)).await?;
        }
        let mut statements = Vec::new();
        if !changes.blocked.is_empty() {
            statements.push(claims::block(queue, &changes.blocked));
        }
        if !changes.delivered.is_empty() {
            statements.push(claims::deliver(queue, &changes.delivered));
        }
        self.tx.execute_all(statements).await
    }

    /// Gives claims to one page of unread messages, and updates `row`.
    pub(super) async fn admit_unread(&mut self, row: &mut QueueRow) -> Result<(), StoreError> {
        let queue = self.queue;
        let page_end = row.last_seq.min(row.delivered_seq + queue.scan_page_size());
        if page_end <= row.delivered_seq {
            return Ok(());
        }
        let seqs = Vec::from_iter(row.delivered_seq + 1..=page_end);
        let page = chain::scan(queue, self.tx, &seqs).await?;
        let chains = page.iter().filter_map(|message| Some(message.link?.chain));
        let mut gate = self.gate(chains.collect(), &[]).await?;

        let mut new_claims = Vec::new();
        for message in &page {
            self.limit_prefetch(Some(message));
            let ScannedMessage { seq, link, .. } = *message;
            let passage = link.map_or(Passage::Ready, |link| gate.join(link.chain, &mut self.room));
            let claim = match passage {
                Passage::Run => {
                    self.admitted.push(AdmittedMessage {
                        seq,
                        deliveries: 1,
                        link,
                    });
                    Claim::delivered(queue, seq)
                }
                Passage::Ready => Claim::ready(&queue.name, seq),
                Passage::Blocked => Claim::blocked(&queue.name, seq),
            };
            new_claims.push(claim.in_chain(link));
        }

        row.delivered_seq = page_end;
        let position = QueuePosition {
            name: &queue.name,
            last_seq: row.last_seq,
            delivered_seq: row.delivered_seq,
        };
        let mut statements = claims::inserts(&queue.store, &new_claims);
        statements.push(queue_row::set_positions(&queue.store, &[position]));
        self.tx.execute_all(statements).await
    }

    /// Ends the prefetching at a large message, which bounds the memory of the buffer.
    fn limit_prefetch(&mut self, message: Option<&ScannedMessage>) {
        if message.is_some_and(|message| message.payload_size > MAX_PREFETCH_PAYLOAD as u64) {
            self.room.without_prefetch();
        }
    }

    /// Counts the members of the chains that messages join, and the running messages of the chains with ready messages.
    async fn gate(&self, joined: BTreeSet<i64>, with_ready: &[i64]) -> Result<Gate, StoreError> {
        let slots = self.slots;
        // A dead claim stems from an ordered consumer, and takes no slot.
        let members = chain::members_where(
            self.queue,
            &sql!("wanted.chain"),
            &sql!("claim.state <> 'dead'"),
        );
        // The first subquery keeps the second one from counting a long chain.
        let count = sql!(
            "CASE WHEN (SELECT claim.seq FROM {members} \
             ORDER BY claim.chain, claim.seq LIMIT 1 OFFSET {slots - 1}) IS NULL \
             THEN (SELECT COUNT(*) FROM {members}) ELSE {slots} END"
        );
        let counts = chain::evaluate(self.queue, self.tx, Vec::from_iter(joined), &count).await?;
        let members = counts
            .into_iter()
            .map(|(chain, count)| (chain, count.cast_unsigned()));
        Ok(Gate {
            slots: slots.into(),
            members: members.collect(),
            running: slots::taken_in(self.queue, self.tx, with_ready).await?,
        })
    }
}

/// Returns the statement that moves claims into a chain.
fn set_link(queue: &Queue, seqs: &[i64], link: ChainLink) -> Statement {
    let has_seq = queue.has_seq(seqs);
    let sql = sql!(
        "UPDATE {queue.store.tables().queue_claim} SET chain = ${link.chain}, job_hash = ${link.job_hash} WHERE {has_seq}"
    );
    queue.store.statement(sql)
}
