// A client for an ESP32 that resumes from its cursor. See examples/clients/README.md.

#include <WiFi.h>
#include <WebSocketsClient.h>

const String ROOM = "/channels/room:lobby/connect?token=TOKEN&since=";

struct Relay : WebSocketsClient {
  void resumeFrom(const String &cursor) { _client.cUrl = ROOM + cursor; }
} ws;

void onEvent(WStype_t type, uint8_t *payload, size_t length) {
  if (type == WStype_CONNECTED) ws.sendTXT("hello");
  if (type != WStype_TEXT || payload[0] == '!') return;
  String frame((const char *)payload);
  int newline = frame.indexOf('\n');
  ws.resumeFrom(frame.substring(0, newline));
  Serial.println(frame.substring(newline + 1));
}

void setup() {
  Serial.begin(115200);
  WiFi.begin("NETWORK", "PASSWORD");
  while (WiFi.status() != WL_CONNECTED) delay(100);
  ws.onEvent(onEvent);
  ws.setReconnectInterval(2000 + random(3000));
  ws.begin(String("192.168.1.10"), 8080, ROOM + "all", String("wrs.cursor"));
}

void loop() {
  ws.loop();
}
