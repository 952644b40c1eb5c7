package compare

import (
	"context"
	"fmt"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/stream"
)

// The retention policies with which a consumer's acknowledgement removes a message.
const (
	workQueueRetention = "workqueue"
	interestRetention  = "interest"
)

// appStreamInfo is the leader's response to a STREAM.INFO request for a stream in an application account.
type appStreamInfo struct {
	jsapi.StreamInfo
}

// currentNodes returns the leader, and the followers that have applied all of its log.
func (i *appStreamInfo) currentNodes() []string {
	nodes := []string{i.Cluster.Leader}
	for _, f := range i.Cluster.Replicas {
		if f.Current && !f.Offline {
			nodes = append(nodes, f.Node)
		}
	}
	return nodes
}

// accountLogin is a connection to an account, or the reason why there is none.
type accountLogin struct {
	nc  *nats.Conn
	err error
}

// streamInfo requests the named stream's configuration and state from its leader. If the login to the account failed,
// it returns that error.
func (l accountLogin) streamInfo(ctx context.Context, name string) (*appStreamInfo, error) {
	if l.err != nil {
		return nil, l.err
	}

	ctx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()

	response, err := l.nc.RequestWithContext(ctx, "$JS.API.STREAM.INFO."+name, nil)
	if err != nil {
		return nil, fmt.Errorf("its settings cannot be read: %w", err)
	}
	var info appStreamInfo
	if err := jsapi.Decode(response.Data, &info); err != nil {
		return nil, fmt.Errorf("its settings cannot be read: %w", err)
	}
	return &info, nil
}
