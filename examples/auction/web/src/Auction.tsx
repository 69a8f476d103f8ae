import { useState } from 'react';
import { segment } from 'wrs-client';
import { useChannel, useRelay } from 'wrs-client/react';

const LOT = 'lamp';
type Lot = { leaders: [string, number][], hasEnded: boolean };
type Result = { bid: string, text: string };

export default function Auction() {
  const [amount, setAmount] = useState('');
  const [bid, setBid] = useState<string | null>(null);
  const [result, setResult] = useState<Result | null>(null);
  const { user } = useRelay();
  const lot = useChannel<Lot>(`lot:${LOT}`, { since: -1, keep: 1 }).messages[0]?.json();
  const { messages } = useChannel<Result>(user && `user:${segment(user)}`, { since: 'all' });
  const found = messages.find((message) => message.name === 'bid' && message.json().bid === bid)?.json();
  if (found && result?.bid !== bid) setResult(found);

  async function send(event: { preventDefault(): void }) {
    event.preventDefault();
    setAmount(''); // The field is required, so a second Enter sends nothing.
    const request = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ amount: Number(amount) }) };
    const response = await fetch(`/api/lots/${LOT}/bids`, request).catch(() => null);
    if (!response?.ok) return alert('Your bid was not confirmed.');
    setBid((await response.json()).bid);
  }

  return (
    <form onSubmit={send}>
      {lot && <p>{lot.hasEnded ? 'The auction has ended.' : 'The auction is open.'}</p>}
      <ol>{lot?.leaders.map(([name, best]) => <li key={name}>{name}: {best}</li>)}</ol>
      <input placeholder="Amount" type="number" required value={amount} onChange={(event) => setAmount(event.target.value)} />
      {bid && <output>{result?.bid === bid ? result.text : 'Waiting for the result…'}</output>}
    </form>
  );
}
