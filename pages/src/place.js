// A proxy may show this page below a path of its own, so everything here is found from where the page stands. The start page
// stands in a folder and the others are files in it: an address with a slash too many or too few is put right, and nothing is
// loaded for it.
{
  const stands = new URL(location.href);
  const folder = document.body.classList.contains('landing');
  if (stands.pathname.endsWith('/') !== folder) {
    stands.pathname = folder ? `${stands.pathname}/` : stands.pathname.replace(/\/+$/, '');
    history.replaceState(history.state, '', stands);
  }
}

// The service under the address by which whoever reads this has reached it, for HTTP and for WebSocket.
const service = { http: new URL('.', location.href).href.replace(/\/$/, '') };
service.ws = service.http.replace(/^http/, 'ws');

