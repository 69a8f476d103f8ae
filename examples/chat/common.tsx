// Requests to the chat's own backend, and a form. Nothing here uses wrs.
import { createContext, use, useEffect, useState, type SubmitEvent } from 'react';

export type Account = { session: string; user: string; moderator: boolean; relay: string };

const RETRY_MS = 2000;

export const AccountContext = createContext<Account>(null!);
/** Shows an error at the top of the page. */
export const ErrorContext = createContext((_message: string) => {});

/** Each argument is the name of a user or a room. */
export async function call<Result>(session: string, path: string, ...names: string[]): Promise<Result> {
  const response = await fetch(path, { method: 'POST', headers: { Session: session }, body: names.join('\n') });
  const result = await response.json();
  if (!response.ok) throw Object.assign(new Error(result.error), { status: response.status });
  return result;
}

/** Loads data from the backend once, and retries until that succeeds. */
export function useBackend<Result>(path: string, names: string[]) {
  const { session } = use(AccountContext);
  const [state, setState] = useState<{ data?: Result; error?: Error }>({});
  useEffect(() => {
    let isCurrent = true;
    function load() {
      if (!isCurrent) return;
      call<Result>(session, path, ...names).then((data) => isCurrent && setState({ data }), (error) => {
        if (isCurrent) setState({ error });
        setTimeout(load, RETRY_MS);
      });
    }
    load();
    return () => { isCurrent = false; };
  }, [session, path, ...names]);
  return state;
}

type TextFormProps = { label: string; hint?: string; button?: string; onSubmit: (text: string) => Promise<unknown>; onChange?: (text: string) => void };

/** One text field. Its text comes back if `onSubmit` fails. */
export function TextForm({ label, hint = label, button, onSubmit, onChange }: TextFormProps) {
  const showError = use(ErrorContext);
  const [text, setText] = useState('');
  function change(text: string) {
    setText(text);
    onChange?.(text);
  }
  function submit(event: SubmitEvent) {
    event.preventDefault();
    change('');
    showError('');
    onSubmit(text).catch(({ message }) => {
      setText((newer) => newer || text);
      showError(message);
    });
  }
  return (
    <form onSubmit={submit}>
      <input aria-label={label} placeholder={hint} value={text} onChange={({ target }) => change(target.value)} required autoComplete="off" autoCapitalize="none" />
      {button && <button>{button}</button>}
    </form>
  );
}
