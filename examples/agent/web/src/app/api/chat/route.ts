import { after } from 'next/server';
import { chatRoute } from 'wrs-client/ai/server';
import { runAgent } from '@/agent';
import { currentUser, relay } from '@/backend';
import { store } from '@/store';

export const { GET, POST, DELETE } = chatRoute({
  relay,
  store,
  user: currentUser,
  run: runAgent,
  waitUntil: after, // Keeps a serverless function running after its response.
});
