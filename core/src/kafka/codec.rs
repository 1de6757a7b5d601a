//! Numbers, texts and lists as the protocol writes them.

use bytes::{BufMut, BytesMut};
use uuid::Uuid;

/// Bytes that are no request: they end early, or claim what can't be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the request is truncated or malformed")]
pub struct Malformed;

/// Elements of all lists of a request. Each takes more memory than it has bytes.
const ELEMENTS_MAX: usize = 200_000;
/// Longest string, in bytes, as in Kafka. Flexible versions could encode longer ones.
const STRING_BYTES_MAX: usize = 0x7fff;

/// Reads a request from its front.
#[derive(Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
    flexible: bool,
    elements: usize,
}

impl<'a> Reader<'a> {
    /// Reads these bytes, as a flexible version or not.
    pub fn new(bytes: &'a [u8], flexible: bool) -> Self {
        Self {
            rest: bytes,
            flexible,
            elements: 0,
        }
    }

    pub(super) fn into_flexible(self, flexible: bool) -> Self {
        Self { flexible, ..self }
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or(Malformed)?;
        self.rest = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        Ok(self.take(N)?.try_into().expect("as many bytes"))
    }

    /// Reads a number.
    ///
    /// # Errors
    /// As everything here: [`Malformed`].
    pub fn i8(&mut self) -> Result<i8, Malformed> {
        self.array().map(i8::from_be_bytes)
    }

    /// Reads a number.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn i16(&mut self) -> Result<i16, Malformed> {
        self.array().map(i16::from_be_bytes)
    }

    /// Reads a number.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn i32(&mut self) -> Result<i32, Malformed> {
        self.array().map(i32::from_be_bytes)
    }

    /// Reads a number.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn i64(&mut self) -> Result<i64, Malformed> {
        self.array().map(i64::from_be_bytes)
    }

    /// Reads a truth value.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn bool(&mut self) -> Result<bool, Malformed> {
        Ok(self.i8()? != 0)
    }

    /// Reads an id.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn uuid(&mut self) -> Result<Uuid, Malformed> {
        self.array().map(Uuid::from_bytes)
    }

    fn unsigned(&mut self) -> Result<usize, Malformed> {
        let mut number = 0;
        for shift in (0..35).step_by(7) {
            let byte = usize::from(self.take(1)?[0]);
            number |= (byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(Malformed)
    }

    /// Reads a length, which flexible versions write plus one; `None` stands for nothing at all.
    fn length(&mut self, short: bool) -> Result<Option<usize>, Malformed> {
        if self.flexible {
            return Ok(self.unsigned()?.checked_sub(1));
        }
        let length = if short {
            i32::from(self.i16()?)
        } else {
            self.i32()?
        };
        Ok(usize::try_from(length).ok())
    }

    /// Reads a text that may be missing.
    ///
    /// # Errors
    /// [`Malformed`], also where it is no UTF-8.
    pub fn nullable_string(&mut self) -> Result<Option<&'a str>, Malformed> {
        let Some(length) = self.length(true)? else {
            return Ok(None);
        };
        if length > STRING_BYTES_MAX {
            return Err(Malformed);
        }
        str::from_utf8(self.take(length)?)
            .map(Some)
            .map_err(|_| Malformed)
    }

    /// Reads a text.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn string(&mut self) -> Result<&'a str, Malformed> {
        self.nullable_string()?.ok_or(Malformed)
    }

    /// Reads bytes that may be missing.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn bytes(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        match self.length(false)? {
            Some(length) => self.take(length).map(Some),
            None => Ok(None),
        }
    }

    /// Reads a list that may be missing. Memory grows with the elements that are there, not with what is claimed.
    ///
    /// # Errors
    /// [`Malformed`], also for more elements than any client sends.
    pub fn list<T>(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Option<Vec<T>>, Malformed> {
        let Some(length) = self.length(false)? else {
            return Ok(None);
        };
        let mut all = Vec::new();
        for _ in 0..length {
            self.elements += 1;
            if self.elements > ELEMENTS_MAX {
                return Err(Malformed);
            }
            all.push(element(self)?);
        }
        Ok(Some(all))
    }

    /// Passes over tagged fields, with which every structure of a flexible version ends.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn tags(&mut self) -> Result<(), Malformed> {
        if self.flexible {
            for _ in 0..self.unsigned()? {
                self.unsigned()?;
                let length = self.unsigned()?;
                self.take(length)?;
            }
        }
        Ok(())
    }
}

/// Writes an answer.
#[derive(Debug)]
pub struct Writer {
    out: BytesMut,
    flexible: bool,
}

