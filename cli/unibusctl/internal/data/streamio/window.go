package streamio

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"
)

// This file keeps as many chunks of an upload in flight as the link and the server can take.

const (
	// maxChunksInFlight fills a link of 300 Mbit/s from 100 ms away.
	maxChunksInFlight = 64
	// maxQueueDelay bounds the time for which a chunk waits behind others. The server reads nothing else from a route while it stores a
	// chunk, so the leases of the services wait as long.
	maxQueueDelay = 250 * time.Millisecond
)

// windowSize is the number of chunks that may lack their response. It grows until they begin to queue.
type windowSize struct {
	chunks  int
	fastest time.Duration // of all round trips
}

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

func newChunkWindow(nc *nats.Conn, subject string, roundTrip time.Duration) (w *chunkWindow, err error) {
	const initialChunks = 2
	w = &chunkWindow{nc: nc, subject: subject, responses: make(chan chunkResponse, maxChunksInFlight+1), size: windowSize{initialChunks, roundTrip}}
	w.inbox, err = nc.Subscribe(nc.NewInbox(), func(m *nats.Msg) {
		if m.Header.Get("Status") != "" { // no responders
			w.accept(ErrNoResponse)
		} else {
			w.accept(decodeResponse(m.Data, nil))
		}
	})
	if err != nil {
		return nil, err
	}
	w.inbox.SetClosedHandler(func(string) { w.accept(ErrNoResponse) })
	return w, nil
}

func (w *chunkWindow) accept(err error) {
	select {
	case w.responses <- chunkResponse{time.Now(), err}:
	default: // there are more responses than chunks
	}
}

func (w *chunkWindow) close() { _ = w.inbox.Unsubscribe() } // only fails on a closed connection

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
