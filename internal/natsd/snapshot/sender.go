package snapshot

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

const (
	// AckTimeout limits the wait for the server to accept a restore request or a chunk.
	AckTimeout = 20 * time.Second
	// LoadTimeout limits the wait for the last chunk, which is acknowledged when the leader has everything on disk.
	LoadTimeout = 2 * time.Minute

	firstChunkRetryInterval = 50 * time.Millisecond
)

// chunkSender sends the chunks of a restore without waiting for each response. The server processes and acknowledges
// them in order.
type chunkSender struct {
	nc        *nats.Conn
	subject   string
	window    Window
	inbox     *nats.Subscription
	responses chan chunkResponse

	hasBegun bool // the first chunk has been sent
	inFlight []sentChunk
	stored   uint64 // the number of messages up to the end of the last acknowledged chunk
}

type sentChunk struct {
	at       time.Time
	messages uint64 // in the archive, up to the end of this chunk
}

type chunkResponse struct {
	at  time.Time
	err error
}

// newChunkSender subscribes to the responses to the chunks that will be sent to subject. The caller must close it.
func newChunkSender(nc *nats.Conn, subject string, window Window) (s *chunkSender, err error) {
	s = &chunkSender{nc: nc, subject: subject, window: window, responses: make(chan chunkResponse, maxChunksInFlight+1)}
	s.inbox, err = nc.Subscribe(nc.NewInbox(), func(m *nats.Msg) {
		if m.Header.Get("Status") != "" { // no responders
			s.queueResponse(jsapi.ErrNoResponse)
		} else {
			s.queueResponse(jsapi.Decode(m.Data, nil))
		}
	})
	if err != nil {
		return nil, err
	}

	// Don't leave the sender waiting if the connection closes.
	s.inbox.SetClosedHandler(func(string) { s.queueResponse(jsapi.ErrNoResponse) })
	return s, nil
}

// queueResponse passes the result of one chunk to receive.
func (s *chunkSender) queueResponse(err error) {
	select {
	case s.responses <- chunkResponse{time.Now(), err}:
	default: // there are more responses than chunks
	}
}

func (s *chunkSender) close() { _ = s.inbox.Unsubscribe() } // only fails on a closed connection

// send publishes a chunk. If the window is full, it first waits for responses to earlier chunks, so an error may belong
// to one of those. messages is the number of messages in the archive up to the end of this chunk.
func (s *chunkSender) send(ctx context.Context, chunk []byte, messages uint64) error {
	if !s.hasBegun {
		s.hasBegun = true
		s.stored = messages
		return s.sendFirst(ctx, chunk)
	}

	for s.window.isFull(len(s.inFlight), messages-s.stored) {
		if err := s.receive(ctx); err != nil {
			return err
		}
	}
	s.inFlight = append(s.inFlight, sentChunk{time.Now(), messages})
	return s.nc.PublishRequest(s.subject, s.inbox.Subject, chunk)
}

// sendFirst sends the first chunk and waits for its response. It retries while there is no responder, because the
// stream's leader can announce the chunk subject before its subscription has reached the other servers.
func (s *chunkSender) sendFirst(ctx context.Context, chunk []byte) error {
	requestCtx, cancel := context.WithTimeout(ctx, AckTimeout)
	defer cancel()

	began := time.Now()
	response, err := s.nc.RequestWithContext(requestCtx, s.subject, chunk)
	for errors.Is(err, nats.ErrNoResponders) && tick.Pause(requestCtx, firstChunkRetryInterval) == nil {
		response, err = s.nc.RequestWithContext(requestCtx, s.subject, chunk)
	}
	switch {
	case err == nil:
		s.window.observe(time.Since(began))
		return jsapi.Decode(response.Data, nil)
	case requestCtx.Err() != nil:
		return cmp.Or(ctx.Err(), jsapi.ErrNoResponse)
	}
	return err
}

// receive waits for the response to the oldest chunk in flight, and returns that chunk's error.
func (s *chunkSender) receive(ctx context.Context) error {
	select {
	case response := <-s.responses:
		oldest := s.inFlight[0]
		s.inFlight = s.inFlight[1:]
		s.stored = oldest.messages
		s.window.observe(response.at.Sub(oldest.at))
		return response.err
	case <-time.After(AckTimeout):
		return jsapi.ErrNoResponse
	case <-ctx.Done():
		return ctx.Err()
	}
}

// finish waits until the server has acknowledged all chunks, ends the upload, and waits until it has stored everything.
func (s *chunkSender) finish(ctx context.Context) error {
	for len(s.inFlight) > 0 {
		if err := s.receive(ctx); err != nil {
			return err
		}
	}

	response, err := stream.Request(ctx, s.nc, s.subject, nil, LoadTimeout) // an empty chunk ends the upload
	if err != nil {
		return err
	}
	return jsapi.Decode(response, nil)
}
