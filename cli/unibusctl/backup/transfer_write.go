package backup

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"time"

	"unibus.internal/bus/stream"
)

// UnusedSubject returns the subject of a stream that is to take no messages.
func UnusedSubject(stream string) string { return unusedSubjectPrefix + stream }

// WithFields returns a JSON object with some fields replaced.
func WithFields(object json.RawMessage, changes map[string]any) (json.RawMessage, error) {
	return withFields(object, changes)
}

// Transfer is a stream of another cluster, as it is to be written.
type Transfer struct {
	Settings  StreamSettings
	Created   time.Time
	Extent    stream.Extent
	Bytes     int64
	Consumers []Consumer
}

func (t Transfer) saved() *savedStream {
	s := &savedStream{Created: t.Created, settings: t.Settings}
	s.StreamContents = StreamContents{Stream: t.Settings.Name, Extent: t.Extent, Bytes: t.Bytes}
	s.ConsumerStates, _ = selectConsumers(listing{Consumers: t.Consumers}, t.Extent.LastSeq)
	s.sizes.stored = math.MaxInt // it is known only after the last message
	return s
}

// InterimSettings returns the changes without which the servers would refuse or alter a part of the stream.
func (t Transfer) InterimSettings() map[string]any {
	changes := interimSettings(t.saved(), false)
	delete(changes, "metadata")
	return changes
}

// Timeout limits the time for which the stream is on its way to a server.
func (t Transfer) Timeout() time.Duration { return transferTimeout(t.saved().StreamContents) }

// PlacedConsumer is a consumer with the state in which it goes on.
type PlacedConsumer struct {
	Name   string
	Config json.RawMessage
	State  ConsumerState
	Doubt  string // set if it may get messages from before its start
}

// PlaceConsumers finds where the consumers go on, as a restore does. It calls read for the stream's messages if it needs them.
func (t Transfer) PlaceConsumers(read func(each func(Message) error) error) ([]PlacedConsumer, error) {
	searches, err := searchStarts(t.saved().ConsumerStates, t.saved(), func(each func(entry) error) error {
		return read(func(m Message) error { return each(m.entry()) })
	})
	if err != nil {
		return nil, err
	}
	var placed []PlacedConsumer
	for _, s := range searches {
		state, doubt := s.state()
		placed = append(placed, PlacedConsumer{Name: s.Name, Config: s.Config, State: state, Doubt: doubt})
	}
	return placed, nil
}

// Upload sends the messages of a transfer to the server that restores it. It is not safe for concurrent use.
type Upload struct {
	inner     *upload
	fitter    messageFitter
	contents  StreamContents
	consumers []streamConsumer
}

// BeginUpload asks the servers to restore a stream, which they refuse if it exists. Once they have begun, it returns the upload even
// with an error. The caller must close it.
func (c *Client) BeginUpload(ctx context.Context, t Transfer, config json.RawMessage, consumers []PlacedConsumer) (*Upload, error) {
	nc, err := c.inner.conn(ctx)
	if err != nil {
		return nil, err
	}
	u := &Upload{contents: t.saved().StreamContents}
	u.fitter = messageFitter{maxPayload: int(nc.MaxPayload()), keepsExpired: !t.Settings.AllowTTL, now: time.Now()}
	var restored []restoredConsumer
	for _, placed := range consumers {
		restored = append(restored, restoredConsumer{placed.Config, placed.State, placed.Name})
		u.consumers = append(u.consumers, streamConsumer{Name: placed.Name, Config: placed.Config})
	}
	if u.inner, err = beginUpload(ctx, &c.inner, u.contents, config, restored); u.inner == nil {
		return nil, err
	}
	if err != nil {
		return u, err
	}
	responses, err := nc.SubscribeSync(nc.NewInbox())
	if err == nil {
		u.inner.window = &chunkWindow{nc: nc, responses: responses}
	}
	return u, err
}

// TooLargeError is a message above the max_payload of the servers.
type TooLargeError struct {
	Seq   uint64
	Bytes int
}

func (e *TooLargeError) Error() string {
	return fmt.Sprintf("its message %d has %d bytes: the servers need max_payload: %dMB", e.Seq, e.Bytes, (e.Bytes+1<<20-1)>>20)
}

// Add sends a message, and returns it as it is stored. It changes the headers that would make the servers drop the
// message, or read its origin again.
func (u *Upload) Add(ctx context.Context, m Message) (Message, error) {
	e := u.fitter.fit(withoutSourceIdentity(m.entry(), anyOrigin))
	if e.size() > u.fitter.maxPayload {
		return m, &TooLargeError{e.seq, e.size()}
	}
	return e.message(), u.inner.add(ctx, e)
}

// Notes says which headers Add has changed.
func (u *Upload) Notes() []string { return u.fitter.notes() }

// Finish returns when the stream has a leader with all messages, and its lasting consumers answer.
func (u *Upload) Finish(ctx context.Context) error {
	if err := u.inner.finish(ctx); err != nil {
		return err
	}
	return u.inner.client.waitUntilRestored(ctx, u.contents, u.consumers)
}

// Abort makes the server drop what it has got. Otherwise it would wait some seconds for more.
func (u *Upload) Abort(ctx context.Context) {
	_ = u.inner.client.send(ctx, u.inner.subject, nil, nil, requestTimeout) // it answers that the archive is cut short
}

// Close frees the upload's subscription.
func (u *Upload) Close() {
	if u.inner.window != nil {
		_ = u.inner.window.responses.Unsubscribe() // only fails on a closed connection
	}
}

// IsEmpty reports whether a listed stream has never had a message, or has for some time been listed although no server
// has it, as after a failed restore.
func (c *Client) IsEmpty(ctx context.Context, stream string) (bool, error) {
	return c.inner.isEmpty(ctx, stream, leaderTimeout/2)
}

// DeleteStream deletes a stream, whatever it holds.
func (c *Client) DeleteStream(ctx context.Context, stream string) error {
	return c.inner.deleteStream(ctx, stream)
}
