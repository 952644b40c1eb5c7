package history

import (
	"context"

	"github.com/nats-io/nats.go"
)

// The server syncs each restored message to its disk, and reads nothing else from that connection or route meanwhile. So the window
// has a limit of messages too.
const (
	maxChunksInFlight   = 8
	maxMessagesInFlight = 512
)

// chunkWindow sends the chunks of a restore without waiting for each response. The server takes and acknowledges them in order.
type chunkWindow struct {
	nc        *nats.Conn
	subject   string
	responses *nats.Subscription
	inFlight  []uint64 // for each chunk without a response, the number of messages up to its end
	stored    uint64   // the same for the last acknowledged chunk
}

func openChunkWindow(nc *nats.Conn, subject string) (*chunkWindow, error) {
	responses, err := nc.SubscribeSync(nc.NewInbox())
	return &chunkWindow{nc: nc, subject: subject, responses: responses}, err
}

func (w *chunkWindow) close() { _ = w.responses.Unsubscribe() }

// send waits until the window has room for a chunk. messages counts those of the archive so far. An error may be that of an earlier chunk.
func (w *chunkWindow) send(ctx context.Context, chunk []byte, messages uint64) error {
	for w.isFull(messages) {
		if err := w.receiveResponse(ctx); err != nil {
			return err
		}
	}
	w.inFlight = append(w.inFlight, messages)
	return w.nc.PublishRequest(w.subject, w.responses.Subject, chunk)
}

func (w *chunkWindow) isFull(messages uint64) bool {
	return len(w.inFlight) == maxChunksInFlight || (len(w.inFlight) > 0 && messages-w.stored > maxMessagesInFlight)
}

// drain waits until the server has taken all chunks.
func (w *chunkWindow) drain(ctx context.Context) (err error) {
	for len(w.inFlight) > 0 && err == nil {
		err = w.receiveResponse(ctx)
	}
	return err
}

func (w *chunkWindow) receiveResponse(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, chunkAckTimeout)
	defer cancel()
	m, err := w.responses.NextMsgWithContext(ctx)
	if err != nil {
		return err
	}
	w.stored = w.inFlight[0]
	w.inFlight = w.inFlight[1:]
	_, err = decodeRestoreResponse(m.Data)
	return err
}
