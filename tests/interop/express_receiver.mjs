// A webhook receiver with Express's default limits. It prints its port, and then one line of JSON for each accepted request.
import express from "express";
import { Webhook } from "standardwebhooks";

const app = express();
let secret;

app.put("/secret", express.text(), (request, response) => {
  secret = request.body;
  response.end();
});

app.get("/signed", (request, response) => response.send(request.query.challenge));
app.post("/signed", express.raw({ type: "application/json" }), (request, response) => {
  console.log(JSON.stringify(new Webhook(secret).verify(request.body, request.headers)));
  // Without a length, the response is chunked.
  response.write("ok");
  response.end();
});

// A worker of a queue. It fails the first attempt at "flaky", and gives up on "invalid".
app.get("/tasks", (request, response) => response.send(request.query.challenge));
app.post("/tasks", express.raw({ type: "application/json" }), (request, response) => {
  const { data: task } = new Webhook(secret).verify(request.body, request.headers);
  console.log(JSON.stringify(task));
  if (task.data === "invalid") response.set("WRS-Dead", "true").status(422).send("invalid");
  else response.sendStatus(task.data === "flaky" && task.attempt === 1 ? 500 : 204);
});

// Like a chat service, this route does not answer the challenge and takes its own JSON.
app.post("/chat", express.json(), (request, response) => {
  console.log(JSON.stringify({ body: request.body, authorization: request.get("authorization"), key: request.get("x-key") }));
  response.sendStatus(204);
});

const server = app.listen(0, "127.0.0.1", () => console.log(server.address().port));
