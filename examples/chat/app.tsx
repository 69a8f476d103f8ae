// The chat's page: the login, and one connection for the user who has logged in.
import { StrictMode, useState } from 'react';
import { createRoot } from 'react-dom/client';
import { RelayProvider } from 'wrs-client/react';
import { Chat } from './chat.tsx';
import { AccountContext, ErrorContext, TextForm, call, type Account } from './common.tsx';

function App() {
  const [account, setAccount] = useState<Account | null>(() => JSON.parse(sessionStorage.getItem('account') ?? 'null'));
  const [error, setError] = useState('');

  async function logIn(name: string) {
    const account = await call<Account>('', '/login', name);
    sessionStorage.setItem('account', JSON.stringify(account));
    setAccount(account);
  }

  function logOut(reason = '') {
    sessionStorage.clear();
    setAccount(null);
    setError(reason);
  }

  // The backend refuses a token when the session has ended or the user is banned.
  const getToken = () => call<{ token: string }>(account?.session ?? '', '/token').then(({ token }) => token, (error) => {
    if ([401, 403].includes(error.status)) logOut(error.message);
    throw error;
  });

  return (
    <ErrorContext value={setError}>
      <p id="error" role="alert">{error}</p>
      {account ? (
        <AccountContext value={account}>
          <RelayProvider url={account.relay} token={getToken} user={account.user}>
            <Chat onLogOut={() => logOut()} />
          </RelayProvider>
        </AccountContext>
      ) : (
        <div id="login">
          <h1>Chat</h1>
          <p>Choose any name. Each tab is a separate user, and <b>admin</b> is the moderator.</p>
          <TextForm label="Name" button="Log in" onSubmit={logIn} />
        </div>
      )}
    </ErrorContext>
  );
}

createRoot(document.getElementById('root')!).render(<StrictMode><App /></StrictMode>);
