import { memoryStore } from 'wrs-client/ai/server';

export const store = memoryStore();
