// A client for Go that resumes from its cursor. See examples/clients/README.md.

package main

import (
	"errors"
	"fmt"
	"log"
	"math/rand"
	"net/http"
	"strings"
	"time"

	"github.com/gorilla/websocket"
)

var cursor = "all"

func join() error {
	url := "ws://127.0.0.1:8080/channels/room:lobby/connect?since=" + cursor
	dialer := websocket.Dialer{Subprotocols: []string{"wrs.cursor"}, HandshakeTimeout: 10 * time.Second}
	ws, response, err := dialer.Dial(url, http.Header{"Authorization": {"Bearer TOKEN"}})
	if response != nil && (response.StatusCode == 401 || response.StatusCode == 403 || response.StatusCode == 404) {
		return &websocket.CloseError{Code: 4000 + response.StatusCode, Text: response.Status}
	}
	if err != nil {
		return err
	}
	defer ws.Close()
	if err := ws.WriteMessage(websocket.TextMessage, []byte("hello")); err != nil {
		return err
	}
	for {
		_, frame, err := ws.ReadMessage()
		if err != nil {
			return err
		}
		if head, message, _ := strings.Cut(string(frame), "\n"); strings.HasPrefix(head, "!") {
			log.Print(head)
		} else {
			cursor = head
			fmt.Println(message)
		}
	}
}

func main() {
	for {
		err := join()
		log.Print(err)
		var closed *websocket.CloseError
		if errors.As(err, &closed) && closed.Code >= 4400 {
			return
		}
		time.Sleep(time.Duration(rand.Intn(5000)) * time.Millisecond)
	}
}
