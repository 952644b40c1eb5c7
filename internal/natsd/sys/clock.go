package sys

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"
)

// PeerConfirmsTime reports whether the clock of any server other than node's is within tolerance of now. It waits for
// such a response until ctx is canceled.
func PeerConfirmsTime(ctx context.Context, nc *nats.Conn, node string, now func() time.Time, tolerance time.Duration) bool {
	// Ask all servers to list a single connection. Only the timestamp in the response matters.
	replies, err := Ask(nc, listRequest{CID: 1}.encode())
	if err != nil {
		return false
	}
	defer replies.Close()

	for {
		data, err := replies.Next(ctx)
		if err != nil {
			return false
		}
		if page, ok := parsePage(data); ok && page.node != node && now().Sub(page.time).Abs() <= tolerance {
			return true
		}
	}
}
