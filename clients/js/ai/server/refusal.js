// The reasons for which the route refuses a request.

const REFUSALS = /** @type {const} */ ({
  invalid: [400, 'The request is invalid.'],
  'no-user': [401, 'You are not logged in.'],
  'other-user': [403, 'Another user has logged in.'],
  running: [409, 'An answer is running.'],
  outdated: [409, 'The conversation has changed.'],
  superseded: [409, 'The conversation has continued without this request.'],
  'too-large': [413, 'The conversation is too long.'],
  unavailable: [503, 'The conversation is unavailable. Try again.'],
});

export class Refusal extends Error {
  /** @param {keyof typeof REFUSALS} code @param {string} message */
  constructor(code, message = REFUSALS[code][1]) {
    super(message);
    this.code = code;
  }

  toResponse() {
    return Response.json({ wrs: { code: this.code, message: this.message } }, { status: REFUSALS[this.code][0] });
  }
}
