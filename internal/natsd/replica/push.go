package replica

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"time"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

// This file reads replicas for logins that may not use pull consumers: a node's key for the control-plane state, and a
// login to an application account. No permission could allow the pulls of a comparison without also allowing those that
// take messages from an application's consumer.
//
// Without payloads, a push consumer's full flow-control window holds some 300,000 messages. A few such consumers
// overrun both the client and the server's limit for its connection. So a comparison reads only the first window of
// each consumer, and then creates the next one.

// openPushed opens a push consumer for the replica on each of nodes, starting at fromSeq, and adds them to r.sources.
// If some fail, it adds the rest and returns the error.
//
// The server decides where a consumer is placed, so two may land on the same node. The second is then closed.
func (r *replicaReader) openPushed(ctx context.Context, fromSeq uint64, nodes []string) error {
	readers, err := openConcurrently(ctx, len(nodes), func(ctx context.Context, i int) (*stream.Reader, error) {
		return stream.Open(ctx, r.nc, r.name, nodes[i], r.consumerConfig(fromSeq))
	})

	for _, reader := range readers {
		if r.sources[reader.Node] == nil {
			// If nobody wants the messages (onMessage is nil), the replicas are only compared, and the consumer
			// delivers just headers. Flow control normally lets the server send ever larger bursts, up to 32 MiB. That
			// many tiny messages would overrun the connection. So make the reader end after the first burst of 2 MiB.
			// It is then reopened where it stopped.
			reader.EndsWithWindow = r.onMessage == nil
			r.sources[reader.Node] = newPushedSource(ctx, reader)
		} else {
			reader.Close()
		}
	}
	return err
}

// newPushedSource wraps a push consumer's reader as a replicaSource, which ends with errIdle after idleTimeout without
// messages.
func newPushedSource(ctx context.Context, reader *stream.Reader) *replicaSource {
	next, stop := iter.Pull2(reader.Messages(ctx))
	src := &replicaSource{node: reader.Node, next: next, stop: func() { stop(); reader.Close() }}
	src.head.Pending = reader.Pending // before the first message is read, this shows whether the replica has any

	reader.Idle = func(waited time.Duration) error {
		if waited > idleTimeout {
			return errIdle
		}
		return nil
	}
	return src
}

// openNextWindow reopens a node's replica at sequence from, after its push consumer has stopped at the end of its first
// flow-control window. It retries for up to stallTimeout. That is longer than a replica gets when it is first opened,
// because this one has just been responding.
func (r *replicaReader) openNextWindow(ctx context.Context, from uint64, node string) error {
	for began := time.Now(); ; {
		err := r.openPushed(ctx, from, []string{node})
		if r.sources[node] != nil {
			return nil
		}
		if time.Since(began) > stallTimeout || r.nc.IsClosed() || tick.Pause(ctx, retryInterval) != nil {
			return cmp.Or(err, fmt.Errorf("the replica on %s cannot be read", node))
		}
	}
}
