// The `run` function of both routes: the real `streamText` with a mock model. It records what the model gets, and which tools run.

import { sleep } from '../chat_model/clock.mjs';

const USAGE = { inputTokens: { total: 1 }, outputTokens: { total: 1 } };
/** The tools that the model calls for a prompt, step by step. It then says that it is done. */
const STEPS = {
  mail: [['mail']],
  wait: [['wait']],
  book: [['book']],
  pick: [['pick']],
  'pick-and-book': [['pick', 'book']],
  locate: [['locate'], ['mail']],
  'pick-then-fail': [['pick']],
};
export const PROMPTS = [...Object.keys(STEPS), 'talk', 'slow', 'fail', 'photo'];

const finish = (unified) => ({ type: 'finish', finishReason: { unified }, usage: USAGE });

export class Agent {
  #ai;
  #record;
  #stepsMax;
  #tools;
  #calls = 0;

  constructor(ai, record, stepsMax) {
    this.#ai = ai;
    this.#record = record;
    this.#stepsMax = stepsMax;
    const inputSchema = ai.jsonSchema({ type: 'object' });
    const onServer = (name, seconds) => ({
      inputSchema,
      async execute(input, { toolCallId }) {
        record({ tool: name, toolCallId });
        if (seconds) await sleep(seconds);
        return `${name} has run`;
      },
    });
    this.#tools = { mail: onServer('mail'), wait: onServer('wait', 4), book: { ...onServer('book'), needsApproval: true }, pick: { inputSchema }, locate: { inputSchema } };
  }

  run = async ({ messages, signal, body }) => {
    const { convertToModelMessages, stepCountIs, streamText } = this.#ai;
    const doStream = async ({ prompt }) => {
      this.#record({ prompt, body });
      if (prompt.some(({ role, content }) => role === 'user' && content[0].type === 'file')) throw new Error('The model rejects this file.');
      return { stream: globalThis.ReadableStream.from(this.#respond(prompt)) };
    };
    return streamText({
      model: { specificationVersion: 'v3', provider: 'mock', modelId: 'mock', supportedUrls: {}, doStream },
      messages: await convertToModelMessages(messages),
      tools: this.#tools,
      stopWhen: stepCountIs(this.#stepsMax),
      abortSignal: signal,
      onError() {},
    });
  };

  async* #respond(prompt) {
    const start = prompt.findLastIndex(({ role }) => role === 'user');
    const [kind] = prompt[start].content.at(-1).text.split(' ');
    const calls = STEPS[kind]?.[prompt.slice(start).filter(({ role }) => role === 'assistant').length];
    if (calls) {
      for (const toolName of calls) yield { type: 'tool-call', toolCallId: `call${++this.#calls}`, toolName, input: '{}' };
      yield finish('tool-calls');
      return;
    }
    yield { type: 'text-start', id: 'text' };
    yield { type: 'text-delta', id: 'text', delta: `Done with ${kind}` };
    if (kind.endsWith('fail')) {
      yield { type: 'error', error: new Error('The model is overloaded.') };
      return;
    }
    if (kind === 'slow') {
      await sleep(4);
      yield { type: 'text-delta', id: 'text', delta: ', at last' };
    }
    yield { type: 'text-end', id: 'text' };
    yield finish('stop');
  }
}
