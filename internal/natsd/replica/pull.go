package replica

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

// A push consumer sends up to 32 MiB ahead. On a slow link, the heartbeats, pings and responses of the whole connection
// wait behind that and time out. So rooms, which can be large, are pulled in batches whose size adapts to the speed of
// the link.

const (
	// batchDuration is how long a batch should take to arrive: many round trips, and well below stream.APITimeout.
	batchDuration    = 750 * time.Millisecond
	minBatchBytes    = 64 << 10
	firstBatchBytes  = 256 << 10
	maxBatchBytes    = 4 << 20
	maxBatchGrowth   = 4
	maxBatchMessages = 8192

	// silenceTimeout is how long a server may send nothing, although it should end each pull after stream.Heartbeat.
	silenceTimeout = 3 * stream.Heartbeat
	// keepAlivesPerThreshold is how many empty pulls are sent per inactive threshold, to keep a consumer alive while
	// its messages aren't being read.
	keepAlivesPerThreshold = 4
	// lostTimeout replaces idleTimeout while a replica claims to have more messages. It has either lost them, or is
	// just busy.
	lostTimeout = 4 * idleTimeout
)

// puller reads one replica through a pull consumer.
type puller struct {
	nc          *nats.Conn
	consumer    *nats.ConsumerInfo
	consumerSeq uint64 // of the last message
	pending     uint64 // how many more messages the server claims to have
}

// newPuller creates a temporary pull consumer on the named stream, starting as config says. The servers place it on any
// one of the stream's replicas.
func newPuller(ctx context.Context, nc *nats.Conn, name string, config nats.ConsumerConfig) (*puller, error) {
	js, err := nc.JetStream()
	if err != nil {
		return nil, err
	}

	config.AckPolicy = nats.AckNonePolicy
	config.Replicas = 1
	config.MemoryStorage = true
	config.InactiveThreshold = cmp.Or(config.InactiveThreshold, stallTimeout)

	consumer, err := js.AddConsumer(name, &config, nats.Context(ctx))
	if err != nil {
		return nil, err
	}
	return &puller{nc: nc, consumer: consumer, pending: consumer.NumPending}, nil
}

// node returns the name of the server whose replica the consumer reads.
func (p *puller) node() string {
	if p.consumer.Cluster == nil {
		return ""
	}
	return p.consumer.Cluster.Leader
}

func (p *puller) subject(verb string) string {
	return "$JS.API.CONSUMER." + verb + "." + p.consumer.Stream + "." + p.consumer.Name
}

// deleteConsumer asks the server to delete the consumer. It doesn't wait for a response, because the consumer expires
// anyway.
func (p *puller) deleteConsumer() { _ = p.nc.PublishRequest(p.subject("DELETE"), p.nc.NewInbox(), nil) }

// startSource starts reading a replica through p's pull consumer, and returns the messages as an iterator with next and
// stop functions. A goroutine fetches one batch ahead of the caller, until stop is called.
func (p *puller) startSource(ctx context.Context) *replicaSource {
	ctx, cancel := context.WithCancel(ctx)
	src := &replicaSource{node: p.node(), headersOnly: p.consumer.Config.HeadersOnly}

	// The caller learns how many messages remain from the Pending count of src.head, the message read last. None has
	// been read yet, so supply the consumer's initial count.
	src.head.Pending = p.pending

	batches := make(chan []stream.Message)
	var finalErr error // set before batches is closed
	go func() {
		defer close(batches)
		finalErr = p.sendBatches(ctx, batches)
	}()

	src.stop = func() {
		cancel()

		// Wait until the goroutine has unsubscribed and exited. The server limits this connection's subscriptions, so a
		// leftover one could block the next read.
		for range batches {
		}
		p.deleteConsumer()
	}

	// next has the signature of iter.Pull2: a message, an error, and whether those two are valid. Here they always are,
	// because even the end of the replica is reported as an error.
	var batch []stream.Message
	src.next = func() (stream.Message, error, bool) {
		if len(batch) == 0 {
			batch = <-batches
			if batch == nil { // the channel is closed
				return stream.Message{}, finalErr, true
			}
		}
		m := batch[0]
		batch = batch[1:]
		return m, nil, true
	}
	return src
}

// sendBatches pulls the replica's messages and sends them to batches, never as an empty batch. It always returns an
// error, which is errIdle at the end of the replica.
func (p *puller) sendBatches(ctx context.Context, batches chan<- []stream.Message) error {
	batchBytes := firstBatchBytes

	// The replica is finished once it has been idle for a while, or for longer if it claims to have more messages. Idle
	// time is counted in empty pulls, so that a single pause of the server or the link doesn't look like the end.
	var idle time.Duration
	for idle < idleTimeout || (p.pending > 0 && idle < lostTimeout) {
		began := time.Now()
		batch, err := p.pull(ctx, maxBatchMessages, batchBytes)
		if errors.Is(err, errTooLarge) {
			batch, err = p.pull(ctx, 1, 0 /* no size limit */)
		}
		if err != nil {
			return err
		}

		if len(batch) == 0 {
			idle += stream.Heartbeat
			_ = tick.Pause(ctx, stream.Heartbeat-time.Since(began)) // if ctx is canceled, the next pull returns the error
			continue
		}

		idle = 0
		batchBytes = nextBatchBytes(batchBytes, time.Since(began))
		if err := p.deliverBatch(ctx, batch, batches); err != nil {
			return err
		}
	}
	return errIdle
}

