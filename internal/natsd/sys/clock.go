package sys

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"
)

// PeerConfirmsTime reports whether the clock of any server other than node's is within tolerance of now. It waits for
// such a response until ctx is canceled.
func PeerConfirmsTime(ctx context.Context, nc *nats.Conn, node string, now func() time.Time, tolerance time.Duration) bool {
	sub, err := nc.ChanSubscribe(nc.NewInbox(), make(chan *nats.Msg, responseBufferSize))
	if err != nil {
		return false
	}
	defer func() { _ = sub.Unsubscribe() }()

	// Ask all servers to list a single connection. Only the timestamp in the response matters.
	if sendListRequest(nc, sub.Subject, listRequest{CID: 1}) != nil {
		return false
	}

	for {
		m, err := sub.NextMsgWithContext(ctx)
		if err != nil {
			return false
		}
		if page, ok := parsePage(m.Data); ok && page.node != node && now().Sub(page.time).Abs() <= tolerance {
			return true
		}
	}
}
