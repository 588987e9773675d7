//! Repairs the frames of a message that lapin cannot parse.
//!
//! RabbitMQ passes on any bytes in a routing key, a property or the name of a header, and tables of any depth. lapin ends the
//! connection at such a message. The message would come again, and stop its queue forever.
//!
//! No repair changes the length of a frame. `None` means that a frame is malformed: lapin reports that.

/// Replaces the bytes outside ASCII in a text that is not UTF-8. It is ASCII's character for this purpose.
pub(super) const SUBSTITUTE: u8 = 0x1a;
/// Deeper tables and arrays become bytes.
const MAX_DEPTH: usize = 16;

const METHOD: u8 = 1;
const CONTENT_HEADER: u8 = 2;
/// The numbers of the class and the method.
const BASIC_DELIVER: [u8; 4] = [0, 60, 0, 60];

/// The part of a frame that is not read yet.
struct Rest<'a>(&'a mut [u8]);

/// Repairs the complete frames at the start of `bytes`, and returns their length.
pub(super) fn frames(bytes: &mut [u8]) -> usize {
    let (total, mut rest, mut length) = (bytes.len(), Rest(bytes), 0);
    while let Some((kind, payload)) = rest.frame() {
        match kind {
            METHOD => payload.method(),
            CONTENT_HEADER => payload.properties(),
            _ => None,
        };
        length = total - rest.0.len();
    }
    length
}

impl<'a> Rest<'a> {
    fn take(&mut self, count: usize) -> Option<&'a mut [u8]> {
        self.0.split_off_mut(..count)
    }

    fn skip(&mut self, count: usize) -> Option<()> {
        self.take(count).map(drop)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    /// Bytes that follow their length of 32 bits.
    fn sized(&mut self) -> Option<Self> {
        let length = u32::from_be_bytes(self.array()?);
        self.take(length.try_into().ok()?).map(Self)
    }

    fn frame(&mut self) -> Option<(u8, Self)> {
        // The channel follows the type, and a marker follows the payload.
        let [kind, _, _] = self.array()?;
        let payload = self.sized()?;
        self.skip(1).map(|()| (kind, payload))
    }

    fn method(mut self) -> Option<()> {
        (self.array()? == BASIC_DELIVER).then_some(())?;
        // Consumer tag; delivery tag and `redelivered`; exchange; routing key.
        self.text()?;
        self.skip(9)?;
        self.text()?;
        self.text()
    }

    fn properties(mut self) -> Option<()> {
        // Class, weight, and the size of the body.
        self.skip(12)?;
        let flags = u16::from_be_bytes(self.array()?);
        for bit in (2..16).rev().filter(|bit| flags & (1 << bit) != 0) {
            match bit {
                13 => self.sized()?.table(0)?,
                // Delivery mode and priority.
                12 | 11 => self.skip(1)?,
                // Timestamp.
                6 => self.skip(8)?,
                _ => self.text()?,
            }
        }
        Some(())
    }

    /// A short string.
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
