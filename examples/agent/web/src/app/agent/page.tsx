'use client';
import { Chat, useChat } from '@ai-sdk/react';
import { getToolName, isToolUIPart } from 'ai';
import { useEffect, useState } from 'react';
import { chatTransport } from 'wrs-client/ai';
import { createClient } from 'wrs-client/store';

const token = async () => (await (await fetch('/api/token', { cache: 'no-store' })).json()).token;
const client = createClient({ url: 'http://127.0.0.1:8080', token });
const transport = chatTransport(client);

export default function Agent() {
  const [chat] = useState(() => new Chat({ id: 'main', transport }));
  const { messages, sendMessage, status, error } = useChat({ chat });
  useEffect(() => transport.sync(chat), [chat]);
  const isRunning = status === 'submitted' || status === 'streaming';

  return (
    <form action={(form) => { sendMessage({ text: String(form.get('text')) }); }}>
      {messages.map(({ id, role, parts }) => (
        <p key={id}>
          {role}: {parts.map((part) => (isToolUIPart(part)
            ? ` [${getToolName(part)}: ${part.state}] `
            : part.type === 'text' && part.text))}
        </p>
      ))}
      {error && <p>{error.message}</p>}
      <input name="text" placeholder="Ask about the weather" disabled={isRunning} required />
      {isRunning && (
        <button type="button" onClick={() => transport.stop(chat.id).catch(alert)}>Stop</button>
      )}
    </form>
  );
}
