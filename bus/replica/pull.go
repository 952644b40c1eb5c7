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

	"unibus.internal/bus/stream"
)

// A push consumer sends up to 32 MiB ahead. On a slow link the heartbeats, pings and responses of the whole connection wait behind
// that, and time out. So rooms, which can be large, are pulled, in batches whose size follows the speed of the link.

const (
	// batchDuration is how long a batch should take to arrive: many round trips, and well below stream.APITimeout.
	batchDuration    = 750 * time.Millisecond
	minBatchBytes    = 64 << 10
	firstBatchBytes  = 256 << 10
	maxBatchBytes    = 4 << 20
	maxBatchGrowth   = 4
	maxBatchMessages = 8192

	// silenceTimeout is how long a server may send nothing, although it ends each pull after stream.Heartbeat.
	silenceTimeout = 3 * stream.Heartbeat
	// keepAlivesPerThreshold is how many empty pulls keep a consumer in each inactive threshold, while nobody takes its messages.
	keepAlivesPerThreshold = 4
	// lostTimeout replaces idleTimeout while a replica counts further messages. It has lost them, or is only busy.
	lostTimeout = 4 * idleTimeout
)

// puller reads one replica through a pull consumer.
type puller struct {
	nc          *nats.Conn
	consumer    *nats.ConsumerInfo
	consumerSeq uint64 // of the last message
	pending     uint64
}

// newPuller creates a consumer, which the servers place on any replica.
func newPuller(ctx context.Context, nc *nats.Conn, name string, start nats.ConsumerConfig) (*puller, error) {
	js, err := nc.JetStream()
	if err != nil {
		return nil, err
	}
	start.AckPolicy = nats.AckNonePolicy
	start.Replicas = 1
	start.MemoryStorage = true
	start.InactiveThreshold = cmp.Or(start.InactiveThreshold, stallTimeout)
	consumer, err := js.AddConsumer(name, &start, nats.Context(ctx))
	if err != nil {
		return nil, err
	}
	return &puller{nc: nc, consumer: consumer, pending: consumer.NumPending}, nil
}

func (p *puller) node() string {
	if p.consumer.Cluster == nil {
		return ""
	}
	return p.consumer.Cluster.Leader
}

func (p *puller) subject(verb string) string {
	return "$JS.API.CONSUMER." + verb + "." + p.consumer.Stream + "." + p.consumer.Name
}

// deleteConsumer waits for no response, because the consumer expires anyway.
func (p *puller) deleteConsumer() { _ = p.nc.PublishRequest(p.subject("DELETE"), p.nc.NewInbox(), nil) }

// startSource pulls one batch ahead of the source's reader, until the source is stopped.
func (p *puller) startSource(ctx context.Context) *replicaSource {
	ctx, cancel := context.WithCancel(ctx)
	src := &replicaSource{node: p.node(), headersOnly: p.consumer.Config.HeadersOnly}
	src.head.Pending = p.pending
	batches := make(chan []stream.Message)
	var end error // set before batches is closed
	go func() {
		defer close(batches)
		end = p.sendBatches(ctx, batches)
	}()
	src.stop = func() {
		cancel()
		for range batches { // waits for the end of the subscription, because a login may have only a few
		}
		p.deleteConsumer()
	}
	var batch []stream.Message
	src.next = func() (stream.Message, error, bool) {
		if len(batch) == 0 {
			if batch = <-batches; batch == nil {
				return stream.Message{}, end, true
			}
		}
		m := batch[0]
		batch = batch[1:]
		return m, nil, true
	}
	return src
}

// sendBatches always returns an error, which is errIdle at the end of the replica. It sends no empty batch.
func (p *puller) sendBatches(ctx context.Context, batches chan<- []stream.Message) error {
	size := firstBatchBytes
	var idle time.Duration // counted in pulls, so that one pause of the server or the link cannot end the replica
	for idle < idleTimeout || (p.pending > 0 && idle < lostTimeout) {
		began := time.Now()
		batch, err := p.pull(ctx, maxBatchMessages, size)
		if errors.Is(err, errTooLarge) {
			batch, err = p.pull(ctx, 1, 0)
		}
		if err != nil {
			return err
		}
		if len(batch) == 0 {
			idle += stream.Heartbeat
			_ = stream.Pause(ctx, stream.Heartbeat-time.Since(began)) // the next pull returns the error
			continue
		}
		idle = 0
		size = nextBatchBytes(size, time.Since(began))
		if err := p.handOver(ctx, batch, batches); err != nil {
			return err
		}
	}
	return errIdle
}

