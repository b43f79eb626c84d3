// Gets the pictures out of an encoder that holds them back.
//
// Firefox on Linux runs x264 with a lookahead of 40 pictures whatever `latencyMode` says, which is a delay of 1.6 s. Only a flush
// releases them, and the next picture is then a key frame. So such an encoder is flushed after each group of pictures, and groups
// are as short as the bit rate allows. An encoder that answers at once is never flushed.

const PICTURES_MIN = 4;

export class Groups {
  /** `picturesMax` is the distance between the key frames of an encoder that is not flushed. */
  constructor(picturesMax) {
    this.picturesMax = picturesMax;
    this.pictures = PICTURES_MIN;
    /** The timestamps of the pictures that the encoder has taken since the last flush, and not returned. */
    this.held = [];
    /** The output since the newest key frame. */
    this.bytes = 0;
  }

  /** Notes a picture that goes into the encoder. Returns whether the encoder must be flushed now. */
  enter(timestamp) {
    this.held.push(timestamp);
    if (this.held.length < this.pictures) return false;
    this.held = [];
    return true;
  }

  /** Notes a chunk that comes out. The bit rate allows `pictureBytes` for each picture. */
  leave(chunk, pictureBytes) {
    this.held = this.held.filter((timestamp) => timestamp > chunk.timestamp);
    if (chunk.type === 'key') {
      // The length moves by one picture at a time, so that the viewers' buffers can follow.
      const needed = Math.ceil(this.bytes / pictureBytes);
      if (needed > this.pictures && this.pictures < this.picturesMax) this.pictures += 1;
      if (needed < this.pictures && this.pictures > PICTURES_MIN) this.pictures -= 1;
      this.bytes = 0;
    }
    this.bytes += chunk.byteLength;
  }
}
