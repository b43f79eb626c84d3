//! One host of a static TLS chain: the least work that relays a file with encryption and a checksum.

use std::{
    fs::File,
    io::{Read, Write},
    net::Ipv4Addr,
    path::PathBuf,
};

use clap::Args;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::client::TlsStream;

use super::{frame::READ_BYTES, tls};
use crate::system::Failure;

const PORT: u16 = 4433;

/// A host's place in the chain.
#[derive(Debug, Args)]
pub(crate) struct Hop {
    /// The file that the source reads, or that a receiver writes.
    file: PathBuf,
    /// Be the source. A receiver prints its certificate once it listens.
    #[arg(long)]
    source: bool,
    /// The address of the next host.
    #[arg(long, requires = "certificate")]
    next: Option<Ipv4Addr>,
    /// The certificate of the next host.
    #[arg(long)]
    certificate: Option<String>,
}

/// Hashes the file's bytes, and forwards them to the next host if there is one.
struct Onward {
    hasher: blake3::Hasher,
    next: Option<TlsStream<TcpStream>>,
}

impl Onward {
    async fn connect(hop: &Hop) -> Result<Self, Failure> {
        let mut next = None;
        if let (Some(address), Some(certificate)) = (hop.next, &hop.certificate) {
            let mut stream = tls::connect(TcpStream::connect((address, PORT)).await?, certificate).await?;
            stream.get_mut().1.set_buffer_limit(Some(2 * READ_BYTES));
            next = Some(stream);
        }
        Ok(Self { hasher: blake3::Hasher::new(), next })
    }

    async fn send(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.hasher.update(bytes);
        if let Some(next) = &mut self.next {
            next.write_all(bytes).await?;
        }
        Ok(())
    }

    async fn finish(self) -> Result<(), Failure> {
        std::hint::black_box(self.hasher.finalize());
        if let Some(mut next) = self.next {
            next.shutdown().await?;
            // Closing with unread session tickets would reset the connection before the next host has read everything.
            let _ = next.read_to_end(&mut Vec::new()).await;
        }
        Ok(())
    }
}

/// Sends or relays one file.
///
/// # Errors
/// Whatever the disk or the network reports.
pub(crate) async fn run(hop: Hop) -> Result<(), Failure> {
    let mut onward = Onward::connect(&hop).await?;
    let mut buffer = vec![0; READ_BYTES];
    if hop.source {
        let mut file = File::open(&hop.file)?;
        while let length @ 1.. = file.read(&mut buffer)? {
            onward.send(&buffer[..length]).await?;
        }
        return onward.finish().await;
    }
    let (acceptor, certificate) = tls::acceptor()?;
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    println!("{certificate}");
    let mut previous = acceptor.accept(BufReader::with_capacity(READ_BYTES, listener.accept().await?.0)).await?;
    let mut file = File::create(&hop.file)?;
    loop {
        let mut length = 0;
        while length < buffer.len()
            && let more @ 1.. = previous.read(&mut buffer[length..]).await?
        {
            length += more;
        }
        onward.send(&buffer[..length]).await?;
        file.write_all(&buffer[..length])?;
        if length < buffer.len() {
            return onward.finish().await;
        }
    }
}
