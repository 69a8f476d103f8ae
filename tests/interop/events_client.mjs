// npm eventsource against a running server: node events_client.mjs URL COUNT. Prints so many messages as a JSON list, and begins
// anew behind every third one.
import { EventSource } from "eventsource";

const [url, count] = process.argv.slice(2);
const wanted = Number(count);
setTimeout(() => { console.error("nothing came in time"); process.exit(1); }, 50_000).unref();

const got = [];
let lastId = "";
while (got.length < wanted) {
  // As a page does that is opened anew and has kept its last id.
  const source = new EventSource(`${url}&format=plain&since=${lastId || "all"}`);
  const most = got.length + 3;
  await new Promise((resolve, reject) => {
    const take = (read) => (event) => {
      if (got.length >= most) return;
      got.push(read(event.data));
      lastId = event.lastEventId;
      if (got.length === most || got.length === wanted) resolve();
    };
    source.addEventListener("message", take((data) => ({ text: data })));
    source.addEventListener("wrs.json", take((data) => ({ text: JSON.parse(data).data })));
    source.addEventListener("wrs.binary", take((data) => ({ binary: data })));
    source.addEventListener("wrs.gap", (event) => reject(new Error(`gap: ${event.data}`)));
    source.onerror = (event) => reject(new Error(`${event.code} ${event.message}`));
  });
  source.close();
}
process.stdout.write(JSON.stringify(got), () => process.exit(0));
