//! Converts messages to and from their protobuf encoding.

use std::marker::PhantomData;

use prost::bytes::{Buf as _, BufMut as _};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// A request or response. Unlike the methods of `prost::Message`, these are not generic, so only this crate compiles
/// them.
pub(crate) trait Wire: Sized + Send + Sync + 'static {
    fn into_wire(self) -> Vec<u8>;
    fn from_wire(bytes: &[u8]) -> Result<Self, Status>;
}

/// A message that is already encoded.
impl Wire for Vec<u8> {
    fn into_wire(self) -> Vec<u8> {
        self
    }

    fn from_wire(bytes: &[u8]) -> Result<Self, Status> {
        Ok(bytes.to_vec())
    }
}

/// Each direction of a stream starts with a buffer of 512 bytes, which grows as needed. tonic's default of 8 KiB would be
/// over a third of the memory of an idle agent's connection.
fn buffers() -> BufferSettings {
    BufferSettings::new(512, 32 << 10)
}

/// Sends encoded messages, and receives messages of type `T`.
pub(super) struct WireCodec<T>(PhantomData<T>);

impl<T> WireCodec<T> {
    pub(super) fn new() -> Self {
        WireCodec(PhantomData)
    }
}

impl<T: Wire> Codec for WireCodec<T> {
    type Encode = Vec<u8>;
    type Decode = T;
    type Encoder = WireCodec<Vec<u8>>;
    type Decoder = Self;

    fn encoder(&mut self) -> Self::Encoder {
        WireCodec::new()
    }

    fn decoder(&mut self) -> Self {
        WireCodec::new()
    }
}

impl Encoder for WireCodec<Vec<u8>> {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

impl<T: Wire> Decoder for WireCodec<T> {
    type Item = T;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<T>, Status> {
        T::from_wire(&buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}
