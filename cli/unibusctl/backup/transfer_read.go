package backup

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"hash/maphash"
	"io"
	"slices"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// This file and transfer_write.go export the code that reads and writes streams for use by a transfer, which moves streams from one
// cluster straight into another.

// Client makes requests to JetStream in one account of any NATS cluster. It is safe for concurrent use.
type Client struct{ inner accountClient }

// NewClient returns a client that calls dial whenever it has no connection.
func NewClient(dial func(context.Context) (*nats.Conn, error)) *Client {
	login := AccountLogin{Dial: func(ctx context.Context, _ bus.AppAccount) (*nats.Conn, error) { return dial(ctx) }}
	return &Client{accountClient{login: login}}
}

// Conn returns the present connection, or makes one.
func (c *Client) Conn(ctx context.Context) (*nats.Conn, error) { return c.inner.conn(ctx) }

// Close closes the connection.
func (c *Client) Close() { c.inner.close() }

// Query makes a request to $JS.API.<name>, and repeats it until there is a leader. request and into may be nil.
func (c *Client) Query(ctx context.Context, name string, request, into any) (err error) {
	var body []byte
	if request != nil {
		if body, err = json.Marshal(request); err != nil {
			return err
		}
	}
	return retry(ctx, leaderTimeout, func() error { return c.inner.send(ctx, "$JS.API."+name, body, into, requestTimeout) })
}

// Retry repeats attempt until it succeeds, JetStream refuses it for good, or the time is over. It returns the last error.
func Retry(ctx context.Context, timeout time.Duration, attempt func() error) error {
	return retry(ctx, timeout, attempt)
}

// StreamNames returns the names of all streams in their order, also of those that do not answer.
func (c *Client) StreamNames(ctx context.Context) ([]string, error) {
	var list listing
	err := retry(ctx, leaderTimeout, func() (err error) {
		list, err = c.inner.listOnce(ctx, "STREAM.LIST")
		return err
	})
	names := list.Missing
	for _, s := range list.Streams {
		names = append(names, s.Config.Name)
	}
	slices.Sort(names)
	return slices.Compact(names), err
}

// The types of JetStream's API that a transfer reads.
type (
	StreamSettings = streamSettings
	Consumer       = consumerInfo
	ConsumerState  = restoredState
	PendingMessage = pendingMessage
	Sequences      = sequencePair
)

// Consumers returns the consumers of a stream, without those that client libraries make to watch or to read. It returns an error if
// the position of one is unknown.
func (c *Client) Consumers(ctx context.Context, stream string) ([]Consumer, error) {
	list, err := c.inner.list(ctx, "CONSUMER.LIST."+stream, time.Now().Add(leaderTimeout))
	if err != nil {
		return nil, err
	}
	kept, unknown := selectConsumers(list, 0)
	if len(unknown) > 0 {
		return nil, fmt.Errorf("consumer %s: %w", unknown[0], errNoLeader)
	}
	var consumers []Consumer
	for _, k := range kept {
		consumers = append(consumers, list.Consumers[slices.IndexFunc(list.Consumers, func(c Consumer) bool { return c.Name == k.Name })])
	}
	return consumers, nil
}

// Message is a stored message.
type Message struct {
	Subject      string
	Nanos        int64 // when it was stored
	Seq          uint64
	Header, Data []byte
}

func (m Message) entry() entry {
	return entry{name: m.Subject, nanos: m.Nanos, seq: m.Seq, header: m.Header, data: m.Data}
}

func (e entry) message() Message {
	return Message{Subject: e.name, Nanos: e.nanos, Seq: e.seq, Header: e.header, Data: e.data}
}

// StoredBytes returns what one replica of the message counts in a stream on disk.
func (m Message) StoredBytes() int64 { return m.entry().storedBytes() }

// NextMessage returns a stream's first message from seq on. It reports false if there is none.
func (c *Client) NextMessage(ctx context.Context, stream string, seq uint64) (Message, bool, error) {
	e, found, err := c.inner.message(ctx, stream, fields{"seq": seq, "next_by_subj": ">"})
	return e.message(), found, err
}

// SnapshotReader says how to read a snapshot, whose format depends on the server.
type SnapshotReader struct {
	// IsOld must be set for a server before 2.15. It may refuse newer options, and does not wait for a slow reader.
	IsOld         bool
	WithConsumers bool
	// Entry gets the messages of a newer server's snapshot. It also gets the snapshot's files, as messages with sequence 0 and the
	// file name as the subject.
	Entry func(Message) error
	// Tar gets the snapshot of an older server: the files of the stream's directory.
	Tar func(io.Reader) error
}

// Snapshot reads a snapshot of a stream.
func (c *Client) Snapshot(ctx context.Context, stream string, reader SnapshotReader) error {
	options := fields{"no_consumers": !reader.WithConsumers}
	chunkBytes := smallChunkBytes // nats-server 2.9 sends a chunk every 10 ms, even if none is acknowledged
	if !reader.IsOld {
		chunkBytes = largeChunkBytes
		options["window_size"] = snapshotWindow
	}
	_, err := c.inner.receiveSnapshot(ctx, stream, chunkBytes, options, func(compressed io.Reader) error {
		r := bufio.NewReader(s2.NewReader(compressed))
		if magic, _ := r.Peek(len(archiveMagic)); string(magic) != archiveMagic { // an error comes again with the next read
			return reader.Tar(r)
		}
		return readEntries(r, func(e entry) error { return reader.Entry(e.message()) })
	})
	return err
}

// Checksum tells whether two runs of messages within one process are the same, apart from the identity of their origins. Two
// checksums are comparable only if both are copies of the same empty Checksum.
type Checksum struct{ inner checksum }

// NewChecksum returns the checksum of no messages.
func NewChecksum() Checksum { return Checksum{checksum{seed: maphash.MakeSeed()}} }

// Add appends a message.
func (c *Checksum) Add(m Message) { c.inner.add(m.entry()) }