impl Writer {
    /// Begins an answer to this request with the room for its length.
    pub fn answer(correlation: i32, flexible_head: bool, flexible: bool) -> Self {
        let mut out = BytesMut::with_capacity(256);
        out.put_i32(0);
        out.put_i32(correlation);
        if flexible_head {
            out.put_u8(0);
        }
        Self { out, flexible }
    }

    /// Begins something that is only a part of an answer.
    pub fn bare() -> Self {
        Self {
            out: BytesMut::new(),
            flexible: false,
        }
    }

    /// Returns what was written.
    pub fn into_bytes(self) -> bytes::Bytes {
        self.out.freeze()
    }

    /// Ends the answer and returns its bytes.
    pub fn finish(mut self) -> BytesMut {
        let length = u32::try_from(self.out.len() - 4).expect("answers are bounded by limits");
        self.out[..4].copy_from_slice(&length.to_be_bytes());
        self.out
    }

    /// Writes a number.
    pub fn i8(&mut self, number: i8) -> &mut Self {
        self.out.put_i8(number);
        self
    }

    /// Writes a number.
    pub fn i16(&mut self, number: i16) -> &mut Self {
        self.out.put_i16(number);
        self
    }

    /// Writes a number.
    pub fn i32(&mut self, number: i32) -> &mut Self {
        self.out.put_i32(number);
        self
    }

    /// Writes a number.
    pub fn i64(&mut self, number: i64) -> &mut Self {
        self.out.put_i64(number);
        self
    }

    /// Writes an offset.
    pub fn offset(&mut self, offset: u64) -> &mut Self {
        self.i64(i64::try_from(offset).unwrap_or(i64::MAX))
    }

    /// Writes an id.
    pub fn uuid(&mut self, id: Uuid) -> &mut Self {
        self.out.put_slice(id.as_bytes());
        self
    }

    fn unsigned(&mut self, mut rest: usize) {
        while rest > 0x7f {
            self.out
                .put_u8(u8::try_from(rest & 0x7f).expect("seven bits") | 0x80);
            rest >>= 7;
        }
        self.out.put_u8(u8::try_from(rest).expect("seven bits"));
    }

    fn length(&mut self, length: Option<usize>, short: bool) {
        if self.flexible {
            self.unsigned(length.map_or(0, |length| length + 1));
        } else if short {
            self.out
                .put_i16(length.map_or(-1, |length| i16::try_from(length).unwrap_or(i16::MAX)));
        } else {
            self.out.put_i32(length.map_or(-1, |length| {
                i32::try_from(length).expect("bounded by limits")
            }));
        }
    }

    /// Writes a text, or that there is none. It is cut where the protocol can't say its length.
    pub fn nullable_string(&mut self, text: Option<&str>) -> &mut Self {
        let text = text.map(|text| &text[..text.floor_char_boundary(32_000)]);
        self.length(text.map(str::len), true);
        self.out.put_slice(text.unwrap_or_default().as_bytes());
        self
    }

    /// Writes a text.
    pub fn string(&mut self, text: &str) -> &mut Self {
        self.nullable_string(Some(text))
    }

    /// Writes bytes that are made of several parts.
    pub fn bytes(&mut self, parts: &[bytes::Bytes]) -> &mut Self {
        self.length(Some(parts.iter().map(bytes::Bytes::len).sum()), false);
        parts.iter().for_each(|part| self.out.put_slice(part));
        self
    }

    /// Writes a list.
    pub fn list<T>(&mut self, all: &[T], mut element: impl FnMut(&mut Self, &T)) -> &mut Self {
        self.length(Some(all.len()), false);
        all.iter().for_each(|one| element(self, one));
        self
    }

    /// Writes that there is no list.
    pub fn no_list(&mut self) -> &mut Self {
        self.length(None, false);
        self
    }

    /// Ends a structure: in flexible versions, without tagged fields.
    pub fn tags(&mut self) -> &mut Self {
        if self.flexible {
            self.out.put_u8(0);
        }
        self
    }

    /// Ends a structure: in flexible versions, with these tagged fields, whose tags count from 0.
    pub fn tagged(&mut self, fields: &[&dyn Fn(&mut Self)]) -> &mut Self {
        if self.flexible {
            self.unsigned(fields.len());
            for (tag, write) in fields.iter().enumerate() {
                let mut field = Self {
                    out: BytesMut::new(),
                    flexible: true,
                };
                write(&mut field);
                self.unsigned(tag);
                self.unsigned(field.out.len());
                self.out.put_slice(&field.out);
            }
        }
        self
    }
}
