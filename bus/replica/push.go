package replica

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"time"

	"unibus.internal/bus/stream"
)

// This file reads replicas for a login that may not pull: a node's key for the control-plane state, and a login to an application
// account. No permission can tell the pulls of a comparison from those that would take the messages of a program's consumer.
//
// Without payloads, a push consumer's full window has some 300,000 messages. A few such consumers overrun both the client and the
// server's limit for its connection. So a comparison takes only the first window of each consumer, and then creates the next.

// openPushed tries to open the replicas of these nodes through push consumers.
func (r *replicaReader) openPushed(ctx context.Context, from uint64, nodes []string) error {
	readers, err := openAtOnce(ctx, len(nodes), func(ctx context.Context, i int) (*stream.Reader, error) {
		return stream.Open(ctx, r.nc, r.name, nodes[i], r.consumerConfig(from))
	})
	for _, reader := range readers {
		if r.sources[reader.Node] == nil {
			reader.EndsWithWindow = r.callback == nil
			r.sources[reader.Node] = newPushedSource(ctx, reader)
		} else {
			reader.Close()
		}
	}
	return err
}

func newPushedSource(ctx context.Context, reader *stream.Reader) *replicaSource {
	next, stop := iter.Pull2(reader.Messages(ctx))
	src := &replicaSource{node: reader.Node, next: next, stop: func() { stop(); reader.Close() }}
	src.head.Pending = reader.Pending
	reader.Idle = func(waited time.Duration) error {
		if waited > idleTimeout {
			return errIdle
		}
		return nil
	}
	return src
}

// openNextWindow opens the replica of a node again. It waits longer than openSources, because that replica has just been sending.
func (r *replicaReader) openNextWindow(ctx context.Context, from uint64, node string) error {
	for began := time.Now(); ; {
		err := r.openPushed(ctx, from, []string{node})
		if r.sources[node] != nil {
			return nil
		}
		if time.Since(began) > stallTimeout || r.nc.IsClosed() || stream.Pause(ctx, retryInterval) != nil {
			return cmp.Or(err, fmt.Errorf("the replica on %s cannot be read", node))
		}
	}
}
