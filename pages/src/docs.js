// Where everything is guarded, the page was asked for with the API token in its address; what the page needs is guarded alike.
const token = new URLSearchParams(location.search).get('auth');
const query = token ? `?${new URLSearchParams({ auth: token })}` : '';

const style = document.createElement('link');
style.rel = 'stylesheet';
style.href = `docs/swagger-ui.css${query}`;
document.head.prepend(style);

// Swagger UI shows a response only when it has ended, which a subscription never does.
const STREAM_SECONDS = 5;
const STREAM_TYPES = ['text/event-stream', 'application/x-ndjson'];

// Like `fetch`, but it closes a stream after `STREAM_SECONDS`, and returns what has arrived until then.
async function fetchFinite(url, request) {
  const response = await fetch(url, request);
  if (request.method !== 'GET' || !STREAM_TYPES.some((type) => response.headers.get('Content-Type')?.startsWith(type))) return response;
  const reader = response.body.getReader();
  const timer = setTimeout(() => reader.cancel(), STREAM_SECONDS * 1000);
  const chunks = [];
  for (let chunk; !(chunk = await reader.read()).done;) chunks.push(chunk.value);
  clearTimeout(timer);
  return new Response(new Blob(chunks), response);
}

// Adapts the document to Swagger UI, which would list the parameters of a path, such as the required `id`, after all optional ones.
// It also drops the tokens in the query, because this page can always send a header, and URLs end up in logs.
function adapt(document) {
  const schemes = document.components.securitySchemes;
  for (const [name, scheme] of Object.entries(schemes)) if (scheme.in === 'query') delete schemes[name];
  const isOffered = (requirement) => Object.keys(requirement).every((name) => name in schemes);
  document.security = document.security.filter(isOffered);
  for (const item of Object.values(document.paths)) {
    for (const [method, operation] of Object.entries(item).filter(([, value]) => value.responses)) {
      operation.parameters = [...item.parameters ?? [], ...operation.parameters ?? []];
      if (operation.security) operation.security = operation.security.filter(isOffered);
      if (method === 'get' && STREAM_TYPES.some((type) => operation.responses[200]?.content?.[type])) {
        operation.description = `${operation.description ?? ''}\n\nOn this page, *Execute* listens for ${STREAM_SECONDS} seconds, and then shows what has arrived.`;
      }
    }
    delete item.parameters;
  }
  return document;
}

// Each field of the dialog takes the focus when it appears, so the last one would keep it.
function withFirstFieldFocused(Dialog, { React }) {
  return (props) => {
    React.useEffect(() => { document.querySelector('.modal-ux input')?.focus(); }, []);
    return React.createElement(Dialog, props);
  };
}

const script = document.createElement('script');
script.src = `docs/swagger-ui-bundle.js${query}`;
script.onerror = () => { document.querySelector('.wait').textContent = 'Could not load Swagger UI from this node.'; };
script.onload = () => {
  const ui = window.SwaggerUIBundle({
    url: `${service.http}/openapi.json${query}`,
    dom_id: '#swagger-ui',
    // No badge: it would ask a server that is not this one.
    validatorUrl: null,
    deepLinking: true,
    docExpansion: 'list',
    defaultModelsExpandDepth: 0,
    displayRequestDuration: true,
    tryItOutEnabled: true,
    presets: [window.SwaggerUIBundle.presets.apis],
    plugins: [() => ({
      statePlugins: { spec: { wrapActions: { updateJsonSpec: (update) => (json) => update(adapt(json)) } } },
      wrapComponents: { authorizationPopup: withFirstFieldFocused },
    })],
    requestInterceptor: (request) => Object.assign(request, { userFetch: fetchFinite }),
    onComplete: () => { if (token) ui.preauthorizeApiKey('apiToken', token); },
  });
};
document.head.append(script);
