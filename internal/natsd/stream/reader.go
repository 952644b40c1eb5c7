package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// Heartbeat is the interval at which a consumer without messages sends a heartbeat.
const Heartbeat = 500 * time.Millisecond

// Record is one message of a stream, viewed as a key and a value. The value may be unparsable. Backups keep such records
// too, so that they still deny access for their key after a restore.
type Record struct {
	Key      string // key in a bucket; in another stream the whole subject
	Revision uint64
	At       time.Time   // time of storage, by the clock of the stream's leader
	Value    []byte      // nil: somebody deleted the key manually
	Header   nats.Header // headers of a message in a room; nil for a record
}

// Extent is the message count and sequence range of a stream, or of a copy of it.
type Extent struct {
	Messages uint64 `json:"messages"`
	FirstSeq uint64 `json:"first_seq"`
	LastSeq  uint64 `json:"last_seq"`

	Skipped bus.Sequences `json:"-"` // see the function Skipped
}

// Message is one message as a Reader delivers it.
type Message struct {
	Subject  string
	Sequence uint64
	At       time.Time // time of storage, by the clock of the stream's leader
	Header   nats.Header
	Data     []byte // never nil
	Pending  uint64 // number of later messages that the consumer has yet to deliver
}

// Record returns the message as a record. The key is the subject without prefix.
// Value is nil if the message marks the deletion of its key.
func (m Message) Record(prefix string) Record {
	r := Record{Key: strings.TrimPrefix(m.Subject, prefix), Revision: m.Sequence, At: m.At, Value: m.Data}
	if m.Header.Get("KV-Operation") != "" || m.Header.Get("Nats-Marker-Reason") != "" {
		r.Value = nil
	}
	return r
}

// ErrForeign is returned by a Reader that receives a message that did not come from its JetStream consumer.
var ErrForeign = errors.New("received a message that did not come from the stream")

// ErrWindowEnded ends a Reader that has [Reader.EndsWithWindow] set. A new Reader can continue with the next message.
var ErrWindowEnded = errors.New("the consumer has sent its first window")

// Reader reads one stream in order through a JetStream consumer. It is not safe for concurrent use, and must be closed
// after use.
type Reader struct {
	Pending uint64 // number of stored messages when the consumer was created
	Node    string // name of the server whose replica it reads
	// Idle, if not nil, is called at each heartbeat with the time since the last
	// message. If it returns an error, Messages ends with that error.
	Idle func(waited time.Duration) error
	// Silence is the timeout after which Messages ends if the consumer sends neither
	// a message nor a heartbeat.
	Silence time.Duration
	// EndsWithWindow keeps the server from sending more than its first window of 2 MiB, after which Messages ends with
	// ErrWindowEnded. Otherwise each response to flow control doubles the window, up to 32 MiB.
	EndsWithWindow bool

	nc             *nats.Conn
	sub            *nats.Subscription
	headers        chan *nats.Msg // receives the messages of sub if they come without payloads; else nil
	consumerSeq    uint64         // consumer sequence of the last message
	isWindowFull   bool           // flow control was not answered, because of EndsWithWindow
	deleteConsumer func()
}

// inactiveThreshold is how long a server keeps the consumer of a Reader that has gone.
const inactiveThreshold = 10 * time.Second

// maxPlacementAttempts is the maximum number of consumers that Open creates while trying to get one on the preferred node.
// Each attempt misses with probability 2/3, so all of them miss about once in 3,000 calls.
const maxPlacementAttempts = 20

// LastPerKey returns a configuration that delivers the newest record of every key in a
// bucket, and then each new record.
func LastPerKey(bucket string) nats.ConsumerConfig {
	return nats.ConsumerConfig{DeliverPolicy: nats.DeliverLastPerSubjectPolicy, FilterSubject: Subject(bucket, ">")}
}

