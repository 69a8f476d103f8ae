export type Post = { number: number; id: string; user: string; text: string; version: number };

export async function api<Result>(
  path: string,
  { body, signal }: { body?: object; signal?: AbortSignal }
): Promise<Result> {
  const response = await fetch(`/api/${path}`, {
    method: body ? 'POST' : 'GET',
    headers: { 'Content-Type': 'application/json' },
    body: JSON.stringify(body),
    signal,
    cache: 'no-store',
  });
  if (response.status === 409) throw new Error('It was changed elsewhere.');
  if (!response.ok) throw new Error('The request has failed.');
  return response.json();
}
