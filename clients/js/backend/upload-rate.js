// How long a request's body may take to upload.
//
// The kernel and proxies buffer an upload, so a client cannot tell a slow link from a silent node. It first expects an ordinary rate,
// which notices a silent node soon, and lowers that rate after each timeout on a node that still responds to a small request.

const BYTES_PER_SECOND_MAX = 32 * 1024;
// The lowest rate that the server accepts.
const BYTES_PER_SECOND_MIN = 2 * 1024;
// The rate after a timeout or a success is this many times lower than the rate that failed or was measured.
const MARGIN = 4;

/** Whether a body takes more than a second at the lowest rate. @param {number} size */
export const mayCauseTimeout = (size) => size > BYTES_PER_SECOND_MIN;

export class UploadRate {
  #bytesPerSecond = BYTES_PER_SECOND_MAX;

  /** @param {number} size */
  secondsFor(size) {
    return size / this.#bytesPerSecond;
  }

  /** @param {number} size @param {number} allowedSeconds */
  onTimeout(size, allowedSeconds) {
    this.#bytesPerSecond = Math.max(
      BYTES_PER_SECOND_MIN,
      Math.min(this.#bytesPerSecond, size / allowedSeconds / MARGIN),
    );
  }

  /** @param {number} size @param {number} seconds */
  onResponse(size, seconds) {
    if (!mayCauseTimeout(size)) return;
    this.#bytesPerSecond = Math.min(BYTES_PER_SECOND_MAX, Math.max(this.#bytesPerSecond, size / seconds / MARGIN));
  }
}