// Open returns a Reader for the named stream. config sets the start position, and may override the heartbeat interval
// and the inactive threshold. ctx applies only to creating the Reader.
//
// preferredNode is the node whose replica the Reader should use, or "" for any. The server places consumers at random,
// so Open keeps creating consumers until one is on that node. After 20 attempts, or half of ctx's remaining time, it
// accepts any node. Reader.Node names the node that was chosen.
func Open(ctx context.Context, nc *nats.Conn, name, preferredNode string, config nats.ConsumerConfig) (*Reader, error) {
	js, err := nc.JetStream(nats.MaxWait(APITimeout))
	if err != nil {
		return nil, err
	}

	config.AckPolicy = nats.AckNonePolicy
	config.MaxDeliver = 1
	config.Replicas = 1
	config.MemoryStorage = true
	config.FlowControl = true
	config.InactiveThreshold = cmp.Or(config.InactiveThreshold, inactiveThreshold)
	if config.Heartbeat == 0 {
		config.Heartbeat = Heartbeat
	}

	acceptAnyAfter := time.Now().Add(APITimeout)
	if deadline, ok := ctx.Deadline(); ok {
		acceptAnyAfter = time.Now().Add(time.Until(deadline) / 2)
	}

	r := &Reader{nc: nc, Silence: 3 * config.Heartbeat}
	for attempt := 1; ; attempt++ {
		config.DeliverSubject = nc.NewInbox() // nobody subscribes yet, so an unwanted consumer sends nothing
		consumer, err := js.AddConsumer(name, &config, nats.Context(ctx))
		if err != nil {
			return nil, err
		}
		r.Pending = consumer.NumPending
		r.Node = ""
		if consumer.Cluster != nil {
			r.Node = consumer.Cluster.Leader
		}

		remove := func() { _ = js.DeleteConsumer(name, consumer.Name, nats.MaxWait(100*time.Millisecond)) }
		r.deleteConsumer = remove
		if preferredNode == "" || r.Node == preferredNode || attempt == maxPlacementAttempts || time.Now().After(acceptAnyAfter) {
			break
		}
		go remove() // in the background, because waiting would halve the number of attempts
	}

	if err := r.subscribe(config); err != nil {
		r.Close()
		return nil, err
	}
	return r, nil
}

// subscribe subscribes to the consumer's deliver subject, which starts the delivery.
func (r *Reader) subscribe(consumer nats.ConsumerConfig) (err error) {
	// Use a channel for messages without payloads, because NextMsg would turn a stored message with the header "Status:
	// 503" into an error.
	if consumer.HeadersOnly {
		r.headers = make(chan *nats.Msg, r.nc.Opts.SubChanLen)
		r.sub, err = r.nc.ChanSubscribe(consumer.DeliverSubject, r.headers)
		return err
	}

	if r.sub, err = r.nc.SubscribeSync(consumer.DeliverSubject); err != nil {
		return err
	}
	const maxPendingMessages, maxPendingBytes = 2_000_000, 512 << 20
	return r.sub.SetPendingLimits(maxPendingMessages, maxPendingBytes)
}

// receive returns the next message from the consumer, or nats.ErrTimeout if none arrives within r.Silence. A
// headers-only Reader first pings the server and then waits once more.
func (r *Reader) receive(ctx context.Context) (*nats.Msg, error) {
	if r.headers == nil {
		return r.sub.NextMsg(r.Silence)
	}
	if len(r.headers) > 0 { // a message is waiting, so no timer is needed
		return <-r.headers, nil
	}

	for hasPinged := false; ; hasPinged = true {
		select {
		case msg := <-r.headers:
			return msg, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(r.Silence):
		}
		// On a slow link, the messages may only be queued behind those of other consumers. The response to a ping waits
		// in the same queue, so wait once more after it has arrived.
		if hasPinged || r.ping(ctx) != nil {
			return nil, nats.ErrTimeout
		}
	}
}

func (r *Reader) ping(ctx context.Context) error {
	const pingTimeout = 20 * time.Second
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	return r.nc.FlushWithContext(ctx)
}

// Buffered returns the number of messages that have arrived and that nobody has read
// yet. Unlike the rest of a Reader, any goroutine may call it.
func (r *Reader) Buffered() int {
	n, _, _ := r.sub.Pending() // -1: closed
	return max(n, len(r.headers))
}

// Close deletes the consumer.
func (r *Reader) Close() {
	_ = r.sub.Unsubscribe()
	r.deleteConsumer()
}

// Messages yields the messages of the stream in order and without a gap, and waits for new ones. Its last value is an
// error: the cause of ctx's cancellation, or a fault that makes the consumer unreliable. A Reader supports only one
// such loop.
func (r *Reader) Messages(ctx context.Context) iter.Seq2[Message, error] {
	return func(yield func(Message, error) bool) {
		stop := context.AfterFunc(ctx, func() { _ = r.sub.Unsubscribe() }) // cheaper than a context for each message
		defer stop()

		for {
			m, err := r.nextMessage(ctx)
			if !yield(m, err) || err != nil {
				return
			}
		}
	}
}

