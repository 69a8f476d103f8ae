import { setTimeout as sleep } from 'node:timers/promises';
import { convertToModelMessages, stepCountIs, streamText, tool } from 'ai';
import type { ChatTurn } from 'wrs-client/ai/server';
import { z } from 'zod';

const weather = tool({
  description: 'Get the weather in a city.',
  inputSchema: z.object({ city: z.string() }),
  execute: ({ city }, { abortSignal }) => sleep(5000, `Sunny in ${city}`, { signal: abortSignal }),
});

export async function runAgent({ messages, signal }: ChatTurn) {
  return streamText({
    model: 'openai/gpt-5-mini',
    messages: await convertToModelMessages(messages),
    tools: { weather },
    stopWhen: stepCountIs(5),
    abortSignal: signal,
  });
}
