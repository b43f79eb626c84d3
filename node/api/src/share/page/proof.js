// Proves that viewers get a picture: fetches the newest key frame as the node has published it, and decodes it.

const AGAIN_MS = 200;
/** So many answers without a key frame, or so many key frames that fail, end the share. */
const EMPTY_MAX = 100;
const FAILURES_MAX = 3;

/** Whether a key frame decodes. A browser without a decoder has to trust the node, which has read the parameter sets. */
async function decodes(description, data) {
  const config = { codec: `avc1.${[...description.subarray(1, 4)].map((byte) => byte.toString(16).padStart(2, '0')).join('')}`, description };
  const baseline = await globalThis.VideoDecoder?.isConfigSupported({ codec: 'avc1.42e01e' }).catch(() => null);
  if (!baseline?.supported) return true;
  let pictures = 0;
  const decoder = new VideoDecoder({ output(frame) { pictures += 1; frame.close(); }, error() {} });
  try {
    decoder.configure(config);
    decoder.decode(new EncodedVideoChunk({ type: 'key', timestamp: 0, data }));
    await decoder.flush();
    decoder.close();
  } catch {
    // An error has closed the decoder.
  }
  return pictures > 0;
}

/** Whether the session of `uplink` has a picture that decodes. Waits while the node does not answer, until the session closes. */
export async function prove(uplink) {
  for (let empty = 0, failures = 0; empty < EMPTY_MAX && failures < FAILURES_MAX && !uplink.isClosed;) {
    const bytes = uplink.number > 0 ? await uplink.keyFrame().catch(() => null) : null;
    if (bytes?.length) {
      const end = 4 + new DataView(bytes.buffer).getUint32(0);
      if (await decodes(bytes.subarray(4, end), bytes.subarray(end))) return true;
      failures += 1;
    } else if (bytes) empty += 1;
    await new Promise((done) => setTimeout(done, AGAIN_MS));
  }
  return false;
}
