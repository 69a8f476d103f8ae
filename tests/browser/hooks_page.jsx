// The page of react.test.mjs. `render(provider, probes)` shows one component per probe, which calls one hook, in strict mode.
// `results[name]` has the latest result of a probe's hook, and `commits[name]` the number of its renders.

import { StrictMode, useEffect } from 'react';
import { createRoot } from 'react-dom/client';
import Refresh from 'react-refresh/runtime';
import * as hooks from 'wrs-client/react';

const root = createRoot(document.body.appendChild(document.createElement('div')));
Object.assign(globalThis, { results: {}, commits: {}, received: [], tokenCalls: [], version: 0 });

// A hot reload evaluates a module again. If its hooks have changed, React also remounts its components.
function evaluateModule(version) {
  function Probe({ name, hook, channel, options, publishOnMount }) {
    const onMessage = ({ data }) => globalThis.received.push(`${name}@${version} ${data}`);
    const result = hooks[hook](channel, { ...options, onMessage });
    useEffect(() => {
      globalThis.results[name] = result;
      globalThis.commits[name] = (globalThis.commits[name] ?? 0) + 1;
    });
    useEffect(() => {
      if (publishOnMount) result.publish(publishOnMount, { key: publishOnMount });
    }, []);
    return null;
  }
  function App({ provider: { isTokenFixed, token, ...provider }, probes }) {
    useEffect(() => { globalThis.version = version; });
    const getToken = () => globalThis.tokenCalls.push(token) && token;
    return (
      <hooks.RelayProvider {...provider} token={isTokenFixed ? token : getToken}>
        {Object.entries(probes).map(([name, probe]) => <Probe key={name} name={name} {...probe} />)}
      </hooks.RelayProvider>
    );
  }
  for (const component of [Probe, App]) {
    Refresh.setSignature(component, `hooks ${Math.floor(version / 2)}`);
    Refresh.register(component, component.name);
  }
  return App;
}

const App = evaluateModule(0);
globalThis.render = (provider, probes) => root.render(provider && <StrictMode><App provider={provider} probes={probes} /></StrictMode>);
globalThis.hotReload = (version) => {
  evaluateModule(version);
  Refresh.performReactRefresh();
};
