/** pusher-js, Laravel Echo and Pusher's server library for Node, as they are, with a running node in Pusher's place. */

import assert from "node:assert/strict";
import test from "node:test";

import Echo from "laravel-echo";
import Server from "pusher";
import Pusher from "pusher-js";

const PATIENCE_MS = +(process.env.PATIENCE ?? 60_000);
const { PORT: port, WAY: way = "ws", APP } = process.env;
const [appId, key, secret] = APP.split(":");
const encryptionMasterKeyBase64 = Buffer.alloc(32, "k").toString("base64");

/** The backend of an app. */
const backend = new Server({ appId, key, secret, host: "127.0.0.1", port, useTLS: false, encryptionMasterKeyBase64 });

const options = (user) => ({
  cluster: "",
  wsHost: "127.0.0.1",
  wsPort: port,
  httpHost: "127.0.0.1",
  httpPort: port,
  forceTLS: false,
  enabledTransports: [way],
  channelAuthorization: {
    customHandler: ({ channelName, socketId }, done) => {
      const member = channelName.startsWith("presence-") ? { user_id: user, user_info: { name: `${user} ü` } } : undefined;
      done(null, backend.authorizeChannel(socketId, channelName, member));
    },
  },
  userAuthentication: {
    customHandler: ({ socketId }, done) => done(null, backend.authenticateUser(socketId, { id: user })),
  },
});

/** A client of the app's, which is gone when the test ends. */
function client(t, user) {
  const pusher = new Pusher(key, options(user));
  t.after(() => pusher.disconnect());
  return pusher;
}

/** The next event of a name. */
function next(source, name) {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Error(`no ${name} while ${source.state ?? source.subscribed}`)), PATIENCE_MS);
    const listener = (data) => {
      clearTimeout(timer);
      source.unbind(name, listener);
      resolve(data);
    };
    source.bind(name, listener);
  });
}

async function subscribed(pusher, name) {
  const channel = pusher.subscribe(name);
  await next(channel, "pusher:subscription_succeeded");
  return channel;
}

const json = async (answer) => JSON.parse(await (await answer).text());

test("a public channel brings what the backend sends, but not to the connection that it leaves out", async (t) => {
  const [anna, ben] = [client(t, "anna"), client(t, "ben")];
  const [annas, bens] = await Promise.all([subscribed(anna, "news"), subscribed(ben, "news")]);
  const got = [];
  annas.bind("for-others", (data) => got.push(data));
  const first = next(bens, "for-others");
  await backend.trigger(["news", "elsewhere"], "for-others", { text: "ü\n\"" }, { socket_id: anna.connection.socket_id });
  assert.deepEqual(await first, { text: "ü\n\"" });
  const last = Promise.all([next(annas, "for-all"), next(bens, "for-all")]);
  await backend.triggerBatch([{ channel: "news", name: "for-all", data: [1] }]);
  assert.deepEqual(await last, [[1], [1]]);
  assert.deepEqual(got, []);
});

test("clients of a private channel hear one another", async (t) => {
  const [annas, bens] = await Promise.all(["anna", "ben"].map((user) => subscribed(client(t, user), "private-talk")));
  const got = [];
  annas.bind("client-word", (data) => got.push(data));
  const word = next(bens, "client-word");
  annas.trigger("client-word", { says: ["hello"] });
  assert.deepEqual(await word, { says: ["hello"] });
  assert.deepEqual(got, [], "not the sender itself");
});

test("a private channel is closed to who has no signature", async (t) => {
  const pusher = new Pusher(key, {
    ...options("mallory"),
    channelAuthorization: { customHandler: (_, done) => done(null, { auth: `${key}:00` }) },
  });
  t.after(() => pusher.disconnect());
  // The Java client reacts only to `pusher:error`.
  const error = next(pusher.connection, "error");
  const refused = await next(pusher.subscribe("private-talk"), "pusher:subscription_error");
  assert.equal((await error).data.code, null);
  assert.deepEqual([refused.type, refused.status], ["AuthError", 401]);
});

test("a presence channel shows each user once", async (t) => {
  const anna = client(t, "anna");
  const room = anna.subscribe("presence-room");
  const members = await next(room, "pusher:subscription_succeeded");
  assert.deepEqual([members.count, members.me], [1, { id: "anna", info: { name: "anna ü" } }]);
  const added = next(room, "pusher:member_added");
  const [first, second] = [client(t, "ben"), client(t, "ben")];
  const bens = await subscribed(first, "presence-room");
  await subscribed(second, "presence-room");
  assert.deepEqual(await added, { id: "ben", info: { name: "ben ü" } });
  assert.deepEqual(await json(backend.get({ path: "/channels/presence-room/users" })), {
    users: [{ id: "anna" }, { id: "ben" }],
  });
  const shown = await json(backend.get({ path: "/channels", params: { filter_by_prefix: "presence-", info: "user_count" } }));
  assert.deepEqual(shown, { channels: { "presence-room": { user_count: 2 } } });
  const word = new Promise((resolve) => room.bind("client-word", (_, { user_id }) => resolve(user_id)));
  bens.trigger("client-word", {});
  assert.equal(await word, "ben");
  const removed = next(room, "pusher:member_removed");
  first.disconnect();
  second.disconnect();
  assert.equal((await removed).id, "ben");
  assert.equal(room.members.count, 1);
});

