package history

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/stream"
)

// These limit how much of a restore may be unacknowledged. Messages are limited as well as chunks, because the server
// syncs each restored message to its disk, and reads nothing else from that connection or route meanwhile.
const (
	maxChunksInFlight   = 8
	maxMessagesInFlight = 512
)

// chunkWindow sends the chunks of a restore without waiting for each response. The server processes and acknowledges
// them in order.
type chunkWindow struct {
	nc        *nats.Conn
	subject   string
	responses *nats.Subscription
	inFlight  []uint64 // for each chunk without a response, the number of messages up to its end
	stored    uint64   // the same for the last acknowledged chunk
	hasBegun  bool     // the first chunk has been sent
}

func openChunkWindow(nc *nats.Conn, subject string) (*chunkWindow, error) {
	responses, err := nc.SubscribeSync(nc.NewInbox())
	return &chunkWindow{nc: nc, subject: subject, responses: responses}, err
}

func (w *chunkWindow) close() { _ = w.responses.Unsubscribe() }

// send publishes one chunk of a stream restore. It first waits for responses to earlier chunks while too many are in
// flight, so an error may belong to an earlier chunk. messages is the total number of messages in the archive up to the
// end of this chunk.
func (w *chunkWindow) send(ctx context.Context, chunk []byte, messages uint64) error {
	if !w.hasBegun {
		w.hasBegun = true
		return w.sendFirst(ctx, chunk, messages)
	}

	for w.isFull(messages) {
		if err := w.receiveResponse(ctx); err != nil {
			return err
		}
	}
	w.inFlight = append(w.inFlight, messages)
	return w.nc.PublishRequest(w.subject, w.responses.Subject, chunk)
}

// sendFirst sends the first chunk and waits for its response. It retries while there is no responder, because the
// stream's leader can announce the chunk subject before its subscription has reached the other servers.
func (w *chunkWindow) sendFirst(ctx context.Context, chunk []byte, messages uint64) error {
	ctx, cancel := context.WithTimeout(ctx, chunkAckTimeout)
	defer cancel()

	for {
		m, err := w.nc.RequestWithContext(ctx, w.subject, chunk)
		if err == nil {
			w.stored = messages
			_, err = decodeRestoreResponse(m.Data)
			return err
		}
		if !errors.Is(err, nats.ErrNoResponders) || stream.Pause(ctx, pollInterval) != nil {
			return err
		}
	}
}

func (w *chunkWindow) isFull(messages uint64) bool {
	return len(w.inFlight) == maxChunksInFlight || (len(w.inFlight) > 0 && messages-w.stored > maxMessagesInFlight)
}

// drain waits until the server has acknowledged all chunks.
func (w *chunkWindow) drain(ctx context.Context) (err error) {
	for len(w.inFlight) > 0 && err == nil {
		err = w.receiveResponse(ctx)
	}
	return err
}

// receiveResponse waits for the server's response to the oldest chunk in flight, and removes that chunk from the
// window.
func (w *chunkWindow) receiveResponse(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, chunkAckTimeout)
	defer cancel()
	m, err := w.responses.NextMsgWithContext(ctx)
	if err != nil {
		return err
	}

	w.stored = w.inFlight[0] // the number of messages acknowledged so far
	w.inFlight = w.inFlight[1:]
	_, err = decodeRestoreResponse(m.Data)
	return err
}
