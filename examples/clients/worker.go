// A worker for a work queue, with only the standard library. See examples/clients/README.md.

package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

var (
	nodes       = strings.Split(cmp.Or(os.Getenv("RELAY_URLS"), "http://127.0.0.1:8080"), ",")
	token       = os.Getenv("WRS_AUTH_TOKEN")
	queue       = flag.String("queue", "jobs:mail", "the work queue")
	provider    = flag.String("provider", "http://127.0.0.1:8000/mail", "where each task is posted")
	patience    = flag.Duration("provider-timeout", time.Minute, "how long the provider may take")
	concurrency = flag.Int("concurrency", 4, "how many tasks run at once")
	lease       = flag.Duration("lease", 30*time.Second, "how long the tasks of a crashed worker wait")
	stopTimeout = flag.Duration("stop-timeout", 15*time.Second, "how long running tasks may continue after a signal")

	// No other worker has this name, so a stop ends only this worker's waiting requests.
	name = "go-" + rand.Text()
	// The index of the node that gets the next request.
	current atomic.Int64
)

type fields map[string]any

type task struct {
	Cursor string // The same in every attempt
	Lease  string
	Type   string
	Data   string
}

// content returns the task as it was published, and its media type.
func (t task) content() ([]byte, string, error) {
	switch text := []byte(t.Data); {
	case t.Type == "binary":
		decoded, err := base64.StdEncoding.DecodeString(t.Data)
		return decoded, "application/octet-stream", err
	case json.Valid(text) && bytes.IndexAny(bytes.TrimSpace(text), "{[") == 0:
		return text, "application/json", nil
	default:
		return text, "text/plain; charset=utf-8", nil
	}
}

