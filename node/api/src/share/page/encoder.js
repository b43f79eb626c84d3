// Encodes a video element as H.264 and its sound as Opus, by WebCodecs, into tags of enhanced FLV.
//
// Pictures are taken at a steady rate, even of a still screen, so late viewers get key frames and no player runs dry. Sound is
// padded and trimmed to the same clock. When the uplink falls behind, pictures are skipped and the bit rate sinks.

import { Groups } from './groups.js';

export const FRAME_MS = 40;
const KEY_FRAME_MS = 2000;
/** The encoder follows the source to a size that has lasted this long. Each change restarts the viewers' players. */
const RESIZE_MS = 500;
const SIDE_MAX = 1920;
const PIXELS_MAX = 1920 * 1088;
/** The baseline profile, which has no B-frames, at level 4. */
const VIDEO_CODEC = 'avc1.42e028';
const BITS_PER_PIXEL_S = 1.6;
const RATE_MIN = 150e3;
/** Pictures are skipped while the uplink is this far behind. */
const BACKLOG_MS = 400;
const RATE_DOWN_MS = 1000;
const RATE_UP_MS = 8000;
export const SAMPLE_RATE = 48000;
/** Sound may be this many samples off the clock. */
const SOUND_SLACK = 0.1 * SAMPLE_RATE;
const SOUND = { codec: 'opus', sampleRate: SAMPLE_RATE, numberOfChannels: 2, bitrate: 96e3 };

const letters = (text) => [...text].map((letter) => letter.charCodeAt(0));
/** The identification header of RFC 7845: version 1, two channels, no pre-skip, 48 kHz. */
const OPUS_HEAD = [...letters('OpusHead'), 1, 2, 0, 0, 0x80, 0xbb, 0, 0, 0, 0, 0];

function bytesOf(chunk) {
  const bytes = new Uint8Array(chunk.byteLength);
  chunk.copyTo(bytes);
  return bytes;
}

/** What this browser can encode: `{video, sound}`. */
export async function abilities() {
  const supports = async (Coder, config) => Boolean((await Coder?.isConfigSupported(config).catch(() => null))?.supported);
  return {
    video: await supports(globalThis.VideoEncoder, { codec: VIDEO_CODEC, width: 640, height: 360 }),
    sound: await supports(globalThis.AudioEncoder, SOUND),
  };
}

export class Encoder {
  /** `failed` gets the error of a codec. */
  constructor(video, hasSound, uplink, failed) {
    Object.assign(this, { video, uplink, begun: performance.now(), keyAt: -Infinity, ratedAt: 0, share: 1, samples: 0, soundMs: 0 });
    /** When the source last had a new picture, and when the encoder last gave one. */
    [this.movedAt, this.encodedAt] = [this.begun, this.begun];
    this.groups = new Groups(KEY_FRAME_MS / FRAME_MS);
    this.pictures = new VideoEncoder({ output: (chunk, about) => this.sendPicture(chunk, about), error: failed });
    if (!hasSound) return;
    this.sound = new AudioEncoder({ output: (chunk) => this.sendSound(chunk), error: failed });
    this.sound.configure(SOUND);
    uplink.send(8, 0, [0x90, ...letters('Opus')], OPUS_HEAD);
  }

  /** Takes the current picture, or a black one if it `isHidden`. To be called every `FRAME_MS`. */
  tick(isHidden) {
    const now = performance.now() - this.begun;
    const missing = Math.round(now * SAMPLE_RATE / 1000) - this.samples;
    if (this.sound && missing > SOUND_SLACK) this.takeSound(new Float32Array(2 * Math.min(missing - SOUND_SLACK / 2, SAMPLE_RATE)));
    const isBehind = this.uplink.backlog() > BACKLOG_MS;
    if (now - this.ratedAt > (isBehind ? RATE_DOWN_MS : RATE_UP_MS)) {
      [this.share, this.ratedAt] = [Math.min(Math.max(this.share * (isBehind ? 0.6 : 1.25), 0.04), 1), now];
    }
    if (isBehind || this.pictures.encodeQueueSize > 1 || this.video.readyState < this.video.HAVE_CURRENT_DATA) {
      this.uplink.flush();
      return;
    }
    const keyFrame = this.configure() || now - this.keyAt >= KEY_FRAME_MS - FRAME_MS / 2;
    if (keyFrame) this.keyAt = now;
    const captured = new VideoFrame(this.video);
    if (captured.timestamp !== this.capturedAt) [this.capturedAt, this.movedAt] = [captured.timestamp, performance.now()];
    const frame = new VideoFrame(isHidden ? this.black() : captured, { timestamp: Math.round(now) * 1000 });
    captured.close();
    this.pictures.encode(frame, { keyFrame });
    // A flush fails only with the encoder, which reports that itself.
    if (this.groups.enter(frame.timestamp)) this.pictures.flush().catch(() => {});
    frame.close();
  }

