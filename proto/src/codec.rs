//! The codecs of all clients and servers. Unlike tonic's own, they size the buffer before they encode a message.

use std::marker::PhantomData;

use bytes::Buf as _;
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

/// The fields of a request are slices of its message, so a value is not copied on its way to the disk.
pub(crate) type ServerCodec<E, D> = MessageCodec<E, ProstDecoder<D>>;

/// The fields of a response are copies. A batch has the responses of many callers, and a slice that one of them keeps, such as
/// the key in an error, would keep the values of all the others in memory.
pub(crate) type ClientCodec<E, D> = MessageCodec<E, CopyingDecoder<D>>;

/// Encodes messages of the type `E`, and has a decoder of the type `D`.
#[derive(Debug)]
pub(crate) struct MessageCodec<E, D>(PhantomData<(E, D)>);

impl<E, D> Default for MessageCodec<E, D> {
    fn default() -> Self {
        MessageCodec(PhantomData)
    }
}

impl<E, D> Codec for MessageCodec<E, D>
where
    E: Message + 'static,
    D: Decoder<Item: Send, Error = Status> + Default + Send + 'static,
{
    type Encode = E;
    type Decode = D::Item;
    type Encoder = Self;
    type Decoder = D;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> D {
        D::default()
    }
}

impl<E: Message, D> Encoder for MessageCodec<E, D> {
    type Item = E;
    type Error = Status;

    fn encode(&mut self, message: E, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        // A buffer that grows by doubling would copy a large message several times.
        buffer.reserve(message.encoded_len());
        message.encode(buffer).expect("the buffer has room");
        Ok(())
    }
}

#[derive(Debug, Default)]
pub(crate) struct CopyingDecoder<M>(PhantomData<M>);

impl<M: Message + Default> Decoder for CopyingDecoder<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        let encoded = buffer.copy_to_bytes(buffer.remaining());
        M::decode(&encoded[..]).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}