// nextMessage waits for the next stored message, and handles the heartbeats and flow control that arrive before it.
func (r *Reader) nextMessage(ctx context.Context) (Message, error) {
	waitingSince := time.Now()
	for {
		// With EndsWithWindow, the server stops after its first flow control window. End once that window has been read.
		if r.isWindowFull && r.Buffered() == 0 {
			return Message{}, ErrWindowEnded
		}

		msg, err := r.receive(ctx)
		switch {
		case ctx.Err() != nil:
			return Message{}, context.Cause(ctx)
		case errors.Is(err, nats.ErrSlowConsumer):
			return Message{}, fmt.Errorf("messages arrived faster than this process read them: %w", err)
		case err != nil:
			return Message{}, fmt.Errorf("no message and no heartbeat for %s: %w", r.Silence, err)
		}

		// A Status header alone doesn't identify a control message, because an application may set that header on a
		// stored message.
		status := msg.Header.Get("Status")
		if isStored := strings.HasPrefix(msg.Reply, "$JS.ACK."); status == "" || isStored {
			return r.toMessage(msg)
		}

		if err := r.handleControl(msg, status); err != nil {
			return Message{}, err
		}
		if r.Idle != nil {
			if err := r.Idle(time.Since(waitingSince)); err != nil {
				return Message{}, err
			}
		}
	}
}

// ErrLost is returned by Reader.Stored if the replica reports pending messages but does not deliver them. The replica
// either cannot read them from disk or is too busy.
var ErrLost = errors.New("the replica is busy, or has lost messages: unibusctl cluster check --deep")

// Stored is like Messages, but stops after the last message that the stream currently holds instead of waiting for new
// ones. It yields ErrLost if the replica sends only heartbeats although messages are pending.
func (r *Reader) Stored(ctx context.Context) iter.Seq2[Message, error] {
	return func(yield func(Message, error) bool) {
		if r.Pending == 0 {
			return
		}

		r.Idle = func(waited time.Duration) error {
			if waited > 2*Heartbeat {
				return fmt.Errorf("%s: %w", r.Node, ErrLost)
			}
			return nil
		}
		for m, err := range r.Messages(ctx) {
			if !yield(m, err) || m.Pending == 0 {
				return
			}
		}
	}
}

// toMessage converts a message from the consumer. It returns an error if msg didn't come from JetStream, or if an
// earlier message was lost.
func (r *Reader) toMessage(msg *nats.Msg) (Message, error) {
	md, err := msg.Metadata()
	if err != nil {
		return Message{}, fmt.Errorf("%w: %w", ErrForeign, err)
	}
	r.consumerSeq++
	if md.Sequence.Consumer != r.consumerSeq {
		return Message{}, fmt.Errorf("gap before consumer sequence %d, want %d", md.Sequence.Consumer, r.consumerSeq)
	}

	m := Message{
		Subject: msg.Subject, Sequence: md.Sequence.Stream, At: md.Timestamp, Header: msg.Header, Data: msg.Data,
		Pending: md.NumPending,
	}
	if m.Data == nil {
		m.Data = []byte{}
	}
	return m, nil
}

// handleControl handles a JetStream heartbeat or flow control message. A heartbeat names the last message that the
// consumer sent. If the Reader has not received that message, it was lost, and handleControl returns an error.
func (r *Reader) handleControl(msg *nats.Msg, status string) error {
	if status != "100" {
		return fmt.Errorf("consumer ended with status %s %s", status, msg.Header.Get("Description"))
	}

	// A control message with a reply subject is a flow control request. With EndsWithWindow, leave it unanswered, which
	// stops the server from sending more than its first window.
	if msg.Reply != "" && r.EndsWithWindow {
		r.isWindowFull = true
	}
	if r.isWindowFull {
		return nil
	}
	if msg.Reply != "" {
		return msg.Respond(nil)
	}

	// A heartbeat may name a flow control request that is still unanswered.
	if stalled := msg.Header.Get("Nats-Consumer-Stalled"); stalled != "" {
		return r.nc.Publish(stalled, nil)
	}
	if sent := msg.Header.Get("Nats-Last-Consumer"); sent != "" && sent != fmt.Sprint(r.consumerSeq) {
		return fmt.Errorf("gap: last consumer sequence is %s, have %d", sent, r.consumerSeq)
	}
	return nil
}