  /** A black canvas of the encoder's size. Switching the source off would not do: a still screen sends no new picture. */
  black() {
    const { width, height } = this.config;
    if (this.canvas?.width !== width || this.canvas.height !== height) {
      this.canvas = new OffscreenCanvas(width, height);
      this.canvas.getContext('2d').fillRect(0, 0, width, height);
    }
    return this.canvas;
  }

  /** The size of the source, once that has stopped changing. */
  settledSize() {
    const size = [this.video.videoWidth, this.video.videoHeight];
    if (`${size}` !== `${this.newestSize}`) [this.newestSize, this.resizedAt] = [size, performance.now()];
    if (!this.size || performance.now() - this.resizedAt >= RESIZE_MS) this.size = size;
    return this.size;
  }

  /** Fits the encoder to the size of the source and to the uplink. Returns whether the size has changed. */
  configure() {
    const [videoWidth, videoHeight] = this.settledSize();
    const scale = Math.min(1, SIDE_MAX / Math.max(videoWidth, videoHeight), Math.sqrt(PIXELS_MAX / (videoWidth * videoHeight)));
    const [width, height] = [videoWidth, videoHeight].map((side) => Math.max(16, 2 * Math.floor(side * scale / 2)));
    const bitrate = Math.round(Math.max(RATE_MIN, this.share * Math.max(BITS_PER_PIXEL_S * width * height, 4 * RATE_MIN)));
    const isResized = width !== this.config?.width || height !== this.config.height;
    if (isResized || bitrate !== this.config.bitrate) {
      this.config = { codec: VIDEO_CODEC, width, height, bitrate, framerate: 1000 / FRAME_MS, latencyMode: 'realtime', avc: { format: 'avc' } };
      this.pictures.configure(this.config);
    }
    return isResized;
  }

  /** Takes a block of sound: the left channel, then the right one. */
  takeSound(data) {
    const due = (performance.now() - this.begun) * SAMPLE_RATE / 1000;
    if (this.sound?.state !== 'configured' || this.samples > due + SOUND_SLACK / 2) return;
    const [numberOfFrames, timestamp] = [data.length / 2, Math.round(this.samples * 1e6 / SAMPLE_RATE)];
    const block = new AudioData({ format: 'f32-planar', sampleRate: SAMPLE_RATE, numberOfChannels: 2, numberOfFrames, timestamp, data });
    this.sound.encode(block);
    block.close();
    this.samples += numberOfFrames;
  }

  sendPicture(chunk, about) {
    const ms = Math.round(chunk.timestamp / 1000);
    const record = about?.decoderConfig?.description;
    this.encodedAt = performance.now();
    this.groups.leave(chunk, this.config.bitrate / 8 * FRAME_MS / 1000);
    if (chunk.type === 'key') this.keyAt = Math.max(this.keyAt, ms);
    if (record) this.uplink.send(9, ms, [0x17, 0, 0, 0, 0], new Uint8Array(record));
    this.uplink.send(9, ms, [chunk.type === 'key' ? 0x17 : 0x27, 1, 0, 0, 0], bytesOf(chunk));
    this.uplink.flush();
  }

  sendSound(chunk) {
    this.uplink.send(8, Math.round(this.soundMs), [0x91, ...letters('Opus')], bytesOf(chunk));
    this.soundMs += (chunk.duration ?? 20000) / 1000;
  }

  close() {
    for (const coder of [this.pictures, this.sound]) if (coder && coder.state !== 'closed') coder.close();
  }
}