// nextBatchBytes returns the batch size that would have taken batchDuration, given that the last one took this long.
// Readers that share a link delay each other, and so end up dividing its bandwidth.
func nextBatchBytes(size int, took time.Duration) int {
	factor := min(float64(batchDuration)/float64(max(took, 1)), maxBatchGrowth)
	return min(max(int(factor*float64(size)), minBatchBytes), maxBatchBytes)
}

// deliverBatch waits until the reader takes the batch. Meanwhile it sends empty pulls, so that the server doesn't
// delete the consumer as inactive.
func (p *puller) deliverBatch(ctx context.Context, batch []stream.Message, batches chan<- []stream.Message) error {
	for {
		select {
		case batches <- batch:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(p.consumer.Config.InactiveThreshold / keepAlivesPerThreshold):
			_, _ = p.pull(ctx, 1, 1) // no message fits in one byte, and the next real pull finds any lasting error
		}
	}
}

var errTooLarge = errors.New("the next message is larger than the batch")

// pull requests the next batch of at most maxMessages and maxBytes, and returns the messages, which may be none. A
// maxBytes of 0 means no limit. It returns errTooLarge if the next message alone exceeds maxBytes.
func (p *puller) pull(ctx context.Context, maxMessages, maxBytes int) (batch []stream.Message, err error) {
	request, err := json.Marshal(map[string]any{
		"batch": maxMessages, "max_bytes": maxBytes, "no_wait": true, "expires": stream.Heartbeat,
	})
	if err != nil {
		return nil, err
	}

	// Use a channel, because NextMsg would mistake a stored message with the header "Status: 503" for an error.
	inbox := make(chan *nats.Msg, maxMessages+1)
	sub, err := p.nc.ChanSubscribe(p.nc.NewInbox(), inbox)
	if err != nil {
		return nil, err
	}
	defer func() { _ = sub.Unsubscribe() }()

	err = stream.RetryWithoutResponders(ctx, func() (err error) {
		if err := p.nc.PublishRequest(p.subject("MSG.NEXT"), sub.Subject, request); err != nil {
			return err
		}
		batch, err = p.receiveBatch(ctx, inbox, maxMessages, maxBytes)
		return err
	})
	return batch, err
}

// receiveBatch collects the response to one pull request, until the batch is full or the server ends it with a status
// message.
func (p *puller) receiveBatch(ctx context.Context, inbox <-chan *nats.Msg, maxMessages, maxBytes int) (batch []stream.Message, _ error) {
	for bytes := 0; ; {
		msg, err := p.receive(ctx, inbox)
		if err != nil {
			return nil, err
		}

		// Stored messages have an ack subject, and anything else is a status.
		if isStored := strings.HasPrefix(msg.Reply, "$JS.ACK."); !isStored {
			// Return what has arrived, and ignore the status. If it is a lasting error, the next pull gets it again.
			if len(batch) > 0 {
				return batch, nil
			}
			return nil, statusError(msg.Header)
		}

		m, err := p.toMessage(msg)
		if err != nil {
			return nil, err
		}
		batch = append(batch, m)
		bytes += msg.Size()
		if len(batch) == maxMessages || bytes == maxBytes { // no status follows a batch that is exactly full
			return batch, nil
		}
	}
}

// statusError converts the status that ended a pull without messages into an error. It returns nil if there just were
// none to send.
func statusError(h nats.Header) error {
	switch status, description := h.Get("Status"), h.Get("Description"); {
	case status == "404", status == "408": // no messages, or the request expired
		return nil
	case status == "503":
		return nats.ErrNoResponders
	case status == "409" && strings.Contains(description, "MaxBytes"):
		return errTooLarge
	default:
		return fmt.Errorf("consumer ended with status %s %s", status, description)
	}
}

// receive waits for the next message on inbox, and fails if the replica stays silent. To tell a silent replica from a
// congested link, it sends one ping, whose response waits in the same queue as the messages, and then waits once more.
func (p *puller) receive(ctx context.Context, inbox <-chan *nats.Msg) (*nats.Msg, error) {
	if len(inbox) > 0 { // a waiting message needs no timer
		return <-inbox, nil
	}

	for hasPinged := false; ; hasPinged = true {
		select {
		case msg := <-inbox:
			return msg, nil
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-time.After(silenceTimeout):
		}
		if hasPinged || p.ping(ctx) != nil {
			return nil, fmt.Errorf("%s sends nothing: %w", p.node(), nats.ErrTimeout)
		}
	}
}

func (p *puller) ping(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	return p.nc.FlushWithContext(ctx)
}

// toMessage converts a delivered NATS message into a stream.Message, and updates the puller's position. It fails if the
// message didn't come from JetStream, or if a delivery was missed.
func (p *puller) toMessage(msg *nats.Msg) (stream.Message, error) {
	metadata, err := msg.Metadata()
	if err != nil {
		return stream.Message{}, fmt.Errorf("%w: %w", stream.ErrForeign, err)
	}
	p.consumerSeq++
	if metadata.Sequence.Consumer != p.consumerSeq {
		return stream.Message{}, fmt.Errorf("gap before consumer sequence %d, want %d", metadata.Sequence.Consumer, p.consumerSeq)
	}

	p.pending = metadata.NumPending
	if msg.Data == nil {
		msg.Data = []byte{}
	}
	return stream.Message{
		Subject: msg.Subject, Sequence: metadata.Sequence.Stream, At: metadata.Timestamp,
		Header: msg.Header, Data: msg.Data, Pending: metadata.NumPending,
	}, nil
}
