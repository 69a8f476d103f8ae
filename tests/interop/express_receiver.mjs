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

// Like a chat service, this route does not answer the challenge and takes its own JSON.
app.post("/chat", express.json(), (request, response) => {
  console.log(JSON.stringify({ body: request.body, authorization: request.get("authorization"), key: request.get("x-key") }));
  response.sendStatus(204);
});

const server = app.listen(0, "127.0.0.1", () => console.log(server.address().port));
