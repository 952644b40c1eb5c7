package streamio

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"
)

// This file keeps as many chunks of an upload in flight as the network and the server can handle.

const (
	// maxChunksInFlight is enough to fill a 300 Mbit/s link with a round trip of 100 ms.
	maxChunksInFlight = 64
	// maxQueueDelay limits how long a chunk may wait behind others. The server reads nothing else from a route while it
	// stores a chunk, so the lease traffic of unibus's services is delayed just as long.
	maxQueueDelay = 250 * time.Millisecond
)

// windowSize is the number of chunks that may be awaiting a response. It grows until the chunks begin to queue.
type windowSize struct {
	chunks  int
	fastest time.Duration // the shortest round trip so far
}

// adapt grows or shrinks the window by one chunk, depending on how long the latest chunk was queued.
func (s *windowSize) adapt(roundTrip time.Duration) {
	s.fastest = min(s.fastest, roundTrip)
	if roundTrip-s.fastest < maxQueueDelay {
		s.chunks = min(s.chunks+1, maxChunksInFlight)
	} else {
		s.chunks = max(s.chunks-1, 1)
	}
}

type chunkResponse struct {
	at  time.Time
	err error
}

// chunkWindow sends chunks without waiting for each response.
type chunkWindow struct {
	nc        *nats.Conn
	subject   string
	inbox     *nats.Subscription
	responses chan chunkResponse
	sentAt    []time.Time // of the chunks in flight
	size      windowSize
}

// newChunkWindow returns the flow control for a stream upload: a window that limits how many chunks await a response.
// It sends chunks to subject, and subscribes to their responses. roundTrip is a first measurement of the time that a
// chunk takes. The caller must close the window.
func newChunkWindow(nc *nats.Conn, subject string, roundTrip time.Duration) (w *chunkWindow, err error) {
	const initialChunks = 2
	w = &chunkWindow{nc: nc, subject: subject, responses: make(chan chunkResponse, maxChunksInFlight+1), size: windowSize{initialChunks, roundTrip}}

	w.inbox, err = nc.Subscribe(nc.NewInbox(), func(m *nats.Msg) {
		if m.Header.Get("Status") != "" { // no responders
			w.queueResponse(ErrNoResponse)
		} else {
			w.queueResponse(decodeResponse(m.Data, nil))
		}
	})
	if err != nil {
		return nil, err
	}

	// Don't leave the sender waiting if the connection closes.
	w.inbox.SetClosedHandler(func(string) { w.queueResponse(ErrNoResponse) })
	return w, nil
}

// queueResponse passes the result of one chunk to receive.
func (w *chunkWindow) queueResponse(err error) {
	select {
	case w.responses <- chunkResponse{time.Now(), err}:
	default: // there are more responses than chunks
	}
}

func (w *chunkWindow) close() { _ = w.inbox.Unsubscribe() } // only fails on a closed connection

// send publishes a chunk. If the window is full, it first waits for responses to earlier chunks.
func (w *chunkWindow) send(ctx context.Context, chunk []byte) error {
	for len(w.sentAt) >= w.size.chunks {
		if err := w.receive(ctx); err != nil {
			return err
		}
	}
	w.sentAt = append(w.sentAt, time.Now())
	return w.nc.PublishRequest(w.subject, w.inbox.Subject, chunk)
}

// drain waits for all responses.
func (w *chunkWindow) drain(ctx context.Context) (err error) {
	for len(w.sentAt) > 0 && err == nil {
		err = w.receive(ctx)
	}
	return err
}

// receive waits for the response to the oldest chunk in flight, adapts the window's size, and returns that chunk's
// error.
func (w *chunkWindow) receive(ctx context.Context) error {
	select {
	case response := <-w.responses:
		w.size.adapt(response.at.Sub(w.sentAt[0]))
		w.sentAt = w.sentAt[1:]
		return response.err
	case <-time.After(uploadTimeout):
		return ErrNoResponse
	case <-ctx.Done():
		return ctx.Err()
	}
}
