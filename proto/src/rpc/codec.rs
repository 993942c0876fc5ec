//! Encodes messages of any type, and decodes them or leaves them as bytes.

use std::marker::PhantomData;

use bytes::{Buf, Bytes};
use prost::Message;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Code, Status};

/// A message of any type that will be encoded.
pub struct Outgoing(Box<dyn Encode + Send + Sync>);

trait Encode {
    fn encode(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message> Encode for M {
    fn encode(&self, buffer: &mut EncodeBuf<'_>) {
        // A buffer that grows by doubling would copy a large message several times.
        buffer.reserve(self.encoded_len());
        Message::encode(self, buffer).expect("the buffer has room");
    }
}

impl Outgoing {
    pub(super) fn new<M: Message + 'static>(message: M) -> Self {
        Outgoing(Box::new(message))
    }
}

/// Decodes a message.
pub(super) fn decode<M: Message + Default>(bytes: impl Buf) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::new(Code::Internal, error.to_string()))
}

/// The codec. `D` decodes the received messages.
pub(super) struct MessageCodec<D>(PhantomData<D>);

/// Leaves messages as bytes, which the method decodes later.
#[derive(Default)]
pub(super) struct AsBytes;

/// Decodes messages of this type.
pub(super) struct AsMessages<M>(PhantomData<M>);

impl<D> MessageCodec<D> {
    pub(super) const NEW: Self = MessageCodec(PhantomData);
}

impl<M> Default for AsMessages<M> {
    fn default() -> Self {
        AsMessages(PhantomData)
    }
}

impl<D> Codec for MessageCodec<D>
where
    D: Decoder<Error = Status> + Default + Send + 'static,
    D::Item: Send + 'static,
{
    type Encode = Outgoing;
    type Decode = D::Item;
    type Encoder = Self;
    type Decoder = D;

    fn encoder(&mut self) -> Self {
        Self::NEW
    }

    fn decoder(&mut self) -> D {
        D::default()
    }
}

impl<D> Encoder for MessageCodec<D> {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0.encode(buffer);
        Ok(())
    }
}

impl Decoder for AsBytes {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        // The result shares the buffer of the connection, so nothing is copied.
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

impl<M: Message + Default> Decoder for AsMessages<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        decode(buffer).map(Some)
    }
}