test("an encrypted channel is read by its clients alone", async (t) => {
  const channel = await subscribed(client(t, "anna"), "private-encrypted-vault");
  const word = next(channel, "word");
  await backend.trigger("private-encrypted-vault", "word", { secret: 7 });
  assert.deepEqual(await word, { secret: 7 });
});

test("a cache channel brings the last event to who comes later", async (t) => {
  const channel = client(t, "anna").subscribe("cache-price");
  await next(channel, "pusher:cache_miss");
  await backend.trigger("cache-price", "price", { euro: 5 });
  const late = client(t, "ben").subscribe("cache-price");
  assert.deepEqual(await next(late, "price"), { euro: 5 });
});

test("a user who has signed in is reached, and sent away", async (t) => {
  const anna = client(t, "anna");
  anna.signin();
  await next(anna.connection, "connected");
  await anna.user.signinDonePromise;
  await next(anna.user.serverToUserChannel, "pusher:subscription_succeeded");
  const word = next(anna.user, "word");
  await backend.sendToUser("anna", "word", [1]);
  assert.deepEqual(await word, [1]);
  const gone = next(anna.connection, "disconnected");
  await backend.terminateUserConnections("anna");
  await gone;
});

test("a signed-in user joins a presence channel without channel_data", async (t) => {
  const pusher = new Pusher(key, {
    ...options("dora"),
    userAuthentication: {
      customHandler: ({ socketId }, done) => done(null, backend.authenticateUser(socketId, { id: "dora", user_info: { age: 7 } })),
    },
    channelAuthorization: {
      customHandler: ({ channelName, socketId }, done) => done(null, backend.authorizeChannel(socketId, channelName)),
    },
  });
  t.after(() => pusher.disconnect());
  pusher.signin();
  await next(pusher.connection, "connected");
  await pusher.user.signinDonePromise;
  const members = await next(pusher.subscribe("presence-signed-in"), "pusher:subscription_succeeded");
  assert.deepEqual(members.me, { id: "dora", info: { age: 7 } });
});

test("a batch with an invalid event sends nothing", async (t) => {
  const channel = await subscribed(client(t, "anna"), "atomic");
  const first = next(channel, "step");
  const valid = { channel: "atomic", name: "step", data: "rejected" };
  for (const invalid of [{ channel: "no spaces" }, { socket_id: "none" }]) {
    await assert.rejects(backend.post({ path: "/batch_events", body: { batch: [valid, { ...valid, ...invalid }] } }), { status: 400 });
  }
  await backend.trigger("atomic", "step", "accepted");
  assert.equal(await first, "accepted");
});

test("a client event does not replace the cached event", async (t) => {
  const [annas, bens] = await Promise.all(["anna", "ben"].map((user) => subscribed(client(t, user), "private-cache-doc")));
  const state = next(bens, "state");
  await backend.trigger("private-cache-doc", "state", { version: 1 });
  await state;
  const typing = next(bens, "client-typing");
  annas.trigger("client-typing", {});
  await typing;
  assert.deepEqual(await next(client(t, "carl").subscribe("private-cache-doc"), "state"), { version: 1 });
});

test("a user whose id needs percent-encoding can be terminated", async (t) => {
  const user = client(t, "auth0|ada l");
  await subscribed(user, "presence-encoded");
  const gone = next(user.connection, "disconnected");
  await backend.terminateUserConnections("auth0|ada l");
  await gone;
});

test("a client of an unknown app is told so, and does not try again", async (t) => {
  if (way !== "ws") return t.skip("the fallback answers 404");
  const pusher = new Pusher("unknown", options("anna"));
  t.after(() => pusher.disconnect());
  const { error } = await next(pusher.connection, "error");
  assert.equal(error.data.code, 4001);
});

test("events larger than what a browser reads of one answer arrive in order", async (t) => {
  const channel = await subscribed(client(t, "anna"), "large");
  const got = [];
  const all = new Promise((resolve) => {
    channel.bind("part", ({ number }) => {
      got.push(number);
      if (got.length === 12) resolve();
    });
  });
  for (let number = 0; number < 12; number += 1) {
    await backend.trigger("large", "part", { number, filler: "ü".repeat(4_000).padEnd(8_000, "x") });
  }
  for (let sent = 0; sent < 30; sent += 1) await backend.trigger("large", "other", "x".repeat(9_000));
  await all;
  assert.deepEqual(got, [...Array(12).keys()]);
  const last = next(channel, "last");
  await backend.trigger("large", "last", 1);
  assert.equal(await last, 1, "it goes on behind 256 KiB");
});

test("Laravel Echo speaks with it as with Reverb", async (t) => {
  const echo = new Echo({
    broadcaster: "reverb",
    key,
    wsHost: "127.0.0.1",
    wsPort: port,
    forceTLS: false,
    enabledTransports: [way],
    client: new Pusher(key, options("anna")),
  });
  t.after(() => echo.disconnect());
  const here = new Promise((resolve) => echo.join("hall").here(resolve));
  assert.deepEqual(await here, [{ name: "anna ü" }]);
  const shipped = new Promise((resolve) => {
    const channel = echo.private("orders").listen("OrderShipped", resolve);
    channel.subscribed(() => backend.trigger("private-orders", "App\\Events\\OrderShipped", { id: 3 }));
  });
  assert.deepEqual(await shipped, { id: 3 });
});
