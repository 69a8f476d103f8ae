// The page of react.test.mjs. `render(provider, probes)` shows one component per probe, which calls one hook, in strict mode.
// `results[name]` has the latest result of a probe's hook, and `commits[name]` the number of its renders.

import { Activity, StrictMode, useEffect } from 'react';
import { createRoot } from 'react-dom/client';
import Refresh from 'react-refresh/runtime';
import * as hooks from 'wrs-client/react';
import { createClient } from 'wrs-client/store';

const root = createRoot(document.body.appendChild(document.createElement('div')));
Object.assign(globalThis, { results: {}, commits: {}, received: [], tokenCalls: [], loads: 0, version: 0, createClient });

// A hot reload evaluates a module again. If its hooks have changed, React also remounts its components.
function evaluateModule(version) {
  function Probe({ name, hook, channel, options, publishOnMount }) {
    const onMessage = ({ data }) => globalThis.received.push(`${name}@${version} ${data}`);
    const onGap = ({ lost }) => globalThis.received.push(`${name}@${version} lost ${lost}`);
    const load = ({ previous }) => `${previous ? `${previous}, ` : ''}${options.label} ${++globalThis.loads}`;
    const result = hooks[hook](hook === 'useView' ? globalThis.view : channel, { ...options, onMessage, onGap, load });
    useEffect(() => {
      globalThis.results[name] = result;
      globalThis.commits[name] = (globalThis.commits[name] ?? 0) + 1;
    });
    useEffect(() => {
      if (publishOnMount) result.publish(publishOnMount, { key: publishOnMount });
    }, []);
    return null;
  }
  function App({ provider: { isTokenFixed, isHidden, hasClient, token, ...provider }, probes }) {
    useEffect(() => { globalThis.version = version; });
    const getToken = () => globalThis.tokenCalls.push(token) && token;
    return (
      <Activity mode={isHidden ? 'hidden' : 'visible'}>
        <hooks.RelayProvider {...(hasClient ? { client: globalThis.client } : { ...provider, token: isTokenFixed ? token : getToken })}>
          {Object.entries(probes).map(([name, probe]) => (
            <Activity key={name} mode={probe.isHidden ? 'hidden' : 'visible'}><Probe name={name} {...probe} /></Activity>
          ))}
        </hooks.RelayProvider>
      </Activity>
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
