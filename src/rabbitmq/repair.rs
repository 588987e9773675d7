//! This module repairs the frames of a message that lapin cannot parse.
//!
//! RabbitMQ passes on any bytes in a routing key, a property or the name of a header, and tables of any depth. lapin
//! ends the connection at such a message. Without a repair, the message would be redelivered after each reconnect, and
//! stop its queue forever.
//!
//! No repair changes the length of a frame. A function of this module returns `None` if its frame is malformed. Such a
//! frame is passed on, and lapin reports the error.

/// ASCII's substitute character. It replaces each byte outside ASCII in a text that is not UTF-8.
pub(super) const SUBSTITUTE: u8 = 0x1a;
/// Tables and arrays that are nested deeper than this become byte arrays.
const MAX_DEPTH: usize = 16;

const METHOD: u8 = 1;
const CONTENT_HEADER: u8 = 2;
/// The class id and the method id of `basic.deliver`.
const BASIC_DELIVER: [u8; 4] = [0, 60, 0, 60];

/// The part of a frame that is not read yet.
struct FrameCursor<'a>(&'a mut [u8]);

struct AmqpFrame<'a> {
    kind: u8,
    payload: FrameCursor<'a>,
}

/// Repairs the complete frames at the start of `bytes`, and returns their length.
pub(super) fn frames(bytes: &mut [u8]) -> usize {
    let total = bytes.len();
    let mut rest = FrameCursor(bytes);
    let mut length = 0;
    while let Some(AmqpFrame { kind, payload }) = rest.frame() {
        match kind {
            METHOD => payload.method(),
            CONTENT_HEADER => payload.properties(),
            _ => None,
        };
        length = total - rest.0.len();
    }
    length
}

impl<'a> FrameCursor<'a> {
    fn take(&mut self, count: usize) -> Option<&'a mut [u8]> {
        self.0.split_off_mut(..count)
    }

    fn skip(&mut self, count: usize) -> Option<()> {
        self.take(count).map(drop)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    /// Reads a length of 32 bits, and takes that many bytes.
    fn sized(&mut self) -> Option<Self> {
        let length = u32::from_be_bytes(self.array()?);
        self.take(length.try_into().ok()?).map(Self)
    }

    /// Takes the next frame, if the frame is complete.
    fn frame(&mut self) -> Option<AmqpFrame<'a>> {
        // The channel follows the type, and a marker follows the payload.
        let [kind, _, _] = self.array()?;
        let payload = self.sized()?;
        self.skip(1)?;
        Some(AmqpFrame { kind, payload })
    }

    /// Repairs the texts of a `basic.deliver`. Frames with other AMQP methods stay unchanged.
    fn method(mut self) -> Option<()> {
        if self.array()? != BASIC_DELIVER {
            return None;
        }
        // The fields are the consumer tag, the delivery tag with the flag `redelivered`, the exchange, and the routing
        // key.
        self.text()?;
        self.skip(9)?;
        self.text()?;
        self.text()
    }

    /// Repairs the properties in a content header.
    fn properties(mut self) -> Option<()> {
        // The class, the weight and the size of the body come first. Then one flag per property says whether the
        // property follows.
        self.skip(12)?;
        let flags = u16::from_be_bytes(self.array()?);
        for bit in (2..16).rev().filter(|bit| flags & (1 << bit) != 0) {
            match bit {
                13 => self.sized()?.table(0)?,
                // The delivery mode and the priority have one byte each.
                12 | 11 => self.skip(1)?,
                // The timestamp has eight bytes.
                6 => self.skip(8)?,
                _ => self.text()?,
            }
        }
        Some(())
    }

    /// Repairs a short string, which has a length of one byte.
    fn text(&mut self) -> Option<()> {
        let [length] = self.array()?;
        let text = self.take(length.into())?;
        if str::from_utf8(text).is_err() {
            for byte in text.iter_mut().filter(|byte| !byte.is_ascii()) {
                *byte = SUBSTITUTE;
            }
        }
        Some(())
    }

    fn table(mut self, depth: usize) -> Option<()> {
        while !self.0.is_empty() {
            self.text()?;
            self.value(depth)?;
        }
        Some(())
    }

    /// Repairs one value of a table or an array. Its first byte names its type.
    fn value(&mut self, depth: usize) -> Option<()> {
        let kind = self.take(1)?.first_mut()?;
        if depth >= MAX_DEPTH && matches!(*kind, b'F' | b'A') {
            *kind = b'x';
        }
        match *kind {
            b'V' => Some(()),
            b't' | b'b' | b'B' => self.skip(1),
            b's' | b'u' | b'U' => self.skip(2),
            b'I' | b'i' | b'f' => self.skip(4),
            b'D' => self.skip(5),
            b'l' | b'L' | b'd' | b'T' => self.skip(8),
            b'S' | b'x' => self.sized().map(drop),
            b'F' => self.sized()?.table(depth + 1),
            b'A' => {
                let mut values = self.sized()?;
                while !values.0.is_empty() {
                    values.value(depth + 1)?;
                }
                Some(())
            }
            _ => None,
        }
    }
}
