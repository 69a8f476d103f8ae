// A view: the listeners of one channel's snapshot. All state is in a `Subscriber`, which is replaced when the user changes.
import { Observable, expose } from './observable.js';
import { Subscriber } from './subscriber.js';

/** @import { Client } from './client.js' */
/** @import { Projection, ProjectionHost } from './internal.js' */

/** @param {Client} client @param {string | null | undefined} channel @param {(host: ProjectionHost) => Projection} createProjection */
export function createView(client, channel, createProjection) {
  const notifier = { invalidate: () => observable.invalidate(), update: () => observable.update() };
  let session = client.session;
  let subscriber = new Subscriber(session, channel, createProjection, notifier);
  const observable = new Observable(() => ({ ...subscriber.snapshot(), retry }), onUseChanged);

  function retry() {
    followSession();
    subscriber.retry();
  }

  function onUseChanged() {
    if (observable.hasListeners) {
      client.activeViews.add(followSession);
      subscriber.join();
    } else {
      client.activeViews.delete(followSession);
      subscriber.leave();
    }
  }

  // The client calls this for active views. It holds no reference to paused ones, so they check whenever they are read.
  function followSession() {
    if (session === client.session) return;
    subscriber.leave();
    session = client.session;
    subscriber = new Subscriber(session, channel, createProjection, notifier);
    if (observable.hasListeners) subscriber.join();
    observable.update();
  }

  return expose(
    () => {
      followSession();
      return observable.get();
    },
    (listener) => {
      followSession();
      return observable.subscribe(listener);
    },
  );
}
