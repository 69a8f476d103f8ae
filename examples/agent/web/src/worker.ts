import { chatRoute } from 'wrs-client/ai/server';
import { runAgent } from '@/agent';
import { currentUser, relay } from '@/backend';
import { store } from '@/store';

chatRoute({ relay, store, user: currentUser, run: runAgent, queue: 'jobs:answers' }).work();
