// The console's sign-in for the test client. The bundle's exports are available to that page's scripts as `session`.

import { byId } from './dom.js';
import { apiToken, isSignedOut, onSessionChange, requiresToken } from './session.js';
import { setUpSignIn } from './sign_in.js';

export { apiToken, isSignedOut, onSessionChange };

function render() {
  byId('sign-in').hidden = !isSignedOut();
  byId('signed-in').hidden = isSignedOut();
}

if (requiresToken()) {
  setUpSignIn();
  render();
  onSessionChange(() => {
    render();
    byId(isSignedOut() ? 'api-token' : 'sign-out').focus();
  });
}