// client follows no redirect. Go would repeat a POST as a GET without the body, whose 200 would look like a success.
func client(timeout time.Duration) *http.Client {
	return &http.Client{Timeout: timeout, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
}

// handle is your code. It must return soon after ctx has ended, and be safe to repeat.
func handle(ctx context.Context, t task) error {
	body, contentType, err := t.content()
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, *provider, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", contentType)
	request.Header.Set("Idempotency-Key", t.Cursor)
	response, err := client(*patience).Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusTooManyRequests {
		return throttled{retryAfter(response, 30*time.Second)}
	}
	if response.StatusCode >= 300 {
		return fmt.Errorf("the provider has responded with %s", response.Status)
	}
	return nil
}

// throttled makes all workers of the queue wait, and uses no attempt.
type throttled struct{ delay time.Duration }

func (t throttled) Error() string { return fmt.Sprint("throttled for ", t.delay) }

// refusal is an error of wrs that a retry would only repeat.
type refusal struct{ status, message string }

func (r refusal) Error() string { return r.status + ": " + r.message }

func main() {
	flag.Parse()
	signalled, restoreSignals := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	stopping, stop := context.WithCancelCause(signalled)
	overdue, cancelHandlers := context.WithCancel(context.Background())
	finished, finish := context.WithCancel(context.Background())
	go func() {
		<-stopping.Done()
		restoreSignals() // A second signal ends the process.
		log.Print("stopping")
		time.AfterFunc(*stopTimeout, cancelHandlers)
		// Abandoning a waiting request could lose a task that is already in its response. So ask wrs to end the wait,
		// and repeat that, because this request can overtake the waiting one.
		for finished.Err() == nil {
			call(finished, "", fields{"acks": []string{}, "limit": 0, "worker": name}, 0)
			sleep(finished, 500*time.Millisecond)
		}
	}()

	var slots sync.WaitGroup
	for range *concurrency {
		slots.Go(func() { stop(work(stopping, overdue)) })
	}
	slots.Wait()
	finish()
	if refused, ok := errors.AsType[refusal](context.Cause(stopping)); ok {
		log.Fatal(refused)
	}
}

// work runs one task after another, until the worker stops or wrs refuses to lease.
func work(stopping, overdue context.Context) error {
	const wait = 20 * time.Second
	for stopping.Err() == nil {
		tasks, err := call(stopping, "", fields{"limit": 1, "wait": millis(wait), "for": millis(*lease), "worker": name}, wait)
		if err != nil {
			return err
		}
		for _, t := range tasks {
			if stopping.Err() == nil {
				run(overdue, t)
			} else {
				report(t, "release", fields{})
			}
		}
	}
	return nil
}

// run calls the handler while it keeps the lease, and reports the outcome.
func run(overdue context.Context, t task) {
	ctx, cancel := context.WithCancelCause(overdue)
	var extending sync.WaitGroup
	extending.Go(func() { cancel(extend(ctx, t)) })
	err := handle(ctx, t)
	cause := context.Cause(ctx)
	cancel(nil)
	defer extending.Wait()

	switch slowDown, isThrottled := errors.AsType[throttled](err); {
	case err == nil:
		report(t, "ack", fields{})
	case isThrottled:
		report(t, "release", fields{"delay": millis(slowDown.delay), "pause": true})
	case overdue.Err() != nil:
		report(t, "release", fields{})
	case cause != nil:
		log.Printf("task %s has lost its lease: %v", t.Cursor, cause)
	default:
		log.Printf("task %s has failed: %v", t.Cursor, err)
		report(t, "nack", fields{"error": err.Error()})
	}
}

// extend renews the lease until ctx ends. It fails if the task was cancelled, or if another worker may have it by now.
func extend(ctx context.Context, t task) error {
	for expiry := time.Now().Add(*lease); sleep(ctx, *lease/3); {
		start := time.Now()
		valid, cancel := context.WithDeadline(ctx, expiry)
		_, err := call(valid, "/"+t.Lease+"/extend", fields{"for": millis(*lease)}, 0)
		cancel()
		if err != nil {
			return err
		}
		expiry = start.Add(*lease)
	}
	return nil
}

// report ends a lease. If that fails, the task runs again when the lease has expired.
func report(t task, outcome string, body fields) {
	ctx, cancel := context.WithTimeout(context.Background(), *lease)
	defer cancel()
	if _, err := call(ctx, "/"+t.Lease+"/"+outcome, body, 0); err != nil {
		log.Printf("the %s of task %s has failed: %v", outcome, t.Cursor, err)
	}
}

// call sends a request to one node after another, until it succeeds, wrs refuses it, or ctx ends. It never abandons a request for ctx.
func call(ctx context.Context, path string, body fields, wait time.Duration) ([]task, error) {
	for backoff := 100 * time.Millisecond; ; backoff = min(2*backoff, 2*time.Second) {
		index := current.Load()
		// A silent node may cost only a part of the lease.
		tasks, delay, err := post(nodes[index]+"/channels/"+*queue+"/leases"+path, body, wait+*lease/3)
		if _, isRefusal := errors.AsType[refusal](err); err == nil || isRefusal {
			return tasks, err
		}
		log.Printf("retrying: %v", err)
		current.CompareAndSwap(index, (index+1)%int64(len(nodes)))
		if !sleep(ctx, max(delay, backoff)) {
			return nil, err
		}
	}
}

// post sends one request. After a 429, it also returns how long to wait.
func post(url string, body fields, timeout time.Duration) ([]task, time.Duration, error) {
	encoded, err := json.Marshal(body)
	if err != nil {
		return nil, 0, err
	}
	request, err := http.NewRequest(http.MethodPost, url, bytes.NewReader(encoded))
	if err != nil {
		return nil, 0, err
	}
	request.Header.Set("Authorization", "Bearer "+token)
	response, err := client(timeout).Do(request)
	if err != nil {
		return nil, 0, err
	}
	defer response.Body.Close()

	var content struct {
		Message string
		Data    json.RawMessage // A list only in the response to a request for leases
	}
	// A proxy sends its own responses, which confirm and refuse nothing.
	isFromWrs := json.NewDecoder(response.Body).Decode(&content) == nil && content.Message != ""
	isProblem := response.Header.Get("Content-Type") == "application/problem+json"
	switch status := response.StatusCode; {
	case status == http.StatusOK && isFromWrs:
		var tasks []task
		if bytes.HasPrefix(content.Data, []byte("[")) {
			err = json.Unmarshal(content.Data, &tasks)
		}
		return tasks, 0, err
	case status == http.StatusTooManyRequests:
		return nil, retryAfter(response, time.Second), errors.New(response.Status)
	case isFromWrs && isProblem && status < 500 && status != http.StatusRequestTimeout:
		return nil, 0, refusal{response.Status, content.Message}
	default:
		return nil, 0, fmt.Errorf("%s from %s", response.Status, request.URL.Host)
	}
}

func retryAfter(response *http.Response, fallback time.Duration) time.Duration {
	if seconds, err := strconv.Atoi(response.Header.Get("Retry-After")); err == nil {
		return time.Duration(min(max(seconds, 1), 86400)) * time.Second
	}
	return fallback
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(duration):
		return ctx.Err() == nil
	}
}

func millis(duration time.Duration) string { return fmt.Sprintf("%dms", duration.Milliseconds()) }