// nextBatchBytes returns the size that would have taken batchDuration. Readers that share a link delay each other, and so divide it.
func nextBatchBytes(size int, took time.Duration) int {
	factor := min(float64(batchDuration)/float64(max(took, 1)), maxBatchGrowth)
	return min(max(int(factor*float64(size)), minBatchBytes), maxBatchBytes)
}

// handOver waits until the reader takes the batch, and keeps the consumer meanwhile.
func (p *puller) handOver(ctx context.Context, batch []stream.Message, batches chan<- []stream.Message) error {
	for {
		select {
		case batches <- batch:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(p.consumer.Config.InactiveThreshold / keepAlivesPerThreshold):
			_, _ = p.pull(ctx, 1, 1) // no message fits into a byte, and the next pull finds a lasting fault
		}
	}
}

var errTooLarge = errors.New("the next message is larger than the batch")

// pull returns the next messages within both limits. A maxBytes of 0 is no limit.
func (p *puller) pull(ctx context.Context, maxMessages, maxBytes int) (batch []stream.Message, err error) {
	request, err := json.Marshal(map[string]any{"batch": maxMessages, "max_bytes": maxBytes, "no_wait": true, "expires": stream.Heartbeat})
	if err != nil {
		return nil, err
	}
	inbox := make(chan *nats.Msg, maxMessages+1) // NextMsg would take a stored header "Status: 503" for an error
	sub, err := p.nc.ChanSubscribe(p.nc.NewInbox(), inbox)
	if err != nil {
		return nil, err
	}
	defer func() { _ = sub.Unsubscribe() }()
	err = stream.RetryWithoutResponders(ctx, func() (err error) {
		if err = p.nc.PublishRequest(p.subject("MSG.NEXT"), sub.Subject, request); err == nil {
			batch, err = p.receiveBatch(ctx, inbox, maxMessages, maxBytes)
		}
		return err
	})
	return batch, err
}

func (p *puller) receiveBatch(ctx context.Context, inbox <-chan *nats.Msg, maxMessages, maxBytes int) (batch []stream.Message, _ error) {
	for bytes := 0; ; {
		msg, err := p.receive(ctx, inbox)
		if err != nil {
			return nil, err
		}
		if isStored := strings.HasPrefix(msg.Reply, "$JS.ACK."); !isStored {
			if len(batch) > 0 { // the next pull finds a lasting fault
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

// statusError explains a pull without messages. It returns nil if there were none to send.
func statusError(h nats.Header) error {
	switch status, description := h.Get("Status"), h.Get("Description"); {
	case status == "404", status == "408":
		return nil
	case status == "503":
		return nats.ErrNoResponders
	case status == "409" && strings.Contains(description, "MaxBytes"):
		return errTooLarge
	default:
		return fmt.Errorf("consumer ended with status %s %s", status, description)
	}
}

// receive tells a silent replica from a full link by a ping, whose response waits in the same queue as the messages.
func (p *puller) receive(ctx context.Context, inbox <-chan *nats.Msg) (*nats.Msg, error) {
	if len(inbox) > 0 { // saves a timer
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

func (p *puller) toMessage(msg *nats.Msg) (stream.Message, error) {
	md, err := msg.Metadata()
	if err != nil {
		return stream.Message{}, fmt.Errorf("%w: %w", stream.ErrForeign, err)
	}
	if p.consumerSeq++; md.Sequence.Consumer != p.consumerSeq {
		return stream.Message{}, fmt.Errorf("gap before consumer sequence %d, want %d", md.Sequence.Consumer, p.consumerSeq)
	}
	p.pending = md.NumPending
	if msg.Data == nil {
		msg.Data = []byte{}
	}
	return stream.Message{
		Subject: msg.Subject, Sequence: md.Sequence.Stream, At: md.Timestamp, Header: msg.Header, Data: msg.Data, Pending: md.NumPending,
	}, nil
}
