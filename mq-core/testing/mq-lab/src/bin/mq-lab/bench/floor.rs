//! `floor`: a server that sends the same successful response to each frame. It parses as little as it can and stores
//! nothing, so it costs what the sockets cost.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use clap::Args;
use mq_bench::frames::scan;
use mq_protocol::frame::MAX_FRAME_BYTES;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const BUFFER_BYTES: usize = 1 << 20;
const SEND_RESPONSE: &str = "\"extFields\":{\"MSG_REGION\":\"DefaultRegion\",\"TRACE_ON\":\"true\",\
    \"msgId\":\"7F00000100002A9F0000000000000000\",\"queueId\":\"0\",\"queueOffset\":\"0\",\"transactionId\":\"0\"},";
const READY_LINE: &str = "floor: acknowledges sends and stores nothing, on ";

#[derive(Args)]
pub(crate) struct BaselineServerOptions {
    /// 0: any free port.
    #[arg(long, default_value_t = 30911)]
    port: u16,
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    bind: IpAddr,
    /// Append the bytes that arrive to this file before they are acknowledged.
    #[arg(long, value_name = "FILE")]
    append: Option<PathBuf>,
}

/// Serves until the process is killed.
pub(crate) async fn serve(options: &BaselineServerOptions) -> Result<()> {
    let address = SocketAddr::new(options.bind, options.port);
    let listener = TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
    writeln!(std::io::stdout(), "{READY_LINE}{}", listener.local_addr()?)?;
    loop {
        let (stream, _) = listener.accept().await.context("cannot accept")?;
        stream.set_nodelay(true)?;
        let file = options.append.as_deref().map(open).transpose()?;
        tokio::task::spawn_local(async move {
            if let Err(error) = serve_connection(stream, file).await {
                let _ = writeln!(std::io::stderr(), "a connection ended: {error:#}");
            }
        });
    }
}

/// The floor as a child process, killed when dropped. A thread of this process would share the generator's core.
pub(crate) struct BaselineServerProcess {
    child: Child,
    pub(crate) address: String,
}

impl BaselineServerProcess {
    pub(crate) fn start() -> Result<Self> {
        let program = std::env::current_exe().context("cannot find this program")?;
        let child = Command::new(program).args(["bench", "floor", "--port", "0"]).stdout(Stdio::piped()).spawn();
        let mut floor = Self { child: child.context("cannot start the floor")?, address: String::new() };
        let mut line = String::new();
        BufReader::new(floor.child.stdout.take().expect("piped")).read_line(&mut line)?;
        let address = line.trim_end().strip_prefix(READY_LINE);
        floor.address = address.context("the floor ended before it listened")?.into();
        Ok(floor)
    }

    pub(crate) fn process_id(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for BaselineServerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn open(path: &Path) -> Result<File> {
    let file = File::options().create(true).append(true).open(path);
    file.with_context(|| format!("cannot append to {}", path.display()))
}

async fn serve_connection(mut stream: TcpStream, mut file: Option<File>) -> Result<()> {
    let mut input = vec![0; BUFFER_BYTES];
    let (mut start, mut end) = (0, 0);
    let mut out = Vec::new();
    loop {
        if end == input.len() {
            input.copy_within(start.., 0);
            end -= start;
            start = 0;
            if end == input.len() {
                input.resize((input.len() * 2).min(MAX_FRAME_BYTES), 0);
            }
        }
        let read = stream.read(&mut input[end..]).await?;
        if read == 0 {
            return Ok(());
        }
        end += read;
        let used = respond_to_frames(&input[start..end], &mut out);
        if let Some(file) = &mut file {
            file.write_all(&input[start..start + used])?;
        }
        start += used;
        if start == end {
            start = 0;
            end = 0;
        }
        stream.write_all(&out).await?;
        out.clear();
    }
}

/// Responds to every whole frame, and returns the number of consumed bytes.
fn respond_to_frames(input: &[u8], out: &mut Vec<u8>) -> usize {
    let mut used = 0;
    while let Some(prefix) = input[used..].first_chunk::<8>() {
        let [l0, l1, l2, l3, _, h0, h1, h2] = *prefix;
        let whole = 4 + u32::from_be_bytes([l0, l1, l2, l3]) as usize;
        let header = u32::from_be_bytes([0, h0, h1, h2]) as usize;
        let Some(frame) = input.get(used..used + whole) else { break };
        let opaque = frame.get(8..8 + header).and_then(|header| scan(header, "opaque")).unwrap_or("0");
        let at = out.len();
        out.extend_from_slice(&[0; 8]);
        out.extend_from_slice(b"{\"code\":0,");
        out.extend_from_slice(SEND_RESPONSE.as_bytes());
        out.extend_from_slice(b"\"flag\":1,\"language\":\"JAVA\",\"opaque\":");
        out.extend_from_slice(opaque.as_bytes());
        out.extend_from_slice(b",\"serializeTypeCurrentRPC\":\"JSON\",\"version\":479}");
        let header = (out.len() - at - 8) as u32;
        out[at..at + 4].copy_from_slice(&(header + 4).to_be_bytes());
        out[at + 4..at + 8].copy_from_slice(&header.to_be_bytes());
        used += whole;
    }
    used
}
