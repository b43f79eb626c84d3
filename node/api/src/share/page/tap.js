// An audio worklet that hands the page its input, as two channels in blocks of about 20 ms.

const BLOCK_SAMPLES = 1024;

registerProcessor('tap', class extends AudioWorkletProcessor {
  block = new Float32Array(2 * BLOCK_SAMPLES);
  filled = 0;

  process([[left = new Float32Array(128), right = left]]) {
    this.block.set(left, this.filled);
    this.block.set(right, BLOCK_SAMPLES + this.filled);
    this.filled += left.length;
    if (this.filled >= BLOCK_SAMPLES) {
      this.port.postMessage(this.block);
      this.filled = 0;
    }
    return true;
  }
});
